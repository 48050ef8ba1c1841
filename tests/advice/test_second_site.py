"""An operator follows docs/membership.md: all voters are lost, and a learner's directory makes the new cluster."""

import re
import shlex
import shutil
from contextlib import asynccontextmanager

import attrs
import pytest
import trio

import trio_raft
from tests.advice.test_volumes import IDS, LIMITS, Ledger, Shop, joining, listed, open_site
from tests.support.extent import extent
from tests.support.manual import subsection
from trio_raft.__main__ import main
from trio_raft._types import lost_indexes

__all__ = ["open_site"]

NEW_IDS = ("n4", "n5", "n6")
DEFAULT_WINDOW = trio_raft.Limits().pipeline_requests


@pytest.fixture
def two_sites(open_site, monkeypatch):
    monkeypatch.setattr(lost_indexes, "PLACEHOLDERS", 1)  # Writing all of them takes seconds.

    @asynccontextmanager
    async def opened(kind=Ledger, window=DEFAULT_WINDOW):
        """Three voters that have acknowledged five writes, and the learner n4, which is 40 ms away from them."""
        async with open_site(kind, limits=attrs.evolve(LIMITS, pipeline_requests=window)) as site:
            await site.nodes["n1"].snapshot()
            for source, target in links_between_sites():
                site.network.set_delay(source, target, 0.04)
            await site.start("n4", **joining("n4", *IDS, "n4"))
            await site.nodes["n1"].add_member("n4", "n4:1", voter=False)
            await site.require_whole(5, (*IDS, "n4"))
            yield site

    return opened


@pytest.fixture
def recover(capsys):
    async def follow_the_page(site, *, wrong_entries=0):
        """Lose the voters' disks, run the page's commands, and start the new cluster."""
        cut_the_link(site)
        await site.stop(*IDS)
        for name in IDS:
            shutil.rmtree(site.directory / name)
        await site.move_away("n4", ".db*")
        (site.directory / "n4").rename(site.directory / "n4.old")
        text = subsection("membership", "Recover from the learner").replace("\\\n", "")
        text = text.replace("/var/lib/trio-raft", str(site.directory / "n4"))
        look, dry_run, for_real = re.findall(r"trio-raft (recover .*)", text)
        assert main(shlex.split(look)) == 0
        [last] = re.findall(r"reaches .* to entry (\d+)", capsys.readouterr().out)
        for command in dry_run, for_real:
            assert main(shlex.split(command.replace("4711", str(int(last) - wrong_entries)))) == 0
        await site.start(*NEW_IDS, cluster_id="app-2", members=listed(*NEW_IDS))

    return follow_the_page


def links_between_sites():
    return [pair for name in IDS for pair in ((name, "n4"), ("n4", name))]


def cut_the_link(site):
    for source, target in links_between_sites():
        site.network.cut(source, target)


@pytest.mark.parametrize("kind", extent([Ledger], [Ledger, Shop]))
async def test_no_write_that_has_reached_the_learner_is_lost(two_sites, recover, autojump_clock, kind):
    async with two_sites(kind) as site:
        await site.sell("n1", 5)
        await trio.sleep(0.05)  # The learner has the last write, but does not know that it is committed.
        await recover(site)
        await site.require_whole(10, NEW_IDS)


@pytest.mark.gate_cases(1)
@pytest.mark.parametrize(("seconds", "kept"), [(0.05, 9), (0.13, 10)])
async def test_a_burst_needs_a_round_trip_more(two_sites, recover, autojump_clock, seconds, kept):
    """With four requests in flight, the fifth write waits for the learner's first reply."""
    async with two_sites(window=4) as site:
        await site.sell("n1", 5)
        await trio.sleep(seconds)
        await recover(site)
        await site.require_whole(kept, NEW_IDS)


@pytest.mark.soak
async def test_writes_are_lost_if_the_link_fails_first(two_sites, recover, autojump_clock):
    async with two_sites() as site:
        cut_the_link(site)
        await site.sell("n1", 5)
        await trio.sleep(5)
        assert (await site.nodes["n1"].status()).health == "degraded"
        await recover(site)
        await site.require_whole(5, NEW_IDS)


async def test_a_write_through_the_learner_returns_only_once_it_is_safe(two_sites, recover, autojump_clock):
    async with two_sites() as site:
        await site.sell("n4", 5)
        cut_the_link(site)
        with pytest.raises((trio_raft.NoLeader, trio_raft.OutcomeUnknown)):
            await site.nodes["n4"].propose(Ledger.sell())
        await recover(site)
        await site.require_whole(10, NEW_IDS)


@pytest.mark.soak
async def test_an_earlier_index_leaves_out_a_wrong_command(two_sites, recover, autojump_clock):
    async with two_sites() as site:
        await site.sell("n4", 5)
        await recover(site, wrong_entries=1)
        await site.require_whole(9, NEW_IDS)
