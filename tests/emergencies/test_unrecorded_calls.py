"""A kill leaves its last calls out of the record that checks a replay.  Edited code must not run those calls later."""

import pytest
import trio

import trio_raft
from tests.deploys.members import RECORDING_SECONDS
from tests.emergencies import messages
from tests.emergencies.members import Members
from tests.emergencies.operator import Operator
from tests.emergencies.shops import CODES, EDITED, OLD
from tests.emergencies.story import Story

HARMLESS, BRANCH, WITHOUT_BRANCH = CODES[2], CODES[4], CODES[5]

both_kinds = pytest.mark.parametrize("is_database", [False, True], ids=["class", "database"])


class Shop(Operator):
    """A single node, and the steps that its operator takes."""

    async def order(self, number):
        """Returns the index."""
        shop = self.members.shop(self.members.codes["n1"])
        return (await self.members.nodes["n1"].propose(shop.order(number)))[1]

    async def serve(self, code, **settings):
        """Restart with ``code``.  Returns the totals, or the error."""
        await self.members.close("n1")
        await self.members.start("n1", code, **settings)
        totals = await self.totals()
        return totals[0] if totals else self.members.errors["n1"]

    async def order_in_a_gap(self, number):
        """The order follows a snapshot, and is not recorded.  The entries after it are.  Returns the index."""
        await self.members.nodes["n1"].snapshot()
        index = await self.order(number)
        await self.members.kill("n1")
        assert (await self.serve(OLD))[number] == 100 * number
        await trio.sleep(RECORDING_SECONDS)
        return index

    async def lose_database(self):
        await self.members.close("n1")
        self.members.move_database_away("n1")

    def recover(self, *flags):
        assert self.found_cluster("recover", self.members.directory("n1"), *flags, "--accept-data-loss").has_worked


@pytest.fixture
async def shop(nursery, autojump_clock, tmp_path, is_database):
    story = Story(tmp_path)
    settings = {"is_database": is_database, "snapshots": trio_raft.Snapshots()}
    shop = Shop(Members(nursery, story.new_path("shop"), story, founders=("n1",), **settings), story)
    assert await shop.serve(OLD) == {}
    return shop


@both_kinds
@pytest.mark.parametrize("goes_back", [False, True])
async def test_a_recovered_node_refuses_an_edit_until_the_earlier_code_has_run(shop, goes_back):
    index = await shop.order(1)
    await shop.order(2)
    await shop.members.kill("n1")
    shop.recover(*["--as-of", index] * goes_back)
    totals = {1: 100} if goes_back else {1: 100, 2: 200}
    assert "Start the earlier code once" in await shop.serve(EDITED)
    assert await shop.serve(OLD) == totals
    assert await shop.serve(EDITED) == totals


@both_kinds
async def test_a_recovered_node_takes_an_accepted_edit(shop):
    await shop.order(1)
    await shop.members.kill("n1")
    shop.recover()
    accept_code = messages.ACCEPT_CODE.search(await shop.serve(HARMLESS))[1]
    assert await shop.serve(HARMLESS, accept_code=accept_code) == {1: 100}


@both_kinds
@pytest.mark.parametrize("tries_the_edit", [False, True])
async def test_a_recovery_from_before_a_deploy_needs_the_code_of_that_time(shop, tries_the_edit):
    await shop.order(1)
    index = await shop.order_in_a_gap(2)
    assert await shop.serve(EDITED) == {1: 100, 2: 200}
    await shop.order(3)
    await shop.members.close("n1")
    shop.recover("--as-of", index)
    if tries_the_edit:
        assert messages.EARLIER_CODE.search(await shop.serve(EDITED))
    assert await shop.serve(OLD) == {1: 100, 2: 200}


@both_kinds
async def test_a_recovery_from_before_two_deploys_takes_the_code_of_that_time(shop):
    index = await shop.order(1)
    await shop.order(2)
    for code in BRANCH, WITHOUT_BRANCH:
        assert await shop.serve(code) == {1: 100, 2: 200}
        await trio.sleep(RECORDING_SECONDS)
    await shop.members.close("n1")
    shop.recover("--as-of", index)
    assert await shop.serve(OLD) == {1: 100}


@pytest.mark.parametrize("is_database", [True])
@pytest.mark.parametrize("has_served", [False, True])
async def test_a_rebuild_runs_no_unrecorded_call_with_edited_code(shop, has_served):
    await shop.order(1)
    await shop.order_in_a_gap(2)
    totals = {1: 100, 2: 200}
    if has_served:
        assert await shop.serve(EDITED) == totals
        await shop.order(3)
        totals[3] = 305
    for _ in range(2):
        await shop.lose_database()
        assert messages.REBUILD.search(await shop.serve(EDITED))
        await shop.lose_database()
        await shop.serve(OLD)
        assert await shop.serve(EDITED) == totals


@pytest.mark.parametrize("is_database", [True])
async def test_a_rebuild_runs_an_unrecorded_call_with_its_own_or_accepted_code(shop):
    await shop.order_in_a_gap(1)
    await shop.lose_database()
    assert await shop.serve(OLD) == {1: 100}
    await shop.order_in_a_gap(2)
    await shop.lose_database()
    accept_replay = int(messages.ACCEPT_REPLAY.search(await shop.serve(HARMLESS))[1])
    assert await shop.serve(HARMLESS, accept_replay=accept_replay) == {1: 100, 2: 200}
