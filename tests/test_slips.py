"""A beginner's slip names its remedy, in each style.  ``test_types.py`` shows that type checkers reject it."""

import functools
import inspect
import types
from collections.abc import Awaitable

import pytest

import trio_raft
from tests.aio.support import config_of, on_asyncio
from tests.store.conftest import awaited_releases, prompt_founders
from tests.support.ports import held_ports
from trio_raft import aio, command, query, store, sync, testing

__all__ = ["awaited_releases", "prompt_founders"]

pytestmark = [pytest.mark.usefixtures("awaited_releases", "prompt_founders"), pytest.mark.real_clock]

SUBSCRIBE = r'a query .* and then .* topics, as in subscribe\(Chat.history\(\), "room"\)'


class Methods:
    @command
    def add(self, amount: int) -> int:
        return amount

    @query
    def get(self, amount: int) -> int:
        return amount


class Counter(Methods, trio_raft.Replicated):
    value: int = 0


class Database(Methods, trio_raft.ReplicatedSQLite):
    migrations = ["create table counter (value)"]


@pytest.fixture(params=[Counter, Database])
def machine(request, tmp_path):
    return Counter() if request.param is Counter else Database(tmp_path / "counter.db")


@pytest.fixture
def config(tmp_path):
    with held_ports(1) as [port]:
        yield config_of(tmp_path, port)


def slips(kind, *callers):
    """Each method that takes a call, wrong arguments for it, and the remedy."""
    for caller in callers:
        for name in ("propose", "submit", "submit_nowait", "query"):
            if method := getattr(caller, name, None):
                call = kind.get if name == "query" else kind.add
                yield method, (call, 1), rf"write {name}\(Methods.{call.__name__}\(\.\.\.\)\)"
                yield method, (call,), rf"write Methods.{call.__name__}\(\.\.\.\)"
                yield method, (call(1), 5), f"{name} takes one .* option by name"


async def check_with_await(module, config, machine):
    kind = type(machine)
    async with module.open_node(config, machine) as node, node.session() as session:
        assert await node.propose(command=kind.add(1)) == 1
        async with module.open_client(node.leader_address, config.cluster_id, kind) as client:
            for method, arguments, remedy in slips(kind, node, session, client):
                with pytest.raises(TypeError, match=remedy):
                    await method(*arguments)
            for caller, error in ((node, ValueError), (client, TypeError)):
                with pytest.raises(error, match=SUBSCRIBE):
                    async with caller.subscribe("room"):
                        pass


async def test_on_trio(config, machine):
    await check_with_await(trio_raft, config, machine)


@on_asyncio
async def test_on_asyncio(config, machine):
    await check_with_await(aio, config, machine)


def test_in_plain_python(config, machine):
    kind = type(machine)
    with sync.open_node(config, machine) as node, node.session() as session:
        assert node.propose(command=kind.add(1)) == 1
        with trio_raft.SyncClient(node.leader_address, config.cluster_id, kind) as client:
            for method, arguments, remedy in slips(kind, node, session, client):
                with pytest.raises(TypeError, match=remedy):
                    method(*arguments)
            for caller, error in ((node, ValueError), (client, TypeError)):
                with pytest.raises(error, match=SUBSCRIBE), caller.subscribe("room"):
                    pass


async def test_on_a_store(tmp_path):
    async with store.open_store(tmp_path, machine=Counter()) as own:
        for method, arguments, remedy in slips(Counter, own):
            with pytest.raises(TypeError, match=remedy):
                await method(*arguments)


@pytest.mark.parametrize(
    "kind",
    [
        *(trio_raft.Node, trio_raft.Client, trio_raft.Session, store.Store, testing.Client),
        *(aio.Node, aio.Client, aio.Session, aio.Store),
        *(sync.Node, trio_raft.SyncClient, sync.Session, sync.Store),
    ],
)
def test_a_wrapper_of_a_bound_method_keeps_its_signature(kind):
    """A tracing decorator binds the arguments.  A ``__signature__`` that hid the further ones would add ``self``."""
    wrapper = functools.wraps(types.MethodType(kind.propose, object()))(lambda *_: None)
    assert inspect.signature(wrapper).bind(Counter.add(1)).arguments.keys() == {"command"}


@pytest.mark.parametrize("call", [Counter.add(1), Counter.get(1)])
async def test_a_call_is_not_awaitable(call):
    """A hint would need ``__await__``.  Then frameworks would await a call that a correct function returns."""
    assert not inspect.isawaitable(call)
    assert not isinstance(call, Awaitable)
    with pytest.raises(TypeError, match="await"):
        await call


async def test_no_leader_speaks_of_no_command(raft_cluster):
    async with raft_cluster(Counter) as cluster:
        leader = await cluster.wait_leader()
        async with leader.subscribe(Counter.get(1), "room") as updates:
            await anext(updates)
            for name in cluster.nodes.keys() - {leader.node_id}:
                await cluster.crash(name)
            for call in (lambda: anext(updates), lambda: leader.query(Counter.get(1)), lambda: leader.read(id)):
                with pytest.raises(trio_raft.NoLeader, match="Nothing was written") as caught:
                    await call()
                assert "command" not in str(caught.value)
