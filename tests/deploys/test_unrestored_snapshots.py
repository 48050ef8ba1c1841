"""A member may store a leader's snapshot before it has applied the entries in it.  Those can still be old calls."""

import attrs
import pytest
import trio

from tests.scenarios.test_edits import COMPARING, edit_of, open_shop, restart, sales, sell_without_n3, start
from tests.simulation.careless_shops import HOLD_SECONDS
from trio_raft import Snapshots

__all__ = ["open_shop"]

ONLY_ON_REQUEST = Snapshots(threshold_entries=0, threshold_bytes=0, interval=0, trailing_entries=0, keep=1)
"""Otherwise a database takes a snapshot after an edit, and drops the entries that these stories need."""

SHORT_LOG = attrs.evolve(COMPARING, snapshots=ONLY_ON_REQUEST)


async def until(condition):
    """Unlike ``cluster.until``, this misses no state that lasts for a millisecond."""
    with trio.fail_after(10):
        while not condition():  # noqa: ASYNC110
            await trio.sleep(0.001)


def has_unrestored_snapshot(server):
    return server.snapshots.covers(max(server.state.last_applied, server.snapshots.restore_index) + 1)


async def test_an_expiry_at_the_start_of_the_log_stays_an_old_call(open_shop):
    """The log lacks the entry before it, and the time of the stored snapshot is later than both."""
    old, new = edit_of("database with expire")
    async with open_shop(old, settings=SHORT_LOG) as cluster:
        await trio.sleep(HOLD_SECONDS / 4)
        await cluster.nodes["n3"].snapshot()
        await cluster.nodes["n3"].aclose()
        await trio.sleep(HOLD_SECONDS)
        await restart(cluster, new, "n2", "n1")
        leader = await cluster.wait_leader()
        await start(cluster, new, "n3")
        server = cluster.members["n3"].life.server
        await until(lambda: has_unrestored_snapshot(server))
        await leader.transfer_leadership("n2" if leader.node_id == "n1" else "n1")
        await trio.sleep(1)
        assert await sales(cluster) == {0: 1}


@pytest.mark.gate_cases(1)
@pytest.mark.parametrize("program", ["class", "database"])
async def test_a_snapshot_that_the_log_has_overtaken_hides_no_old_call(open_shop, monkeypatch, program):
    """While n3 syncs the snapshot of n1, it gets the same entries from n2.  Its apply task is busy meanwhile."""
    old, new = edit_of(program)
    async with open_shop(old, settings=SHORT_LOG) as cluster:
        await sell_without_n3(cluster, 1)
        await restart(cluster, new, "n2", "n1")
        if (leader := await cluster.wait_leader()).node_id != "n1":
            await leader.transfer_leadership("n1")
        cluster.partition(["n1", "n2"], ["n3"])
        await trio.sleep(30)
        await cluster.nodes["n1"].snapshot()
        await start(cluster, new, "n3")
        await trio.sleep(1)
        server = cluster.members["n3"].life.server
        is_overtaken = trio.Event()
        run = server.snapshots.io.run

        async def run_with_slow_sync(worker, function, *args):
            if getattr(function, "__name__", "") == "finish":
                await is_overtaken.wait()
            return await run(worker, function, *args)

        monkeypatch.setattr(server.snapshots.io, "run", run_with_slow_sync)
        server.copies.running += 1
        cluster.heal()
        await until(lambda: server.snapshots.is_installing)
        await cluster.nodes["n1"].transfer_leadership("n2")
        await until(lambda: server.state.commit_index >= server.snapshots.receiving.index)
        is_overtaken.set()
        await until(lambda: has_unrestored_snapshot(server))
        server.copies.running -= 1
        server.apply_lot.unpark_all()
        await trio.sleep(1)
        assert await sales(cluster) == {0: 1, 1: 1}
