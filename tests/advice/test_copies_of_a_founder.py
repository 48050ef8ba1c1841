"""A copy of a cluster of one starts with the whole list, beside a cluster that has the same founder or backup."""

import shutil

import pytest
import trio

import trio_raft.recovery
from tests.advice.test_volumes import IDS, open_site, require_steps
from trio_raft.monitoring._readiness import readiness

__all__ = ["open_site"]


async def test_a_copy_from_the_time_alone_serves_nothing(open_site, autojump_clock):
    """It is not ready, and its advice leaves the current data on the others (O6)."""
    async with open_site(names=("n1",)) as site:
        await site.stop("n1")
        shutil.copytree(site.directory / "n1", site.directory / "copy")
        await site.start(*IDS)
        await site.sell("n1", 1)
        await site.require_whole(6)
        await site.move_away("n1")
        (site.directory / "copy").rename(site.directory / "n1")
        await site.start("n1")
        with pytest.raises(trio_raft.NoLeader, match="is an old copy"):
            await site.nodes["n1"].propose(site.kind.sell())
        require_steps((await site.problem("n1", "refused", "n1")).remedy, "delete nothing", "Several clusters")
        assert await readiness(site.nodes["n1"], await site.nodes["n1"].status()) == (False, "refused")
        await site.move_away("n1")
        await site.start("n1")
        await site.require_whole(6)


@pytest.mark.gate_cases(1)
@pytest.mark.parametrize("seconds_later", [2.0, 2.5, 3.0])
async def test_of_two_restores_at_most_one_serves(open_site, autojump_clock, seconds_later):
    """The second starts while the others join the first, which is far away (O6)."""
    async with open_site(names=("n1",)) as site:
        await site.nodes["n1"].snapshot()
        trio_raft.recovery.save_snapshot(site.directory / "n1", site.directory / "backup")
        await site.move_away("n1")
        new = {"node_id": "n1", "cluster_id": "shop2"}
        for name in ("spare", "n1"):
            trio_raft.recovery.restore_snapshot(site.directory / "backup", to=site.directory / name, **new)
        for name in IDS[1:]:
            site.network.set_delay("spare", name, 0.2)
            site.network.set_delay(name, "spare", 0.2)
        await site.start(*IDS[1:], cluster_id="shop2")
        await site.start("spare", listen="spare:1", **new)
        await trio.sleep(seconds_later)
        await site.start("n1", **new)
        await trio.sleep(6)
        assert [site.nodes[name].role for name in ("spare", "n1")] != ["leader", "leader"]
