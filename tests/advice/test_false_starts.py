"""A cluster of one grows, even after a start without its volume, and nobody is asked for a needless step."""

import logging

import pytest
import trio

import trio_raft
from tests.advice.test_volumes import IDS, Shop, joining, listed, open_site, require_steps, section_of

__all__ = ["open_site"]


async def quarantine_the_real_data(site):
    """n1 starts once without its volume, so three nodes create an empty cluster.  Then n1 runs alone again."""
    await site.unmount("n1")
    await site.start(*IDS)
    await site.sell("n2", 1)
    await site.mount("n1")
    await trio.sleep(5)
    await site.start("n1", members=listed("n1"))
    await require_quarantined(site)


async def require_quarantined(site):
    await site.problem("n1", "quarantined", "n1")
    with pytest.raises(trio_raft.IncarnationRefused):
        await site.nodes["n1"].propose(Shop.sell())


async def test_a_quarantined_founder_grows_once_the_empty_cluster_is_gone(open_site, autojump_clock):
    """It stays whole at its next start too (O3, O6)."""
    async with open_site(names=("n1",)) as site:
        await quarantine_the_real_data(site)
        steps = "whose writes matter most", "may be the empty one", "move the data", "list all nodes", "quarantined"
        require_steps(section_of("runbook.md", "Several clusters with one id"), *steps)
        for name in "n2", "n3":
            await site.move_away(name)
        await site.start(*IDS)
        await site.require_whole(5)
        await site.start("n1")
        await site.require_whole(5)


async def test_a_longer_list_ends_no_quarantine_while_the_other_cluster_has_data(open_site, autojump_clock):
    """Not even if that cluster is down at the next start (O3)."""
    async with open_site(names=("n1",)) as site:
        await quarantine_the_real_data(site)
        await site.start("n1")
        with pytest.raises(trio_raft.NoLeader):
            await site.nodes["n1"].propose(Shop.sell())
        await site.stop(*IDS)
        await site.start("n1", members=listed("n1"))
        await require_quarantined(site)


async def test_a_quarantined_founder_goes_on_alone(open_site, autojump_clock):
    async with open_site(names=("n1",)) as site:
        await quarantine_the_real_data(site)
        steps = "nodes that you want to keep", "stop all nodes", "away", "Only then delete `quarantine.notes`"
        require_steps(section_of("membership.md", "Quarantine"), *steps)
        await site.stop(*IDS)
        for name in "n2", "n3":
            await site.move_away(name)
        (site.directory / "n1" / "quarantine.notes").unlink()
        await site.start("n1", members=listed("n1"))
        await site.require_whole(5, ("n1",))


async def all_that_is_said(site, caplog, seconds):
    """The warnings so far, and the problems that the running nodes report in this time."""
    said = set()
    with trio.move_on_after(seconds):
        while True:
            for node in site.nodes.values():
                said |= {f"{each.text}. {each.remedy}" for each in node.statistics().problems}
            await trio.sleep(0.1)
    return [*said, *(each.getMessage() for each in caplog.records if each.levelno >= logging.WARNING)]


def requests_to_add(said):
    return [text for text in said if "add_member" in text or "member add" in text]


async def test_listed_nodes_ask_nobody_to_add_them(open_site, autojump_clock, caplog):
    async with open_site(names=("n1",)) as site:
        await site.start(*IDS)
        assert requests_to_add(await all_that_is_said(site, caplog, 5)) == []
        await site.require_whole(5)


@pytest.mark.gate_cases(1)
@pytest.mark.parametrize("settings", [joining("n4", *IDS), {"members": listed(*IDS, "n4")}], ids=["join", "members"])
@pytest.mark.parametrize("admission", ["automatic", "manual"])
async def test_a_new_node_asks_to_be_added_only_if_it_must(open_site, autojump_clock, caplog, admission, settings):
    async with open_site(admission=admission) as site:
        await site.stop(*IDS)
        await site.start("n4", **settings)
        assert requests_to_add(await all_that_is_said(site, caplog, 3)) == []
        await site.start(*IDS, admission=admission)
        requests = requests_to_add(await all_that_is_said(site, caplog, 8))
        assert bool(requests) == (admission == "manual"), requests
        assert ("n4" in site.nodes["n1"].members) == (admission == "automatic")
