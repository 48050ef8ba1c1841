"""A member stores, announces and obeys each change of its trust.  ``tests/rules/test_trust.py`` has the rules."""

from contextlib import nullcontext
from itertools import product
from types import SimpleNamespace

import pytest
import trio

from tests.simulation.simulated import Counter
from tests.tasks.doubting import SLOW, Member
from trio_raft._errors import CannotApply, MemberFenced, SnapshotUnavailable
from trio_raft._rules import trust as rules
from trio_raft._rules.trust import ApplyCondition, Finding, Trust
from trio_raft._server.divergence.member_trust import MemberTrust, RefusedReplay, SavedTrust, trust_named
from trio_raft._server.divergence.refusal import WAIT_ELECTION_TIMEOUTS, repair_refusals
from trio_raft._server.machine.host import MachineHost
from trio_raft._types.entry import LogPosition
from trio_raft.events import Fenced, FenceLifted

pytestmark = pytest.mark.real_clock

TRUSTED, CHOSEN, DISPUTED, COPY, WRONG, REPLACED = Trust
REFUSAL = RefusedReplay("entry 7 differs", last=9, can_resume=True)


def check(member, saved, condition=ApplyCondition.ABLE):
    """The disk, the server, a caller and the operator all know of this trust."""
    trust = member.trust
    may = rules.permissions(saved.value, condition)
    assert (trust.value, trust.since, trust.condition) == (saved.value, saved.since, condition)
    assert member.notes.saved._replace(tied_at=0) == saved
    assert bool(trust.news.tied_at) is rules.is_in_tie(saved.value)
    assert member.may == trust.may == may
    with nullcontext() if may.serve else pytest.raises(MemberFenced):
        trust.require_serving()
    fences = [event for event in member.events[-1:] if isinstance(event, Fenced)]
    assert fences == ([] if may.serve else [trust.fence()])


async def test_a_comparison_counts_only_if_it_is_newer_than_the_doubt():
    for before, found, index in product(Trust, Finding, (4, 5, 6)):
        member = Member(before, since=5, kept=1)
        after = rules.after_comparison(before, found) if index > 5 else before
        assert await member.trust.conclude(found, index) is (after is not before)
        check(member, SavedTrust(after, 5 if after is before else index, 1))


@pytest.mark.parametrize(("found", "after"), [(Finding.MINORITY, WRONG), (Finding.TIE, DISPUTED)])
async def test_a_digest_from_before_a_taken_snapshot_does_not_count(found, after):
    """It is of a state that is gone, and would put the leader's state in doubt."""
    member = Member()
    await member.trust.before_taking(TRUSTED, 20, has_state=True)
    for index in 19, 20:
        assert not await member.trust.conclude(found, index)
        check(member, SavedTrust())
    assert await member.trust.conclude(found, 21)
    check(member, SavedTrust(after, 21))


async def test_a_digest_from_before_a_second_snapshot_does_not_clear_a_copy():
    member = Member(COPY, since=5)
    await member.trust.before_taking(DISPUTED, 20, has_state=True)
    assert not await member.trust.conclude(Finding.MAJORITY, 19)
    check(member, SavedTrust(COPY, 5))


async def test_taking_a_snapshot_keeps_a_state_that_may_be_the_right_one():
    for own, giver, has_state, can_keep in product(Trust, (TRUSTED, CHOSEN, DISPUTED), (True, False), (True, False)):
        member = Member(own, since=5, kept=1)
        member.can_keep = can_keep
        if own is WRONG and has_state and not can_keep:
            with pytest.raises(SnapshotUnavailable):
                await member.trust.before_taking(giver, 20, has_state=True)
            check(member, SavedTrust(WRONG, 5, 1))
            continue
        await member.trust.before_taking(giver, 20, has_state=has_state)
        files = ["fenced-state-2"] if has_state and can_keep and rules.must_keep(own, giver) else []
        after = rules.after_taking(own, giver)
        is_same_doubt = after is REPLACED or (after is own and not files)
        assert member.steps == files
        check(member, SavedTrust(after, 5 if is_same_doubt else 20, 1 + len(files)))


async def test_a_machine_without_a_guard_stays_trusted():
    trust = MemberTrust(Member())
    await trust.before_taking(DISPUTED, 20, has_state=True)
    assert trust.value is TRUSTED


async def test_a_fence_holds_at_once_and_is_announced_when_the_disk_has_it(autojump_clock, nursery):
    member = Member()
    member.notes.is_full = True
    nursery.start_soon(member.trust.conclude, Finding.MINORITY, 5)
    await trio.sleep(3)
    assert (member.may.serve, member.events) == (False, [])
    member.notes.is_full = False
    await trio.sleep(2)
    check(member, SavedTrust(WRONG, 5))
    await member.trust.conclude(Finding.MAJORITY, 6)
    assert member.events[1:] == [FenceLifted(by_operator=False)]


async def test_unfence_chooses_a_state_in_doubt():
    for before in Trust:
        member = Member(before, since=5, kept=1)
        assert await member.trust.choose() is (before not in (TRUSTED, CHOSEN))
        check(member, SavedTrust(TRUSTED if before is TRUSTED else CHOSEN, 5, 1))
        assert member.events[1:] == ([FenceLifted(by_operator=True)] if before in (WRONG, REPLACED) else [])
        assert member.steps == []


@pytest.mark.parametrize("before", [TRUSTED, CHOSEN, WRONG])
async def test_unfence_accepts_a_refused_replay(before):
    async def forget():
        member.steps.append("forget")

    for refusal, steps in (REFUSAL, ["accept"]), (REFUSAL._replace(forget=forget), ["forget", "accept"]):
        member = Member(before, since=5)
        member.trust.refuse(refusal)
        assert await member.trust.choose()
        check(member, SavedTrust(CHOSEN, 5))
        assert (member.steps, member.trust.refusal) == (steps, None)


async def test_unfence_is_refused_if_only_a_new_start_can_go_on():
    member = Member()
    member.trust.refuse(REFUSAL._replace(can_resume=False))
    with pytest.raises(ValueError, match=r"entry 7 differs.*accept_replay=9"):
        await member.trust.choose()
    check(member, SavedTrust(), ApplyCondition.WAITING)


async def test_nothing_ends_a_halt():
    member = Member()
    member.trust.halt(CannotApply("no such module", "Install it"))
    member.trust.stop_waiting()
    member.trust.note_restored(20)
    with pytest.raises(ValueError, match=r"no such module.*Install it"):
        await member.trust.choose()
    check(member, SavedTrust(), ApplyCondition.HALTED)


def test_only_a_snapshot_of_the_whole_replay_ends_a_refusal():
    for value, index in product(Trust, (9, 10)):
        member = Member(value, since=5)
        member.trust.refuse(REFUSAL)
        check(member, SavedTrust(value, 5), ApplyCondition.WAITING)
        member.trust.stop_waiting()
        member.trust.note_restored(8)
        check(member, SavedTrust(value, 5), ApplyCondition.REFUSED)
        assert ("differed from" in member.trust.fence().reason) is (value in (WRONG, REPLACED))
        member.trust.note_restored(index)
        check(member, SavedTrust(value, 5))
        assert member.trust.refusal is None
        assert FenceLifted(by_operator=True) not in member.events


def test_a_fence_names_the_file_with_the_members_last_own_state():
    assert Member(REPLACED, 5, kept=1).trust.fence().reason.endswith(" fenced-state.notes")
    assert Member(REPLACED, 5, kept=2).trust.fence().reason.endswith(" fenced-state-2.notes")
    assert Member(REPLACED, 5).trust.fence().reason.endswith("at log index 5")
    assert Member(WRONG, 5, kept=1).trust.fence().reason.endswith("at log index 5")


def test_stored_trust():
    """Release 0.7.0 writes only the second note, and goes by it."""
    assert SavedTrust.of([]) == SavedTrust(TRUSTED, 0, 0)
    for value, old_note, old_trust in [
        (TRUSTED, (0, False, False), SavedTrust()),
        (CHOSEN, (0, True, False), SavedTrust(CHOSEN)),
        (DISPUTED, (0, False, False), SavedTrust()),
        (COPY, (0, False, False), SavedTrust()),
        (WRONG, (5, False, False), SavedTrust(WRONG, 5)),
        (REPLACED, (5, False, True), SavedTrust(REPLACED, 5)),
    ]:
        assert SavedTrust(value, 5, 2).notes() == [(0, value.value, (5, 2)), old_note]
        assert SavedTrust.of([old_note]) == old_trust


def restarted(member):
    trust = MemberTrust(member)
    trust.begin(member.notes.saved, member.notes, member)
    return trust


@pytest.mark.parametrize("value", [TRUSTED, WRONG, REPLACED])
@pytest.mark.parametrize("fenced_leader", [WRONG, REPLACED])
async def test_news_of_a_tie_outlasts_a_fenced_leader_and_a_restart_and_is_passed_on(value, fenced_leader):
    """Only a leader that may answer shows that the tie is over (V6)."""
    member = Member(value, since=5)
    member.trust.note_leader(DISPUTED, 20)
    member.trust.note_leader(fenced_leader)
    await member.trust.save()
    for trust in member.trust, restarted(member):
        assert (trust.may.answer, trust.news.tied_at, trust.told) == (False, 20, "disputed")
        trust.note_leader(TRUSTED)
        assert (trust.may.answer, trust.news.tied_at) == (value is TRUSTED, 0)


@pytest.mark.parametrize(
    ("votes", "answers"),
    [
        ([(0, 0)], True),
        ([(20, 0), (0, 19)], False),
        ([(20, 0), (0, 20)], True),
        ([(20, 0), (0, 25), (30, 0)], False),
        ([(rules.UNDATED, 0), (0, 25)], False),
    ],
)
def test_a_new_leader_stops_for_a_tie_unless_a_voter_has_seen_its_end(votes, answers):
    trust = Member().trust
    trust.note_elected([rules.TieNews(*each) for each in votes])
    assert (trust.may.answer, trust.told) == (answers, "" if answers else "disputed")


async def test_a_member_that_has_only_heard_of_a_tie_remembers_its_end_through_a_restart():
    member = Member()
    member.trust.note_leader(DISPUTED, 20)
    member.trust.note_leader(TRUSTED)
    await member.trust.conclude(Finding.MAJORITY, 25)
    assert restarted(member).news == (0, 25)


async def test_a_sleeper_that_takes_a_snapshot_makes_its_old_tie_no_newer():
    member = Member()
    await member.trust.conclude(Finding.TIE, 20)
    await member.trust.before_taking(TRUSTED, 500, has_state=True)
    assert (member.trust.value, restarted(member).news.tied_at) == (COPY, 20)


def test_a_tie_in_the_notes_of_0_19_0_has_no_index():
    assert SavedTrust.of([(1, "trusted", (0, 0)), (0, False, False)]).tied_at == rules.UNDATED


def test_trust_in_messages():
    assert [trust_named(Member(value).trust.told) for value in Trust] == list(Trust)
    assert Member().trust.told == ""
    assert trust_named("of a later release") is DISPUTED


# ------------------------------------------------------------------------------------ asking for the leader's state


@pytest.fixture
async def member(nursery):
    """It repairs its refusals."""
    member = Member()
    member.snapshots = SimpleNamespace(supported=True, newest=None, restore_index=0, asked_for=0, promised_at=0.0)
    member.applicable_index = 0
    member.apply_lot = trio.lowlevel.ParkingLot()
    member.note_refusal = MachineHost(Counter()).note_refusal
    nursery.start_soon(repair_refusals, member)
    await trio.sleep(100)
    return member


def snapshot_at(index):
    return SimpleNamespace(position=LogPosition(index, 1))


async def test_calls_wait_only_while_a_snapshot_is_promised(autojump_clock, member):
    member.config = SLOW
    member.snapshots.newest = snapshot_at(8)
    member.trust.refuse(REFUSAL)
    await trio.sleep(2 * WAIT_ELECTION_TIMEOUTS - 0.1)
    member.snapshots.promised_at = trio.current_time()
    await trio.sleep(2 * WAIT_ELECTION_TIMEOUTS - 0.1)
    assert (member.trust.condition, member.snapshots.asked_for) == (ApplyCondition.WAITING, 9)
    await trio.sleep(0.4)
    assert (member.trust.condition, member.snapshots.asked_for) == (ApplyCondition.REFUSED, 9)


@pytest.mark.parametrize(("has_snapshots", "leader"), [(False, TRUSTED), (True, DISPUTED)])
async def test_calls_fail_at_once_if_no_state_may_come(autojump_clock, member, has_snapshots, leader):
    member.snapshots.supported = has_snapshots
    member.trust.of_leader = leader
    member.trust.refuse(REFUSAL)
    await trio.sleep(0.01)
    assert (member.trust.condition, member.snapshots.asked_for) == (ApplyCondition.REFUSED, 0)


@pytest.mark.parametrize(("index", "applicable"), [(9, 9), (10, 12)])
async def test_a_snapshot_of_the_whole_replay_is_restored_once_it_is_applicable(
    autojump_clock, member, index, applicable
):
    member.snapshots.newest = snapshot_at(index)
    member.applicable_index = index - 1
    member.trust.refuse(REFUSAL)
    await trio.sleep(WAIT_ELECTION_TIMEOUTS + 1)
    assert (member.trust.condition, member.snapshots.restore_index) == (ApplyCondition.WAITING, 0)
    member.applicable_index = applicable
    with trio.fail_after(1):
        await member.apply_lot.park()
    assert member.snapshots.restore_index == index
    member.trust.note_restored(index)
    await trio.sleep(1)
    assert member.snapshots.asked_for == 0


async def test_a_repair_is_no_refused_replay():
    member = Member()
    await member.trust.give_up(("n2",), last=20)
    assert (member.trust.has_refused, member.trust.needed_index) == (False, 20)
    member.trust.note_restored(19)
    check(member, SavedTrust(WRONG, 19), ApplyCondition.REFUSED)
    member.trust.note_restored(20)
    check(member, SavedTrust(WRONG, 19))


async def test_a_replay_that_is_refused_during_a_repair_does_not_end_that():
    member = Member()
    await member.trust.give_up(("n2",), last=20)
    member.trust.refuse(REFUSAL)
    member.trust.note_restored(REFUSAL.last)
    check(member, SavedTrust(WRONG, 19), ApplyCondition.REFUSED)
    assert member.trust.has_refused
    assert "a repair gives it the state of n2" in member.trust.fence().reason
