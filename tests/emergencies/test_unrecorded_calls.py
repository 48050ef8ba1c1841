"""A kill leaves its last calls out of the record that checks a replay.  Edited code must not run those calls later."""

import attrs
import pytest
import trio

from tests.deploys.members import RECORDING_SECONDS
from tests.emergencies import messages
from tests.emergencies.conftest import both_kinds, three_members, without_snapshots
from tests.emergencies.shops import CODES, EDITED, OLD

pytestmark = pytest.mark.real_clock

HARMLESS, BRANCH, WITHOUT_BRANCH = CODES[2], CODES[4], CODES[5]


@pytest.mark.soak
@pytest.mark.gate_cases(1)
@both_kinds
@pytest.mark.parametrize("goes_back", [False, True])
async def test_a_recovered_node_refuses_an_edit_until_the_earlier_code_has_run(shop, autojump_clock, goes_back):
    index = await shop.order(1)
    await shop.order(2)
    await shop.members.kill("n1")
    shop.recover(*["--as-of", index] * goes_back)
    totals = {1: 100} if goes_back else {1: 100, 2: 200}
    assert "Start the earlier code once" in await shop.serve(EDITED)
    assert await shop.serve(OLD) == totals
    assert await shop.serve(EDITED) == totals


@pytest.mark.soak
@pytest.mark.gate_cases(1)
@both_kinds
async def test_a_recovered_node_takes_an_accepted_edit(shop, autojump_clock):
    await shop.order(1)
    await shop.members.kill("n1")
    shop.recover()
    accept_code = messages.ACCEPT_CODE.search(await shop.serve(HARMLESS))[1]
    assert await shop.serve(HARMLESS, accept_code=accept_code) == {1: 100}


@pytest.mark.soak
@pytest.mark.gate_cases(1)
@both_kinds
@pytest.mark.parametrize("tries_the_edit", [False, True])
async def test_a_recovery_from_before_a_deploy_needs_the_code_of_that_time(shop, autojump_clock, tries_the_edit):
    await shop.order(1)
    index = await shop.order_in_a_gap(2)
    assert await shop.serve(EDITED) == {1: 100, 2: 200}
    await shop.order(3)
    await shop.members.close("n1")
    shop.recover("--as-of", index)
    if tries_the_edit:
        assert messages.EARLIER_CODE.search(await shop.serve(EDITED))
    assert await shop.serve(OLD) == {1: 100, 2: 200}


@pytest.mark.soak
@pytest.mark.gate_cases(1)
@both_kinds
async def test_a_recovery_from_before_two_deploys_takes_the_code_of_that_time(shop, autojump_clock):
    index = await shop.order(1)
    await shop.order(2)
    for code in BRANCH, WITHOUT_BRANCH:
        assert await shop.serve(code) == {1: 100, 2: 200}
        await trio.sleep(RECORDING_SECONDS)
    await shop.members.close("n1")
    shop.recover("--as-of", index)
    assert await shop.serve(OLD) == {1: 100}


@pytest.mark.gate_cases(1)
@pytest.mark.parametrize("is_database", [True])
@pytest.mark.parametrize("has_served", [False, True])
@without_snapshots
async def test_a_rebuild_runs_no_unrecorded_call_with_edited_code(shop, autojump_clock, has_served):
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
async def test_a_rebuild_runs_an_unrecorded_call_with_its_own_or_accepted_code(shop, autojump_clock):
    await shop.order_in_a_gap(1)
    await shop.lose_database()
    assert await shop.serve(OLD) == {1: 100}
    await shop.order_in_a_gap(2)
    await shop.lose_database()
    accept_replay = int(messages.ACCEPT_REPLAY.search(await shop.serve(HARMLESS))[1])
    assert await shop.serve(HARMLESS, accept_replay=accept_replay) == {1: 100, 2: 200}


@pytest.mark.parametrize("is_database", [True])
async def test_a_rebuild_takes_the_oldest_code_after_a_rollback(shop, autojump_clock):
    await shop.order_in_a_gap(1)
    await shop.serve(EDITED)
    await shop.members.nodes["n1"].propose(shop.members.shop(EDITED).pad(b""))
    await shop.serve(attrs.evolve(EDITED, name="other_pad", pad="len(padding)"))
    await shop.serve(EDITED)
    await shop.lose_database()
    assert await shop.serve(OLD) == {1: 100}


@pytest.mark.soak
@three_members
@pytest.mark.parametrize("is_database", [True])
async def test_a_leader_that_never_ran_the_earlier_code_does_not_rule_it_out(shop, autojump_clock):
    await shop.order_in_a_gap(1)
    await shop.serve(EDITED)
    members = shop.members
    emptied, survivor = (name for name in members.names if name != shop.leader())
    await members.close(emptied)
    members.move_directory_away(emptied)
    members.move_database_away(emptied)
    await members.start(emptied, EDITED)
    await trio.sleep(60)
    await members.nodes[shop.leader()].transfer_leadership(emptied)
    await trio.sleep(10)
    await members.close(*members.names)
    shop.recover(name=survivor)
    assert await shop.serve(OLD) == {1: 100}


@pytest.mark.soak
@three_members
@pytest.mark.parametrize("is_database", [False])
async def test_entries_that_replaced_an_uncommitted_tail_belong_to_the_new_code(shop, autojump_clock):
    members = shop.members
    await shop.order(1)
    await trio.sleep(RECORDING_SECONDS)
    leader = shop.leader()
    others = [name for name in members.names if name != leader]
    await members.kill(*others)
    with trio.move_on_after(1):
        async with trio.open_nursery() as nursery:
            for _ in range(30):
                nursery.start_soon(members.nodes[leader].propose, members.shop(OLD).pad(b""))
    await members.kill(leader)
    await shop.restart(others, OLD)
    await trio.sleep(20)
    await members.nodes[shop.leader()].snapshot()
    await shop.restart(members.names, EDITED)
    await shop.totals()
    index = await shop.order(2)
    await shop.order(3)
    await trio.sleep(RECORDING_SECONDS)
    await members.close(*members.names)
    shop.recover("--as-of", index, name=leader)
    assert await shop.serve(EDITED) == {1: 100, 2: 205}


@pytest.mark.soak
@pytest.mark.gate_cases(1)
@pytest.mark.parametrize(("is_database", "way_back"), [(True, OLD), (False, BRANCH)], ids=str)
async def test_a_branch_leads_back_only_to_the_code_that_it_keeps(shop, autojump_clock, way_back):
    """The recovery undoes the version switch, so a code of the earlier version may start, and looks like a rollback."""
    index = await shop.order_in_a_gap(1)
    await shop.order(2)
    await shop.serve(BRANCH)
    await shop.members.close("n1")
    shop.recover("--as-of", index)
    for _ in range(2):
        assert "the earlier code" in await shop.serve(EDITED)
        shop.members.move_database_away("n1")
    assert await shop.serve(way_back) == {1: 100}
