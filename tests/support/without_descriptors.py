"""A program whose real nodes have no free file descriptors for a while.  Arguments: a machine, a size, a directory.

Meanwhile the logs rotate, snapshots are due, and in a cluster a member that is far behind gets one.
"""

import resource
import sys
from contextlib import AsyncExitStack, contextmanager, suppress
from pathlib import Path

import trio

import trio_raft
import trio_raft.store
from tests.support.ports import held_ports
from trio_raft import Limits, RaftError, Snapshots, Timeouts

LIMITS = Limits(
    max_command_bytes=16 << 10,
    max_batch_bytes=16 << 10,
    max_frame_body=64 << 10,
    journal_batch_bytes=16 << 10,
    segment_bytes=256 << 10,
    log_memory_bytes=1,
)
SNAPSHOTS = Snapshots(threshold_entries=10, trailing_entries=0, pinned_entries=1, keep=1)
TIMEOUTS = Timeouts(retry_backoff_cap=0.2)
FILLER = "x" * 10_000


class Plain(trio_raft.StateMachine[tuple[int, str], None]):
    def __init__(self):
        self.numbers = []

    def apply(self, entry):
        self.numbers.append(entry.command[0])

    def snapshot(self):
        return [" ".join(map(str, self.numbers)).encode()]

    def restore(self, state):
        self.numbers = list(map(int, b"".join(state).split()))


class Numbers(trio_raft.Replicated):
    numbers: list[int] = []

    @trio_raft.command
    def add(self, number: int, filler: str) -> None:
        self.numbers.append(number)


class Table(trio_raft.ReplicatedSQLite):
    migrations = ("create table numbers (number, filler)",)

    @trio_raft.command
    def add(self, number: int, filler: str) -> None:
        self.db.execute("insert into numbers values (?, ?)", (number, filler))

    @property
    def numbers(self):
        return [number for (number,) in self.db.execute("select number from numbers")]


class NodeUser:
    def __init__(self, kind):
        self.kind = kind

    def open(self, config):
        machine = Table(f"{config.data_directory}.db") if self.kind is Table else self.kind()
        return trio_raft.open_node(config, machine)

    async def add(self, node, number):
        await node.propose((number, FILLER) if self.kind is Plain else self.kind.add(number, FILLER))

    async def numbers(self, node):
        return await node.read(lambda machine: list(machine.numbers))


class StoreUser:
    def open(self, config):
        return trio_raft.store.open_store(config)

    async def add(self, store, number):
        await store.put(f"n/{number:04}", FILLER)

    async def numbers(self, store):
        return [int(item.key[2:]) for item in (await store.list("n/")).items]


USERS = {"plain": NodeUser(Plain), "class": NodeUser(Numbers), "database": NodeUser(Table), "store": StoreUser()}


@contextmanager
def no_descriptors():
    """With this limit, not even a descriptor that is closed meanwhile can be used again."""
    before = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (0, before[1]))
    try:
        yield
    finally:
        resource.setrlimit(resource.RLIMIT_NOFILE, before)


async def main(user, directory, members):
    configs = [
        trio_raft.Config(
            node_id=name,
            cluster_id="test",
            members=members,
            data_directory=directory / name,
            limits=LIMITS,
            snapshots=SNAPSHOTS,
            timeouts=TIMEOUTS,
        )
        for name in members
    ]
    acknowledged, tried = [], iter(range(10_000))

    async def add(node, count):
        """Until so many are acknowledged."""
        goal = len(acknowledged) + count
        while len(acknowledged) < goal:
            number = next(tried)
            try:
                await user.add(node, number)
            except RaftError:
                await trio.sleep(0.05)
            else:
                acknowledged.append(number)

    async def read(node):
        while True:
            with suppress(RaftError):
                return await user.numbers(node)
            await trio.sleep(0.05)

    async with AsyncExitStack() as stack:
        nodes = [await stack.enter_async_context(user.open(config)) for config in configs[:2]]
        if len(configs) == 3:
            async with user.open(configs[2]):
                await add(nodes[0], 1)
            await add(nodes[0], 30)
            nodes.append(await stack.enter_async_context(user.open(configs[2])))
        else:
            await add(nodes[0], 1)
        with no_descriptors(), trio.move_on_after(1):
            await add(nodes[0], 1000)
        await add(nodes[0], 30)
        for node in nodes:
            found = await read(node)
            assert len(found) == len(set(found))
            assert set(acknowledged) <= set(found)


if __name__ == "__main__":
    kind, size, place = sys.argv[1:]
    with held_ports(int(size)) as ports:
        trio.run(main, USERS[kind], Path(place), {f"n{port}": f"127.0.0.1:{port}" for port in ports})
