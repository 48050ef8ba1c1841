"""mypy and pyright know the commands, the results and the state machine of a ``Node``, and the values of a store."""

import importlib.util
import re
import subprocess
import sys
from pathlib import Path

import pytest

pytestmark = pytest.mark.real_clock

ROOT = Path(__file__).parent.parent

SECONDS = 300
"""A checker that takes longer is broken.  With a cold cache on a busy machine, one takes some ten seconds."""

PROGRAM = """
from datetime import timedelta
from pathlib import Path
from typing import Any, assert_type

import attrs
import trio_raft
import trio_raft.aio
import trio_raft.store
import trio_raft.sync
import trio_raft.testing
from trio_raft.store import Item, Job, Page, Watch


@attrs.frozen
class Put:
    key: str
    value: int


@attrs.frozen
class Remove:
    key: str


class Store(trio_raft.StateMachine[Put | Remove, int]):
    def __init__(self) -> None:
        self.values: dict[str, int] = {}

    def apply(self, entry: trio_raft.Committed[Put | Remove]) -> int:
        return entry.index

    def query(self, key: str) -> int | None:
        return self.values.get(key)


async def use_client(members: dict[str, str]) -> None:
    async with trio_raft.open_client(members, "shop", Store) as client:
        number: int = await client.propose(Put("a", 1))
        value: int | None = await client.query("a")

        await client.propose("text")  # wrong: Put
        await client.query(3)  # wrong: str
        number = await client.query("a")  # wrong: int


async def use_node(config: trio_raft.Config) -> None:
    async with trio_raft.open_node(config, Store()) as node:
        number: int = await node.propose(Put("a", 1))
        number = await (await node.submit(Remove("a"))).wait()
        number = await node.submit_nowait(Put("b", number)).wait()
        value: int | None = await node.read(lambda store: store.values.get("a"))
        value = node.machine.values["a"]
        await use_any_store(node)
        await node.wait_for(lambda node: node.machine.values["a"] == value)

        await node.read(lambda store: store.vlaues)  # wrong: vlaues
        await node.wait_for(lambda node: "a" in node.machine.vlaues)  # wrong: vlaues
        await node.propose("text")  # wrong: Put
        await node.submit(3)  # wrong: Put
        node.submit_nowait(None)  # wrong: Put
        text: str = await node.propose(Put("a", 1))  # wrong: str

        value = await node.query("a")
        await node.query(3)  # wrong: str
        number = await node.query("a")  # wrong: int


async def use_aio_client() -> None:
    async with trio_raft.aio.open_client("127.0.0.1:7101", "shop", Store) as client:
        number: int = await client.propose(Put("a", 1), key=await client.new_key())
        value: int | None = await client.query("a")

        await client.propose("text")  # wrong: Put
        await client.query(3)  # wrong: str
        number = await client.query("a")  # wrong: int


async def use_aio_node(config: trio_raft.Config) -> None:
    async def job(leadership: trio_raft.aio.LeadershipScope) -> None:
        leadership.check()

    async with trio_raft.aio.open_node(config, Store()) as node, node.session() as session:
        number: int = await node.propose(Put("a", 1))
        number = await (await node.submit(Remove("a"))).wait()
        number = await session.propose(Remove("a"))
        value: int | None = await node.read(lambda store: store.values.get("a"))
        value = await node.query("a")
        await node.run_while_leading(job)
        async for entry in node.changes():
            command: Put | Remove = entry.command
            number = entry.command  # wrong: int

        await node.read(lambda store: store.vlaues)  # wrong: vlaues
        await node.propose("text")  # wrong: Put
        await session.propose("text")  # wrong: Put
        await node.query(3)  # wrong: str
        number = await node.query("a")  # wrong: int
        node.machine  # wrong: machine


def use_sync_node(config: trio_raft.Config) -> None:
    def job(leadership: trio_raft.sync.LeadershipScope) -> None:
        leadership.sleep("5s")

    with trio_raft.sync.open_node(config, Store()) as node, node.session() as session:
        number: int = node.propose(Put("a", 1), timeout=5)
        number = node.submit(Remove("a")).wait()
        number = session.propose(Remove("a"))
        value: int | None = node.read(lambda store: store.values.get("a"))
        value = node.query("a")
        node.run_while_leading(job)
        for entry in node.changes():
            command: Put | Remove = entry.command
            number = entry.command  # wrong: int

        node.read(lambda store: store.vlaues)  # wrong: vlaues
        node.propose("text")  # wrong: Put
        session.propose("text")  # wrong: Put
        node.query(3)  # wrong: str
        number = node.query("a")  # wrong: int
        node.machine  # wrong: machine


async def use_any_store(node: trio_raft.Node[trio_raft.StateMachine[Put | Remove, int]]) -> None:
    await node.propose(Remove("a"))


async def use_cluster(raft_cluster: trio_raft.testing.StartCluster) -> None:
    async with raft_cluster(Store) as cluster:
        client, leader = cluster.client(), await cluster.wait_leader()
        number: int = await client.propose(Put("a", 1))
        number = await client.read(lambda store: store.values["a"])
        number = leader.machine.values["a"]
        number = cluster.machines["n1"].values["a"]

        await client.read(lambda store: store.vlaues)  # wrong: vlaues
        await client.propose("text")  # wrong: Put


@attrs.frozen
class Mail:
    to: str


async def send(job: Job[Mail]) -> None:
    assert_type(job.value, Mail)


async def use_values(store: trio_raft.store.Store) -> None:
    assert_type(await store.get("k"), Item[Any] | None)
    assert_type(await store.get("k", value_type=Mail), Item[Mail] | None)
    assert_type(await store.list(value_type=list[Mail]), Page[Item[list[Mail]]])
    assert_type(await store.list(value_type=Mail | None), Page[Item[Mail | None]])
    async for batch in store.watch(value_type=Mail):
        batch.changes[0].value.ot  # wrong: ot
    async with store.take("q", ttl="5s", backoff=timedelta(1), value_type=Mail) as job:
        assert_type(job.value, Mail)
    async with store.mirror("flags/", value_type=bool) as flags, store.worker("q", send):
        assert_type(flags["dark"], bool)
    store.lock("l", ttl=b"5s")  # wrong: ttl


async def use_aio_values() -> None:
    async with trio_raft.aio.connect_store(tls=Path("tls")) as store, store.worker("q", send):
        assert_type(await store.get("k"), Item[Any] | None)
        assert_type(await store.get("k", value_type=Mail), Item[Mail] | None)
        async with store.mirror(value_type=bool) as flags:
            assert_type(flags["dark"], bool)


def use_sync_values() -> None:
    def send_now(job: Job[Mail]) -> None: ...

    with trio_raft.sync.connect_store(tls="tls") as store, store.worker("q", send_now):
        assert_type(store.get("k", timeout="5s"), Item[Any] | None)
        assert_type(store.get("k", value_type=Mail), Item[Mail] | None)
        with store.mirror(value_type=bool) as flags:
            assert_type(flags["dark"], bool)


async def use_annotations_without_arguments(store: trio_raft.store.Store, job: Job, item: Item | None) -> Page[Item]:
    watch: Watch = store.watch()
    item = await store.get(job.value["key"])
    async with store.take((await anext(watch)).changes[0].value) as job:
        return await store.list(item.value if item else job.value)


trio_raft.Timeouts(dial_timeout=timedelta(seconds=1), frame_timeout="5s")


class Loose(trio_raft.StateMachine[Any, str]):
    def apply(self, entry: trio_raft.Committed[Any]) -> str:
        return ""

    def query(self, question: Any) -> str:
        return ""


async def use_any(node: trio_raft.Node[Loose], anything: Any) -> None:
    assert_type(await node.propose(anything), str)
    assert_type(await node.query(anything), str)
    async with node.session() as session:
        assert_type(await session.propose(anything), str)


class Stock(trio_raft.Replicated):
    counts: dict[str, int] = {}

    @trio_raft.command
    def take(self, item: str, amount: int = 1) -> int:
        assert_type(self.entry.time, float)
        return self.left(item) - amount

    @trio_raft.command
    def clear(self) -> None:
        self.take(3)  # wrong: str

    @trio_raft.query(quick=True)
    def left(self, item: str) -> int:
        return self.counts[item]

    @trio_raft.query
    def names(self) -> list[str]:
        return list(self.counts)


async def use_methods(config: trio_raft.Config, cluster: trio_raft.testing.Cluster[Stock]) -> None:
    assert_type(Stock().take("tea"), int)
    call: trio_raft.Command[int] = Stock.take("tea", amount=2)
    async with trio_raft.open_node(config, Stock()) as node, node.session() as session:
        assert_type(await node.propose(call), int)
        assert_type(await node.propose(Stock.clear()), None)
        assert_type(await (await node.submit(call)).wait(), int)
        assert_type(await node.submit_nowait(call).wait(), int)
        assert_type(await session.propose(call), int)
        assert_type(await node.query(Stock.names()), list[str])
        async for change in node.changes():
            if isinstance(change.command, Stock.take):
                print(change.command.item)
        await node.propose(Stock.take(2))  # wrong: str
        await node.propose(Stock.take("tea", amuont=2))  # wrong: amuont
        await node.propose(Stock.left("tea"))  # wrong: Query
        await session.propose(Stock.left("tea"))  # wrong: Query
        await node.query(call)  # wrong: Command
    async with trio_raft.open_client("a:1", "shop", Stock) as client:
        assert_type(await client.propose(call, urgent=True), int)
        assert_type(await client.query(Stock.names()), list[str])
    async with trio_raft.store.open_store("data", machine=Stock()) as store:
        assert_type(await store.propose(call), int)
        assert_type(await store.query(Stock.names()), list[str])
    trio_raft.testing.check_machine(Stock, [Stock.take("tea"), Stock.clear()])
    assert_type(await cluster.client().propose(call), int)
    assert_type(await cluster.client().query(Stock.names()), list[str])


async def use_aio_methods(config: trio_raft.Config) -> None:
    async with trio_raft.aio.open_node(config, Stock()) as node, node.session() as session:
        assert_type(await node.propose(Stock.take("tea")), int)
        assert_type(await session.propose(Stock.take("tea")), int)
        assert_type(await node.query(Stock.names()), list[str])
    async with trio_raft.aio.open_client("a:1", "shop", Stock) as client:
        assert_type(await client.propose(Stock.take("tea")), int)
        assert_type(await client.query(Stock.names()), list[str])
    async with trio_raft.aio.connect_store(machine=Stock) as store:
        assert_type(await store.propose(Stock.take("tea")), int)
        assert_type(await store.query(Stock.names()), list[str])


def use_sync_methods(config: trio_raft.Config) -> None:
    with trio_raft.sync.open_node(config, Stock()) as node, node.session() as session:
        assert_type(node.propose(Stock.take("tea"), timeout=1), int)
        assert_type(session.propose(Stock.take("tea")), int)
        assert_type(node.query(Stock.names()), list[str])
    with trio_raft.SyncClient("a:1", "shop", Stock) as client:
        assert_type(client.propose(Stock.take("tea")), int)
        assert_type(client.query(Stock.names()), list[str])
    with trio_raft.sync.connect_store(machine=Stock) as store:
        assert_type(store.propose(Stock.take("tea")), int)
        assert_type(store.query(Stock.names()), list[str])


async def return_from_sessions(
    node: trio_raft.Node[Stock], on_loop: trio_raft.aio.Node[Stock], plain: trio_raft.sync.Node[Stock]
) -> list[int]:
    async with node.session() as first, on_loop.session() as second:
        with plain.session() as third:
            return [
                assert_type(await first.propose(Stock.take("tea")), int),
                assert_type(await second.propose(Stock.take("tea")), int),
                assert_type(third.propose(Stock.take("tea"), timeout=1), int),
            ]


async def use_any_session(session: trio_raft.Session[trio_raft.Command[Any], object]) -> None:
    assert_type(await session.propose(Stock.take("tea")), int)


async def use_narrow_session(session: trio_raft.Session[trio_raft.Command[int], object]) -> None:
    assert_type(await session.propose(Stock.take("tea")), int)


async def relay(source: trio_raft.Node[Stock], target: trio_raft.Node[Stock]) -> None:
    async for change in source.changes(after=0):
        left: int = await target.propose(change.command)
    async with target.session() as session:
        await use_any_session(session)
        await use_narrow_session(session)


async def mix_up_machines(node: trio_raft.Node[Store]) -> None:
    async with node.session() as session:
        await session.propose(Stock.take("tea"))  # wrong: Command


async def slip(node: trio_raft.Node[Stock], client: trio_raft.Client[Stock]) -> None:
    await node.propose(Stock.take, "tea")  # wrong: propose
    await node.propose(Stock.take("tea"), 2)  # wrong: propose
    await node.submit(Stock.take, "tea")  # wrong: submit
    await client.query(Stock.left, "tea")  # wrong: query
    async with node.session() as session:
        await session.propose(Stock.take, "tea")  # wrong: propose
    node.subscribe("room")  # wrong: Query
    client.subscribe("room")  # wrong: Query
    await Stock.take("tea")  # wrong: wait


async def slip_in_other_styles(on_loop: trio_raft.aio.Node[Stock], plain: trio_raft.sync.Node[Stock]) -> None:
    await on_loop.propose(Stock.take, "tea")  # wrong: propose
    on_loop.subscribe("room")  # wrong: Query
    plain.propose(Stock.take, "tea")  # wrong: propose
    plain.subscribe("room")  # wrong: Query


Update = trio_raft.State[list[str]] | trio_raft.Message


async def use_subscriptions(node: trio_raft.Node[Stock], client: trio_raft.Client[Stock]) -> None:
    async with node.subscribe(Stock.names(), "a") as here, client.subscribe(Stock.names(), "a", "b") as there:
        assert_type(await anext(there), Update)
        async for update in here:
            match update:
                case trio_raft.State(names):
                    assert_type(names, list[str])
                case trio_raft.Message(topic, _):
                    assert_type(topic, str)
    node.subscribe(Stock.clear(), "a")  # wrong: Command
    client.subscribe(Stock.names(), 7)  # wrong: str


async def use_aio_subscriptions(node: trio_raft.aio.Node[Stock], client: trio_raft.aio.Client[Stock]) -> None:
    async with node.subscribe(Stock.names(), "a") as here, client.subscribe(Stock.names(), "a") as there:
        assert_type(await anext(here), Update)
        assert_type(await anext(there), Update)


def use_sync_subscriptions(node: trio_raft.sync.Node[Stock], client: trio_raft.SyncClient[Stock]) -> None:
    with node.subscribe(Stock.names(), "a", timeout="1s") as here, client.subscribe(Stock.names(), "a") as there:
        assert_type(next(here), Update)
        assert_type(next(there), Update)
"""


@pytest.mark.parametrize(
    ("checker", "arguments"),
    [
        ("mypy", [f"--config-file={ROOT / 'pyproject.toml'}", f"--cache-dir={ROOT / '.mypy_cache'}"]),
        ("pyright", ["--pythonpath", sys.executable]),
    ],
)
def test_checker_finds_exactly_the_wrong_lines(checker: str, arguments: list[str], tmp_path: Path) -> None:
    """A typo in the function of a read, a wrong command and a wrong result are type errors, and nothing else is."""
    if importlib.util.find_spec(checker) is None:
        pytest.skip(f"{checker} is not installed: pip install --editable '.[dev]'")
    program = tmp_path / "program.py"
    program.write_text(PROGRAM)
    # In this directory, pyright uses its standard rules, as in a new project.
    command = [sys.executable, "-m", checker, *arguments, str(program)]
    run = subprocess.run(command, cwd=tmp_path, capture_output=True, text=True, timeout=SECONDS, check=False)
    errors = dict[int, str]()
    for line, text in re.findall(r"program\.py:(\d+)(?::\d+)? ?[:-] error: (.*)", run.stdout):
        errors[int(line)] = errors.get(int(line), "") + text
    expected = {number: line.partition("# wrong: ")[2] for number, line in enumerate(PROGRAM.splitlines(), start=1)}
    expected = {number: word for number, word in expected.items() if word}
    assert errors.keys() == expected.keys(), run.stdout + run.stderr
    assert all(word in errors[line] for line, word in expected.items()), run.stdout
