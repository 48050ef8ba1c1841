"""A cluster for staged emergencies, which runs the first code."""

from contextlib import nullcontext

import pytest
import trio

import trio_raft
from tests.deploys.members import RECORDING_SECONDS
from tests.emergencies.members import Members
from tests.emergencies.operator import Operator
from tests.emergencies.shops import OLD
from tests.emergencies.story import Story
from tests.support.formats import held_at

three_members = pytest.mark.parametrize("founders", [("n1", "n2", "n3")])
both_kinds = pytest.mark.parametrize("is_database", [False, True], ids=["class", "database"])


class Shop(Operator):
    """A cluster, and the steps that its operator takes."""

    async def order(self, number):
        """Returns the index."""
        shop = self.members.shop(self.members.codes["n1"])
        return (await self.members.nodes["n1"].propose(shop.order(number)))[1]

    async def serve(self, code, **settings):
        """Restart with ``code``.  Returns the totals, or the error."""
        await self.restart(self.members.names, code, **settings)
        totals = await self.totals()
        return totals[0] if totals else self.members.errors["n1"]

    async def restart(self, names, code, **settings):
        await self.members.close(*names)
        for name in names:
            await self.members.start(name, code, **settings)

    def leader(self):
        return next(name for name, node in self.members.nodes.items() if node.role == "leader")

    async def order_in_a_gap(self, number):
        """The order follows a snapshot, and is not recorded.  The entries after it are.  Returns the index."""
        await self.members.nodes["n1"].snapshot()
        index = await self.order(number)
        await self.totals()
        await self.members.kill(*self.members.names)
        assert (await self.serve(OLD))[number] == 100 * number
        await trio.sleep(RECORDING_SECONDS)
        return index

    async def lose_database(self):
        await self.members.close("n1")
        self.members.move_database_away("n1")

    def recover(self, *flags, name="n1"):
        assert self.found_cluster("recover", self.members.directory(name), *flags, "--accept-data-loss").has_worked


@pytest.fixture
def founders():
    return ("n1",)


without_snapshots = pytest.mark.parametrize(
    "snapshots", [trio_raft.Snapshots(threshold_entries=0, threshold_bytes=0, interval=0)], ids=["no snapshots"]
)
"""Otherwise a database takes a snapshot after each edit, and its rebuild spans no deploy."""


@pytest.fixture
def snapshots():
    return trio_raft.Snapshots()


@pytest.fixture
def with_logged_calls(is_database):
    """A database stays in a format that logs calls.  In a later one, no build replays another's."""
    with held_at(6) if is_database else nullcontext():
        yield


@pytest.fixture
async def shop(nursery, tmp_path, is_database, founders, snapshots, with_logged_calls):
    story = Story(tmp_path)
    settings = {"is_database": is_database, "snapshots": snapshots}
    shop = Shop(Members(nursery, story.new_path("shop"), story, founders=founders, **settings), story)
    assert await shop.serve(OLD) == {}
    return shop
