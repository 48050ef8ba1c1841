"""Real processes with a database or a replicated class are upgraded, while each of them writes."""

import pytest
import trio

from tests.releases.test_rolling_upgrade import FOUNDERS, NEW, cluster, ports

__all__ = ["cluster", "ports"]

pytestmark = [pytest.mark.processes, pytest.mark.parametrize("old", ["70008683"])]


async def check_equal(cluster):
    first, *later = await cluster.call_all("lines")
    assert [each[: len(first)] for each in later] == [first] * len(later)
    for _, diverged, _ in await cluster.call_all("verify"):
        assert diverged == []


async def return_by_snapshot(cluster, name, release, *, leader):
    await cluster.call(leader, "lead")
    await cluster.kill(name)
    await cluster.call_all("wait_writes")
    await cluster.call(leader, "snapshot")
    await cluster.start(name, release)
    await cluster.call_all("wait_writes")
    assert await cluster.call(name, "restores") == 1


async def upgrade_all_but_n3(cluster, machine, old):
    """Each version leads, and installs a snapshot of the other.  n1 goes back once, with its files."""
    cluster.program = "tests.releases.class_member"
    cluster.machine = machine
    cluster.has_outages = True
    async with trio.open_nursery() as nursery:
        for name in FOUNDERS:
            nursery.start_soon(cluster.start, name, old)
    await cluster.call_all("wait_writes")

    await return_by_snapshot(cluster, "n1", NEW, leader="n3")
    assert await cluster.call("n1", "keeps_misfit", "under the old leader")
    await cluster.restart("n2", NEW)
    await return_by_snapshot(cluster, "n3", old, leader="n2")
    assert await cluster.call("n2", "keeps_misfit", "under the new leader")
    await check_equal(cluster)

    await cluster.call("n1", "snapshot")
    await cluster.restart("n1", old)
    await cluster.restart("n1", NEW)
    await check_equal(cluster)


async def test_database_is_upgraded(cluster, old):
    """Every acknowledged insert is there once, and all members have the same rows.

    The second format and its rules begin after the last member.  The old release then stops, and harms nothing.
    """
    await upgrade_all_but_n3(cluster, "Database", old)
    assert await cluster.call_all("database_format") == [1, 1, 1]

    await cluster.restart("n3", NEW)
    for name in FOUNDERS:
        await cluster.call(name, "wait_database_format", 2)
    assert not await cluster.call("n3", "keeps_misfit", "after the upgrade")
    await check_equal(cluster)

    await cluster.kill("n3")
    assert "IncompatibleVersion" in await cluster.failure_of("n3", old)
    # Without the file, it replays the log up to the entry that has changed the format.
    for path in cluster.root.glob("n3.db*"):
        path.unlink()
    assert "needs trio_raft 0.7" in await cluster.failure_of("n3", old)
    await cluster.start("n3", NEW)
    await check_equal(cluster)

    await return_by_snapshot(cluster, "n1", NEW, leader="n2")
    assert await cluster.call_all("database_format") == [2, 2, 2]
    await check_equal(cluster)
    await cluster.check_nothing_is_lost()


@pytest.mark.soak
async def test_class_is_upgraded(cluster, old):
    await upgrade_all_but_n3(cluster, "Class", old)
    await cluster.restart("n3", NEW)
    assert await cluster.call("n3", "keeps_misfit", "after the upgrade")
    await return_by_snapshot(cluster, "n3", NEW, leader="n2")
    await check_equal(cluster)
    await cluster.check_nothing_is_lost()
