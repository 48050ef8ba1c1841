"""A server, or a client, on any version that has clients.

    server DIRECTORY ID MEMBERS
    client MEMBERS CALLS [MEMBERS CALLS ...]

MEMBERS and CALLS are JSON.  Each pair gets a new client, which prints the outcome of each call.  Both programs first
print where their package is.
"""

import json
import sys
from pathlib import Path

import trio

import trio_raft
from tests.support.patience import TIMEOUTS


class Board(trio_raft.StateMachine[str, int]):
    def __init__(self):
        self.commands = []

    def apply(self, entry: trio_raft.Committed[str]) -> int:
        if entry.command == "refused":
            raise trio_raft.Rejected("no such command")
        self.commands.append(entry.command)
        return len(self.commands)

    def query(self, text: str) -> int:
        if text == "refused":
            raise trio_raft.Rejected("no such query")
        return self.commands.count(text)


def say(value):
    print(json.dumps(value), flush=True)  # noqa: T201


async def server(directory, name, members):
    config = trio_raft.Config(
        node_id=name,
        cluster_id="outside",
        members=json.loads(members),
        data_directory=Path(directory, name),
        max_clients=3,
        timeouts=trio_raft.Timeouts(**TIMEOUTS),
    )
    async with trio_raft.open_node(config, Board()) as node:
        say(await node.wait_leader())
        await trio.sleep_forever()


async def client(*arguments):
    for members, calls in zip(arguments[::2], arguments[1::2], strict=True):
        await make_calls(json.loads(members), json.loads(calls))


async def make_calls(members, calls):
    """The calls of each list are made at the same time."""

    async def call(outcomes, place, method, text):
        try:
            outcomes[place] = await getattr(client, method)(text)
        except (trio_raft.RaftError, ValueError) as error:
            outcomes[place] = f"{type(error).__name__}: {error}"

    async with trio_raft.open_client(members, "outside", Board, timeouts=trio_raft.Timeouts(**TIMEOUTS)) as client:
        for together in calls:
            outcomes = [None] * len(together)
            async with trio.open_nursery() as nursery:
                for place, each in enumerate(together):
                    nursery.start_soon(call, outcomes, place, *each)
            say(outcomes)


if __name__ == "__main__":
    say(trio_raft.__file__)
    trio.run(globals()[sys.argv[1]], *sys.argv[2:])
