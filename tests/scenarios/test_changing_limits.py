"""Limits are raised and lowered one server at a time, while the cluster serves."""

import attrs
import pytest
import trio

from tests.support.extent import extent
from tests.support.scenario import Journal, SavedJournal, limits_with, running_scenario

SMALL = limits_with(max_command_bytes=1000, max_batch_bytes=1000, max_frame_body=2000)
LARGE = limits_with(max_command_bytes=50_000, max_batch_bytes=50_000, max_frame_body=100_000)
BIG = b"x" * 10_000


def set_limits(cluster, limits):
    cluster.adjust_config = lambda config: attrs.evolve(config, limits=limits)


async def restart_with(cluster, limits, name):
    set_limits(cluster, limits)
    await cluster.restart(name)
    await trio.sleep(extent(3, 8))


@pytest.mark.soak
@pytest.mark.parametrize(("before", "after"), extent([(SMALL, LARGE)], [(SMALL, LARGE), (LARGE, SMALL)]))
async def test_members_with_different_limits(autojump_clock, before, after):
    """Whoever leads, batches fit their receiver, and a command is logged only if it fits every member (W1)."""
    async with running_scenario(limits=before) as cluster:
        await cluster.converged()
        for changed in cluster.ids:
            await restart_with(cluster, after, changed)
            for name in cluster.ids:
                if (leader := await cluster.elected()).node_id != name:
                    await leader.transfer_leadership(name)
                await cluster.converged()
                for node in cluster.running():
                    for ticket in [await node.submit(b"y" * 900) for _ in range(8)]:
                        await ticket.wait()
                    if after is LARGE and changed == cluster.ids[-1]:
                        await node.propose(BIG)
                    else:
                        with pytest.raises(ValueError, match=r"limits\.max_"):
                            await node.propose(BIG)
        await cluster.converged()
        assert cluster.commands("n1").count(BIG) == (9 if after is LARGE else 0)


async def test_limit_of_a_member_that_is_down(autojump_clock):
    """It counts also after all others have restarted, until the member is removed (W1)."""
    async with running_scenario(limits=SMALL) as cluster:
        await cluster.converged()
        await cluster.kill("n3")
        for name in ("n1", "n2"):
            await restart_with(cluster, LARGE, name)
        leader = await cluster.elected()
        with pytest.raises(ValueError, match="max_frame_body of n3 is 2000"):
            await leader.propose(BIG)
        await leader.remove_member("n3")
        await trio.sleep(extent(10, 30))
        assert await leader.propose(BIG) == 1


@pytest.mark.soak
@pytest.mark.parametrize("snapshots", [True, False])
async def test_limit_lowered_below_a_logged_entry(autojump_clock, snapshots):
    """The member gets a snapshot instead.  Without snapshots, an event says which limit to raise (W1, R9)."""
    async with running_scenario(limits=LARGE, machine=SavedJournal if snapshots else Journal) as cluster:
        leader = await cluster.converged()
        name = cluster.others(leader)[0]
        for count in extent([1], [1, 2]):
            await cluster.kill(name)
            for command in (b"a", b"b", BIG):
                await leader.propose(command)
            set_limits(cluster, SMALL)
            await cluster.start(name)
            await trio.sleep(20)
            assert cluster.commands(name).count(BIG) == (count if snapshots else count - 1)
            if not snapshots:
                assert any(f"max_frame_body of {name} is 2000" in str(event) for _, _, event in cluster.events)
            await restart_with(cluster, LARGE, name)
            assert cluster.commands(name).count(BIG) == count
