"""The log names the entry of a failed method, and the method that has blocked the event loop."""

import re

import pytest
import trio

import trio_raft
from tests.scenarios.test_pauses import block_loop
from trio_raft import command, query
from trio_raft.store import StoreMachine, use_store

pytestmark = pytest.mark.real_clock


class Shop(trio_raft.Replicated):
    @command
    def recount(self, item: tuple[str, dict[str, int]]) -> int:
        block_loop(0.06)
        return self.entry.index

    @query
    def report(self, item: str) -> None:
        block_loop(0.06)

    @query
    def quick(self) -> None:
        pass


SECRET = ("report", {"secret": 1})
"""An argument that looks like a call."""


def blocking_calls(caplog):
    assert "secret" not in caplog.text
    return re.findall(r": ([^:]*) blocked the event loop", caplog.text)


@pytest.mark.slow
@pytest.mark.parametrize("is_client", [False, True])
@pytest.mark.parametrize("has_store", [False, True])
async def test_a_blocked_loop_names_the_method_once(raft_cluster, caplog, is_client, has_store):
    async def check(caller):
        index = await caller.propose(Shop.recount(SECRET))
        await caller.query(Shop.report("secret"))
        async with trio.open_nursery() as nursery:
            for question in (Shop.quick(), Shop.report("secret"), Shop.quick()):
                nursery.start_soon(caller.query, question)
        await caller.query(Shop.report("secret" * 5000))
        assert blocking_calls(caplog) == [f"apply of entry {index} (Shop.recount)", *["a query (Shop.report)"] * 3]

    machine = (lambda: StoreMachine(Shop())) if has_store else Shop
    settings = trio_raft.testing.ClusterSettings(size=1, max_clients=1)
    async with raft_cluster(machine, settings) as cluster, cluster.open_client() as client:
        source = client if is_client else await cluster.wait_leader()
        if has_store:
            async with use_store(source) as store:
                await check(store)
        else:
            await check(source)


@pytest.mark.parametrize("kind", ["class", "database", "beside a store"])
async def test_a_failed_command_names_its_entry(config, tmp_path, caplog, kind):
    class Faulty(trio_raft.ReplicatedSQLite if kind == "database" else trio_raft.Replicated):
        @command
        def take(self) -> None:
            raise KeyError(self.entry.index)

        @query
        def left(self) -> None:
            raise IndexError

    async def fail(caller):
        with pytest.raises(trio_raft.MethodFailed):
            await caller.query(Faulty.left())
        with pytest.raises(trio_raft.MethodFailed) as failure:
            await caller.propose(Faulty.take())
        [index] = re.findall(r"KeyError: (\d+)", str(failure.value))
        of_query, of_command = (each for each in caplog.messages if "has raised" in each)
        assert (f"log entry {index}." in of_command, "log entry" in of_query) == (True, False)

    if kind == "beside a store":
        async with trio_raft.open_node(config, StoreMachine(Faulty())) as node, use_store(node) as store:
            await fail(store)
    else:
        async with trio_raft.open_node(config, Faulty(tmp_path / "db") if kind == "database" else Faulty()) as node:
            await fail(node)
