"""A ``ZoneInfo`` as an argument gets a remedy that works, and as a result keeps its error's text."""

from dataclasses import dataclass
from zoneinfo import ZoneInfo

import pytest

from trio_raft import Replicated, command
from trio_raft.testing import ClusterSettings

BERLIN = ZoneInfo("Europe/Berlin")
REMEDY = r"Pass its name, zone\.key"


@dataclass
class Account:
    zone: ZoneInfo


class Calendar(Replicated):
    zone: ZoneInfo | None = None

    @command
    def move(self, name):
        self.zone = ZoneInfo(name)

    @command
    def show(self, as_account: bool):
        return Account(BERLIN) if as_account else BERLIN


@pytest.mark.parametrize("kind", [ZoneInfo, ZoneInfo | None, list[ZoneInfo], Account])
def test_an_annotation_of_a_zone_gets_the_remedy(kind):
    class Accounts(Replicated):
        @command
        def move(self, to: kind) -> None:
            pass

    with pytest.raises(TypeError, match=REMEDY):
        Accounts()


async def test_a_zone_without_an_annotation_gets_the_remedy_only_as_an_argument(raft_cluster):
    """Members of different releases compare the text for a result."""
    async with raft_cluster(Calendar, ClusterSettings(size=1)) as cluster:
        node = await cluster.wait_leader()
        with pytest.raises(TypeError, match=REMEDY):
            await node.propose(Calendar.move(BERLIN))
        await node.propose(Calendar.move(BERLIN.key))
        assert await node.read(lambda calendar: calendar.zone) is BERLIN
        for as_account in False, True:
            with pytest.raises(TypeError, match="needs a type annotation that names it"):
                await node.propose(Calendar.show(as_account))
