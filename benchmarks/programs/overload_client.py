"""The driver of ``compare.py bursts`` for the store and etcd: it overloads etcd's JSON gateway, whoever serves it.

Each write is a large transaction, so that one Python process can offer several times what a cluster takes.
``comparison/bursts.py`` describes the requests.
"""

from collections.abc import Mapping
from contextlib import ExitStack, closing
from itertools import repeat

import trio

import gateway_client
from gateway_client import Connection, Exchange, post
from node_program import KEY_BYTES, Answer, Request, RequestFailed, distinct_commands
from overload import overload

PUTS_IN_WRITE = 100
MOST_CONNECTIONS = 400
"""Of one kind of call. Further calls wait in this process."""


class Pool:
    """Repeats one exchange with one member, on as many connections as there are callers."""

    def __init__(self, address: str, exchange: Exchange) -> None:
        self._address = address
        self._exchange = exchange
        self._idle: list[Connection] = []
        self._places = trio.Semaphore(MOST_CONNECTIONS)

    async def call(self) -> bool:
        """False if the member refuses it. Cancelled: its connection is closed."""
        async with self._places:
            connection = self._idle.pop() if self._idle else await trio.to_thread.run_sync(Connection, self._address)
            with ExitStack() as unless_answered:
                unless_answered.enter_context(connection.socket)
                try:
                    await self._ask(connection)
                except (RequestFailed, OSError):
                    return False
                unless_answered.pop_all()
            self._idle.append(connection)
            return True

    async def _ask(self, connection: Connection) -> None:
        await trio.lowlevel.checkpoint_if_cancelled()
        connection.send(self._exchange)
        await trio.lowlevel.wait_readable(connection.socket)
        while not connection.receive():
            await trio.lowlevel.wait_readable(connection.socket)

    def close(self) -> None:
        """Once no call runs."""
        for connection in self._idle:
            connection.socket.close()


def handle(request: Request, members: Mapping[str, str]) -> Answer:
    """Answer one request."""
    if request["do"] not in ("capacity", "overload"):
        return gateway_client.handle(request, members)
    leader = members[request["member"]]
    values = distinct_commands(request["command_bytes"])[:PUTS_IN_WRITE]
    puts = [{"request_put": {"key": value[:KEY_BYTES], "value": value}} for value in values]
    write = Exchange(post(leader, "kv/txn", success=puts), b'"response_put"', len(puts))
    if request["do"] == "capacity":
        return gateway_client.run(leader, repeat(write), callers=request["callers"], seconds=request["seconds"])
    with ExitStack() as pools:
        writes = pools.enter_context(closing(Pool(leader, write)))
        reads = []
        for address in dict.fromkeys([leader, *members.values()]):
            read = Exchange(post(address, "kv/range", key=values[0][:KEY_BYTES]), b'"value"')
            reads.append(pools.enter_context(closing(Pool(address, read))).call)
        return trio.run(lambda: overload(writes.call, reads, rate=request["rate"], seconds=request["seconds"]))


if __name__ == "__main__":
    gateway_client.main(handle)
