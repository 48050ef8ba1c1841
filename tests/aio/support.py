"""Real nodes on the loopback interface, for tests under asyncio."""

import asyncio
import functools
import threading
import time
from contextlib import AsyncExitStack, asynccontextmanager

import trio_raft
from tests.support.patience import TIMEOUTS
from tests.support.ports import held_ports
from trio_raft import aio
from trio_raft._bridge.thread import Bridge

PATIENCE = 30
"""Seconds after which a test is taken for hung."""

STEADY = trio_raft.Timeouts(**TIMEOUTS)
"""For several members whose leader must stay."""


class Board(trio_raft.StateMachine[str, int]):
    """Keeps all commands.  A query waits until its text is among them, and returns its place."""

    def __init__(self):
        self.commands = []

    def apply(self, entry: trio_raft.Committed[str]) -> int:
        if entry.command == "refused":
            raise trio_raft.Rejected("it is refused")
        if entry.command == "crash":
            raise ZeroDivisionError
        self.commands.append(entry.command)
        self.notify(entry.command)
        return len(self.commands)

    def query(self, text: str) -> int:
        if text not in self.commands:
            raise trio_raft.NotYet(text)
        return self.commands.index(text) + 1

    def snapshot(self):
        return ["\n".join(self.commands).encode()]

    def restore(self, state):
        self.commands = b"".join(state).decode().splitlines()


def on_asyncio(test):
    """Run a test under asyncio.  It must leave no cancel behind, and no callback may fail."""

    async def checked(**arguments):
        failures = []
        asyncio.get_running_loop().set_exception_handler(lambda _, context: failures.append(context))
        async with asyncio.timeout(PATIENCE):
            await test(**arguments)
            await assert_not_cancelled()
        assert failures == []

    @functools.wraps(test)
    def run(**arguments):
        asyncio.run(checked(**arguments))

    return run


async def assert_not_cancelled():
    for _ in range(3):
        await asyncio.sleep(0)
    assert asyncio.current_task().cancelling() == 0


def assert_no_thread_is_left(before):
    """The bridge has ended.  The disk's threads were told to: a node never waits for them, as a disk may hang."""
    for thread in set(threading.enumerate()) - before:
        assert not isinstance(thread, Bridge)
        deadline = time.monotonic() + PATIENCE
        # Trio keeps a thread for 10 s after its work, and gives it this name only while it is idle.
        while thread.is_alive() and not thread.name.startswith("Trio thread"):
            assert time.monotonic() < deadline, thread
            thread.join(0.01)


def config_of(directory, port, name="n1", **settings):
    settings = settings or {"members": {name: f"127.0.0.1:{port}"}}
    return trio_raft.Config(node_id=name, cluster_id="aio", data_directory=directory / name, max_clients=9, **settings)


@asynccontextmanager
async def cluster(directory, size=1, **settings):
    """Nodes that know their leader, which is the first.  The others have joined it, so that no election is awaited."""
    if size > 1:
        settings.setdefault("timeouts", STEADY)
    with held_ports(size) as ports:
        first, *others = (f"127.0.0.1:{port}" for port in ports)
        async with AsyncExitStack() as stack:

            async def start(name, **place):
                config = config_of(directory, None, name, **place, **settings)
                return await stack.enter_async_context(aio.open_node(config, Board()))

            nodes = [await start("n1", members={"n1": first})]
            await nodes[0].wait_leader()
            for number, address in enumerate(others, 2):
                nodes.append(await start(f"n{number}", address=address, join=[first]))
                await nodes[0].add_member(f"n{number}", address)
            for node in nodes:
                await node.wait_leader()
                await node.barrier()
            yield nodes


def client_of(node):
    return aio.open_client(node.leader_address, "aio", Board)


async def commands_of(node):
    return await node.read(lambda board: list(board.commands))
