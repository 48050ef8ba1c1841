"""Calls work while a test has frozen the clocks of the module ``time``, as freezegun does."""

import asyncio
import runpy
import sys
import time
from contextlib import contextmanager

import attrs
import pytest
import trio

import trio_raft
from tests.aio.support import PATIENCE, config_of
from tests.support.ports import held_ports
from tests.sync.support import in_thread, plain_node
from tests.sync.test_reads_in_caller import Pair, PairInSQL, new
from trio_raft import aio, sync
from trio_raft._runtime import real_time

YEAR = 365 * 86_400.0


@contextmanager
def frozen(seconds):
    """Yields a list with the time, which the test may change."""
    now = [seconds]
    fakes = {}
    for name in "time", "monotonic", "perf_counter":
        fakes[id(getattr(time, name))] = lambda: now[0]
        fakes[id(getattr(time, f"{name}_ns"))] = lambda: int(now[0] * 1e9)
    with pytest.MonkeyPatch.context() as patch:
        for module in list(sys.modules.values()):
            namespace = getattr(module, "__dict__", {})
            for name, value in list(namespace.items()):
                if id(value) in fakes:
                    patch.setitem(namespace, name, fakes[id(value)])
        yield now


def soon(function):
    """Fails instead of hanging."""
    return in_thread(function).result(PATIENCE)


@pytest.mark.slow
@pytest.mark.parametrize("kind", [Pair, PairInSQL])
def test_open_node_answers_and_times_out_through_jumps_of_the_clock(tmp_path, kind):
    with plain_node(tmp_path, new(kind, tmp_path)) as node, frozen(54 * YEAR) as now:
        for count, year in enumerate([54, 90, 20], start=1):
            now[0] = year * YEAR
            assert soon(lambda: node.propose(kind.add())) == count
            waiting = in_thread(lambda: node.query(kind.both(99), timeout=0.05))
            assert isinstance(waiting.exception(PATIENCE), TimeoutError)


@pytest.mark.slow
@pytest.mark.parametrize("seconds", [0.0, 54 * YEAR])
def test_store_and_client_open_and_close(tmp_path, seconds):
    def use():
        with sync.open_store(config) as store, sync.connect_store(config.members, config.cluster_id) as client:
            with client.lock("lock"):
                client.put("key", 1)
            return store.get("key").value

    with held_ports(1) as [port], frozen(seconds):
        config = config_of(tmp_path, port)
        assert soon(use) == 1


@pytest.mark.slow
def test_node_and_client_open_and_close_under_asyncio(tmp_path):
    async def use():
        async with aio.open_node(config, Pair()) as node:
            await node.wait_leader()
            async with aio.open_client(config.members, config.cluster_id, Pair) as client:
                return await client.propose(Pair.add())

    with held_ports(1) as [port], frozen(54 * YEAR):
        config = config_of(tmp_path, port)
        assert soon(lambda: asyncio.run(use())) == 1


def test_clock_runs_also_if_the_time_was_frozen_before_the_import():
    with frozen(54 * YEAR):
        real_seconds = runpy.run_path(real_time.__file__)["real_seconds"]
        before = real_seconds()
        time.sleep(0.001)
        assert real_seconds() > before


@pytest.mark.slow
def test_node_in_the_programs_own_run_goes_on_without_timers_and_warns(tmp_path, caplog):
    def wait_for_warning():
        while "clock stands still" not in caplog.text:
            assert real_time.real_seconds() < deadline
            time.sleep(0.02)

    async def use():
        async with trio_raft.open_node(config_of(tmp_path, port), Pair()) as node:
            await node.wait_leader()
            await node.propose(Pair.add())
            with frozen(time.perf_counter()):
                assert await node.propose(Pair.add()) == 2
                assert await node.query(Pair.both()) == (2, 2)
                await trio.to_thread.run_sync(wait_for_warning)

    deadline = real_time.real_seconds() + PATIENCE
    with held_ports(1) as [port]:
        soon(lambda: trio.run(use))


@pytest.mark.slow
def test_close_in_the_programs_own_run_finishes_a_due_snapshot_without_timers(tmp_path):
    async def use():
        snapshots = trio_raft.Snapshots(threshold_entries=10, trailing_entries=0)
        config = attrs.evolve(config_of(tmp_path, port), snapshots=snapshots)
        async with trio_raft.open_node(config, Pair()) as node:
            await node.wait_leader()
            await node.propose(Pair.add())
            with frozen(time.perf_counter()):
                while node.last_applied < 10:
                    await node.propose(Pair.add())
                await node.aclose()

    with held_ports(1) as [port]:
        soon(lambda: trio.run(use))
    assert list(tmp_path.rglob("*.snapshot"))
