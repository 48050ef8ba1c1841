"""A call never runs the method of an unrelated base."""

import asyncio
from functools import partial

import pytest

import trio_raft
from tests.replicated.test_calls import as_async
from trio_raft import Replicated, command, query
from trio_raft.store import StoreMachine, use_store
from trio_raft.testing import ClusterSettings, check_machine

pytestmark = [pytest.mark.filterwarnings("ignore:check_machine did not check other hash seeds"), pytest.mark.real_clock]


class Counter(Replicated):
    count: int = 0

    @command
    def add(self) -> None:
        self.count += 1

    @command
    def clear(self) -> None:
        self.count = 0

    @query
    def size(self) -> int:
        return self.count

    @command
    def reset(self) -> None:
        self.count = 0


class Table(Replicated):
    rows: list[str] = []

    @command
    def put(self, row: str) -> None:
        self.rows.append(row)

    @command
    def clear(self) -> None:
        self.rows.clear()

    @query
    def size(self) -> int:
        return len(self.rows)

    @query
    def reset(self) -> bool:
        return not self.rows


class Both(Counter, Table):
    @query
    def state(self) -> tuple[int, list[str]]:
        return self.count, self.rows


def refused(name):
    return pytest.raises(TypeError, match=rf"Table\.{name} cannot be called on Both.*Counter\.{name}.*define {name} in")


async def use(writer, reader):
    await writer.propose(Counter.add())
    await writer.propose(Table.put("a"))
    with refused("clear"):
        await writer.propose(Table.clear())
    with refused("size"):
        await reader.query(Table.size())
    with refused("reset"):
        await reader.query(Table.reset())
    assert await reader.query(Both.state()) == (1, ["a"])
    for clear in (Counter.clear, Both.clear):
        await writer.propose(Counter.add())
        await writer.propose(clear())
        assert await reader.query(Counter.size()) == 0


@pytest.mark.parametrize("way", ["leader", "follower", "session", "client"])
async def test_on_trio(raft_cluster, way):
    async with raft_cluster(Both, ClusterSettings(max_clients=1)) as cluster:
        leader = await cluster.wait_leader()
        follower = next(node for node in cluster.nodes.values() if node is not leader)
        async with follower.session() as session, cluster.open_client() as client:
            writer = {"leader": leader, "follower": follower, "session": session, "client": client}[way]
            await use(writer, follower if way == "session" else writer)


async def test_beside_the_store(raft_cluster):
    async with raft_cluster(lambda: StoreMachine(Both()), size=1) as cluster:
        async with use_store(await cluster.wait_leader()) as store:
            await use(store, store)


@pytest.mark.parametrize("way", ["node", "session", "client"])
def test_under_asyncio(config, way):
    async def main():
        async with (
            trio_raft.aio.open_node(config, Both()) as node,
            node.session() as session,
            trio_raft.aio.open_client(config.members, "test", Both) as client,
        ):
            await node.wait_leader()
            await use({"node": node, "session": session, "client": client}[way], client if way == "client" else node)

    asyncio.run(main())


@pytest.mark.parametrize("way", ["node", "session", "client"])
def test_in_plain_python_and_after_a_restart(config, way):
    with (
        trio_raft.sync.open_node(config, Both()) as node,
        node.session() as session,
        trio_raft.SyncClient(config.members, "test", Both) as client,
    ):
        node.wait_leader()
        writer = {"node": node, "session": session, "client": client}[way]
        with pytest.raises(StopIteration):  # It never waits, so it needs no event loop.
            use(as_async(writer), as_async(client if way == "client" else node)).send(None)
    with trio_raft.sync.open_node(config, Both()) as node:
        node.wait_leader()
        assert node.query(Both.state()) == (0, ["a"])


def test_in_check_machine():
    with refused("clear"):
        check_machine(Both, [Table.put("a"), Table.clear()])


def clearing(name, *bases, module="parts"):
    """A new class that defines ``clear``."""

    def clear(self) -> None:
        pass

    clear.__qualname__, clear.__module__ = f"{name}.clear", module
    return type(name, bases or (Replicated,), {"clear": command(clear)})


def takes(machine, owner):
    try:
        check_machine(partial(machine), [owner.clear()])
    except TypeError as error:
        if "cannot be called on" not in str(error):
            raise
        return False
    return True


def test_a_class_that_defines_the_method_takes_the_calls_of_all_bases():
    own = clearing("Own", Counter, Table)
    later = clearing("Later", Both)
    assert all(takes(machine, each) for machine in (own, later) for each in (machine, Counter, Table))


def test_a_diamond_refuses_only_the_other_side():
    top = clearing("Top")
    left, right, plain = clearing("Left", top), clearing("Right", top), type("Plain", (top,), {})
    diamond = type("Diamond", (left, right), {})
    assert [takes(diamond, each) for each in (top, left, right)] == [True, True, False]
    one_sided = type("OneSided", (plain, right), {})
    assert [takes(one_sided, each) for each in (top, plain, right)] == [True, True, True]


def test_calls_of_another_version_are_told_apart_by_their_class():
    assert takes(Both, clearing("Counter"))
    assert not takes(Both, clearing("Table"))


def test_two_bases_with_one_name_are_told_apart():
    first, second = clearing("Part", module="shop"), clearing("Part", module="bank")
    whole = type("Whole", (first, second), {})
    assert takes(whole, first)
    assert takes(whole, clearing("Part", module="shop"))
    assert not takes(whole, clearing("Part", module="bank"))
    with pytest.raises(TypeError, match=r"bank\.Part\.clear cannot be called on Whole.*shop\.Part\.clear"):
        check_machine(whole, [second.clear()])
    twin = clearing("Part", module="shop")
    twins = type("Twins", (first, twin), {})
    assert [takes(twins, each) for each in (first, twin)] == [True, False]
