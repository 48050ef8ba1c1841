"""Release 0.10.0 would ignore a pause of the writes, but serves a cluster whose pause has ended."""

import pytest

from tests.releases.test_class_upgrade import check_equal, start_founders
from tests.releases.test_rolling_upgrade import NEW, cluster, ports

__all__ = ["cluster", "ports"]

pytestmark = pytest.mark.processes


@pytest.mark.parametrize("old", ["ef32991e"])
async def test_a_pause_is_refused_beside_an_old_follower_or_leader(cluster, old):
    await start_founders(cluster, "Class", old)
    await cluster.restart("n1", NEW)
    await cluster.restart("n2", NEW)
    for leader in "n2", "n3":
        await cluster.call(leader, "lead")
        refusal = await cluster.call("n1", "try_call", "pause_writes")
        assert "not paused, because n3 has a version of trio_raft that is too old" in refusal
        assert await cluster.call("n1", "try_call", "resume_writes") is None
        await cluster.wait_writes()
    await check_equal(cluster, compares_all=True)


@pytest.mark.parametrize("old", ["ef32991e"])
async def test_an_old_member_that_comes_in_a_pause_is_shown_and_is_no_dead_end(cluster, old):
    await start_founders(cluster, "Class", NEW)
    await cluster.call("n1", "lead")
    assert await cluster.call("n1", "try_call", "pause_writes") is None
    await cluster.kill("n3")
    await cluster.start("n3", old)
    await cluster.call("n3", "lines")
    assert {"paused", "old_version"} <= {*await cluster.call("n1", "problem_codes")}
    await cluster.call("n3", "lead")
    assert "trio-raft transfer n1" in await cluster.call("n1", "try_call", "resume_writes")
    await cluster.call("n1", "lead")
    assert await cluster.call("n1", "try_call", "resume_writes") is None
    await cluster.wait_writes()
    await check_equal(cluster, compares_all=True)


async def restart_together(cluster, release):
    names = list(cluster.processes)
    for name in names:
        await cluster.call(name, "wait_durable")
    for name in names:
        await cluster.kill(name)
    for name in names:
        await cluster.start(name, release)


@pytest.mark.parametrize("old", ["ef32991e"])
@pytest.mark.parametrize("ending", ["resume", "switch"])
async def test_the_way_back_is_open_after_a_pause_and_the_next_upgrade_finds_none(cluster, old, ending):
    """The old release copies the mark into its own configurations and snapshots."""
    await start_founders(cluster, "Class", NEW)
    assert await cluster.call("n1", "try_call", "pause_writes") is None
    if ending == "resume":
        assert await cluster.call("n1", "try_call", "resume_writes") is None
    else:
        cluster.machine = "SecondClass"
        await restart_together(cluster, NEW)
    await cluster.wait_writes()

    await restart_together(cluster, old)
    await cluster.wait_writes()
    await cluster.call("n1", "lead")
    await cluster.kill("n3")
    await cluster.start("n4", old)
    assert await cluster.call("n1", "replace", "n3", "n4", cluster.addresses["n4"]) == ["n1", "n2", "n4"]
    await cluster.wait_writes()
    await cluster.call("n1", "snapshot")

    await restart_together(cluster, NEW)
    assert await cluster.call_all("writes_paused") == [False] * 3
    await cluster.wait_writes()
    for name in cluster.processes:
        await cluster.call(name, "lead")
        await cluster.wait_writes()
    await check_equal(cluster, compares_all=False)
    await cluster.check_nothing_is_lost()
