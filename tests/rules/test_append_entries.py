"""AppendEntries: the leader's request, the follower's answer, the leader's handling of the reply, the commit index."""

from collections.abc import Callable

import attrs
import pytest
from hypothesis import given
from hypothesis import strategies as st

from tests.rules.building import (
    N1,
    N2,
    N3,
    N4,
    PLENTY,
    append,
    candidate,
    compacted,
    entries,
    entry,
    follower,
    leader,
    log_of,
    progress,
    terms_of,
)
from trio_raft._errors import Contradiction
from trio_raft._rules import append_entries, commit
from trio_raft._rules.append_entries import BadReply, BadRequest, ReadFromStore, ReplyOutcome
from trio_raft._rules.log import NotInLog
from trio_raft._rules.progress import Mode, Progress
from trio_raft._rules.state import RaftState, Role
from trio_raft._types.configuration import Configuration
from trio_raft._types.entry import Entry, LogIndex, Term
from trio_raft._types.messages import AppendEntries, AppendEntriesReply, Rejection, ServerId


def make(
    state: RaftState,
    to: Progress,
    *,
    term: int = 5,
    max_entries: int = 100,
    read: list[Entry] | None = None,
    max_bytes: int = PLENTY,
) -> AppendEntries | ReadFromStore:
    return append_entries.make(state, to, term=Term(term), max_entries=max_entries, max_bytes=max_bytes, entries=read)


# ---------------------------------------------------------------------------------------------- make


@pytest.mark.parametrize(
    ("next_index", "max_entries", "max_bytes", "previous", "sent"),
    [
        (1, 100, PLENTY, (0, 0), [1, 1, 4, 5]),
        (3, 100, PLENTY, (2, 1), [4, 5]),
        (3, 1, PLENTY, (2, 1), [4]),
        (2, 100, 64, (1, 1), [1, 4]),
        (2, 100, 1, (1, 1), [1]),
        (5, 100, PLENTY, (4, 5), []),
    ],
)
def test_make_starts_at_next_index(
    next_index: int, max_entries: int, max_bytes: int, previous: tuple[int, int], sent: list[int]
) -> None:
    """A request starts at next_index and has as many entries as the limits allow (R9)."""
    state = leader(log_of(1, 1, 4, 5), term=5)
    state.raise_commit(LogIndex(2))
    made = make(state, progress(next_index), max_entries=max_entries, max_bytes=max_bytes)
    assert made == append(5, previous, entries(next_index, sent), commit=2, by=N1)


@pytest.mark.parametrize("make_state", [follower, candidate, leader])
def test_make_only_for_the_current_leadership(make_state: Callable[..., RaftState]) -> None:
    """A server makes requests only for the term that it leads now (R1)."""
    state = make_state(log_of(1), term=6)
    with pytest.raises(AssertionError, match="as leader of term 5"):
        make(state, progress(1), term=5)
    if state.role is Role.LEADER:
        state.enter(Term(6), Role.FOLLOWER)
    with pytest.raises(AssertionError, match="as leader of term 6"):
        make(state, progress(1), term=6)


def test_make_after_compaction_needs_a_snapshot() -> None:
    """If the previous entry was compacted, no request is made, since its term is unknown (R9)."""
    state = leader(compacted(log_of(1, 1, 4, 5), up_to=3), term=5)
    with pytest.raises(NotInLog):
        make(state, progress(3))
    assert make(state, progress(4)) == append(5, (3, 4), [entry(4, 5)], commit=3, by=N1)


def released() -> RaftState:
    """A leader with six entries, of which only the last two are in memory."""
    state = leader(log_of(1, 1, 4, 5, 5, 5, memory_bytes=64), term=5)
    state.log.release(LogIndex(6))
    assert state.log.memory_first == 5
    return state


@pytest.mark.parametrize(
    ("next_index", "max_entries", "first", "last"),
    [(1, 100, 1, 4), (4, 100, 4, 4), (1, 2, 1, 2), (3, 2, 3, 4)],
)
def test_make_entries_not_in_memory_are_read_first(next_index: int, max_entries: int, first: int, last: int) -> None:
    """Entries that are not in memory must be read from the store first, at most as many as one request may have."""
    made = make(released(), progress(next_index), max_entries=max_entries)
    assert made == ReadFromStore(LogIndex(first), LogIndex(last))


def test_make_entries_from_the_store_are_sent() -> None:
    """Entries that were read from the store are sent, at most max_entries of them."""
    read = entries(2, [1, 4, 5])
    assert make(released(), progress(2), read=read) == append(5, (1, 1), read, by=N1)
    assert make(released(), progress(2), read=read, max_entries=2) == append(5, (1, 1), read[:2], by=N1)


def test_make_ignores_entries_read_for_an_old_next_index() -> None:
    """If next_index changed while the store was read, the entries that were read are ignored."""
    read = entries(2, [1, 4, 5])
    assert make(released(), progress(1), read=read) == ReadFromStore(LogIndex(1), LogIndex(4))
    assert make(released(), progress(5), read=read) == append(5, (4, 5), entries(5, [5, 5]), by=N1)
    assert make(released(), progress(7), read=[]) == append(5, (6, 5), [], by=N1)


@pytest.mark.parametrize("read", [entries(2, [1, 3]), [entry(2, 1), entry(4, 5)], entries(2, [2])])
def test_make_refuses_entries_that_differ_from_the_log(read: list[Entry]) -> None:
    """Entries from the store that differ from the log are never sent (R9)."""
    with pytest.raises(AssertionError, match="the store returned"):
        make(released(), progress(2), read=read)


@pytest.mark.parametrize(
    "read",
    [[entry(2, 1), entry(4, 1)], entries(2, [1, 2]), entries(2, [2, 2]), [entry(2, 1), entry(3, 2), entry(4, 1)]],
    ids=["gap", "higher term at the end", "higher term", "higher term between"],
)
def test_make_refuses_other_entries_within_one_term(read: list[Entry]) -> None:
    """Entries from the store that differ from the log are also found where the log has a single term (R9)."""
    log = log_of(1, 1, 1, 1, 5, memory_bytes=0)
    log.release(LogIndex(5))
    with pytest.raises(AssertionError, match="the store returned"):
        make(leader(log, term=5), progress(2), read=read)


# ---------------------------------------------------------------------------------------------- answer


@pytest.mark.parametrize(
    ("held", "previous", "new", "after", "truncated", "brought"),
    [
        ([], (0, 0), [], [], None, []),
        ([], (0, 0), [1, 1], [1, 1], None, [1, 1]),
        ([1, 1], (2, 1), [], [1, 1], None, []),
        ([1, 1], (2, 1), [3, 5], [1, 1, 3, 5], None, [3, 5]),
        # equal entries are skipped, and a shorter request deletes nothing
        ([1, 1, 3, 5], (2, 1), [3, 5], [1, 1, 3, 5], None, []),
        ([1, 1, 3, 5], (1, 1), [1], [1, 1, 3, 5], None, []),
        ([1, 1, 3, 5], (0, 0), [], [1, 1, 3, 5], None, []),
        ([1, 1, 3], (1, 1), [1, 3, 5], [1, 1, 3, 5], None, [5]),
        # a conflict of terms deletes the entry and all that follow it
        ([1, 1, 2, 2, 2], (2, 1), [3], [1, 1, 3], 3, [3]),
        ([1, 1, 2, 2, 2], (1, 1), [1, 2, 4, 5], [1, 1, 2, 4, 5], 4, [4, 5]),
        ([2, 2], (0, 0), [3, 3, 3], [3, 3, 3], 1, [3, 3, 3]),
    ],
)
def test_answer_makes_the_log_match(
    held: list[int],
    previous: tuple[int, int],
    new: list[int],
    after: list[int],
    truncated: int | None,
    brought: list[int],
) -> None:
    """Equal entries are skipped, conflicting ones are deleted with all that follow, and new ones are appended (R4)."""
    state = follower(log_of(*held), term=5)
    request = append(5, previous, entries(previous[0] + 1, new))
    answered = append_entries.answer(state, request)
    assert terms_of(state.log) == after
    assert answered.truncated_from == truncated
    assert [each.term for each in answered.new_entries] == brought
    assert answered.reply == AppendEntriesReply(
        term=Term(5), success=True, match_index=LogIndex(previous[0] + len(new))
    )


@pytest.mark.parametrize(
    ("held", "previous", "hint"),
    [
        ([], (1, 1), (1, 0)),
        ([1, 1], (5, 3), (3, 0)),
        ([1, 2, 2, 2], (4, 3), (2, 2)),
        ([1, 2, 2, 2], (3, 3), (2, 2)),
        ([3, 3], (2, 1), (1, 3)),
        # entries of later terms than the leader's are skipped, also at the end of a log that is too short
        ([1, 1, 3, 4, 5], (5, 2), (3, 5)),
        ([1, 1, 3, 4, 5], (9, 2), (3, 0)),
    ],
)
def test_answer_mismatch_returns_the_conflicting_term(
    held: list[int], previous: tuple[int, int], hint: tuple[int, int]
) -> None:
    """A rejection has the conflicting term and its first index, or the end of a log that is too short (R8)."""
    state = follower(log_of(*held), term=5)
    answered = append_entries.answer(state, append(5, previous, entries(previous[0] + 1, [5]), commit=1))
    assert answered == append_entries.Answer(
        AppendEntriesReply(
            term=Term(5),
            success=False,
            rejection=Rejection.LOG_MISMATCH,
            conflict_index=LogIndex(hint[0]),
            conflict_term=Term(hint[1]),
        ),
        [],
        None,
    )
    assert (terms_of(state.log), state.commit_index) == (held, 0)


@pytest.mark.parametrize(
    ("previous", "new", "commit", "expected"),
    [
        ((2, 1), [], 9, 2),
        ((2, 1), [3], 9, 3),
        ((2, 1), [3, 3], 3, 3),
        ((0, 0), [], 9, 1),
        ((1, 1), [], 9, 1),
        ((1, 1), [1], 0, 1),
    ],
)
def test_answer_commits_only_what_the_request_verified(
    previous: tuple[int, int], new: list[int], commit: int, expected: int
) -> None:
    """The commit index follows leader_commit, but never passes the last entry that this request verified (R3)."""
    state = follower(log_of(1, 1, 2, 2, 2), term=5)
    state.raise_commit(LogIndex(1))
    append_entries.answer(state, append(5, previous, entries(previous[0] + 1, new), commit=commit))
    assert state.commit_index == expected


@pytest.mark.parametrize(
    "request_",
    [
        append(5, (2, 1), [entry(3, 4)]),
        append(5, (1, 1), [entry(2, 4), entry(3, 4)]),
        append(5, (2, 4)),
        append(5, (1, 3)),
    ],
)
def test_answer_refuses_a_conflict_with_a_committed_entry(request_: AppendEntries) -> None:
    """A request that contradicts a committed entry raises and changes nothing (R4)."""
    state = follower(log_of(1, 1, 2, 2), term=5)
    state.raise_commit(LogIndex(3))
    with pytest.raises(Contradiction, match=r"but one of term \d is committed"):
        append_entries.answer(state, request_)
    assert (terms_of(state.log), state.commit_index) == ([1, 1, 2, 2], 3)


def test_answer_refuses_two_entries_with_one_index_and_term() -> None:
    """Two entries with the same index and term but different data raise (R4)."""
    state = follower(log_of(1, 1), term=5)
    with pytest.raises(Contradiction, match="another entry 2 of term 1"):
        append_entries.answer(state, append(5, (1, 1), [entry(2, 1, data=b"other")]))


def test_answer_skips_equal_entries_not_in_memory() -> None:
    """Entries that are no longer in memory are compared by index and term (R4)."""
    state = follower(log_of(1, 1, 1, memory_bytes=0), term=5)
    state.log.release(LogIndex(3))
    answered = append_entries.answer(state, append(5, (0, 0), entries(1, [1, 1, 1, 5])))
    assert answered.new_entries == [entry(4, 5)]


@pytest.mark.parametrize(
    ("previous", "new"), [((1, 1), [1, 2, 2]), ((1, 1), [1]), ((1, 9), []), ((0, 0), []), ((3, 2), [2])]
)
def test_answer_compacted_previous_entry_matches(previous: tuple[int, int], new: list[int]) -> None:
    """Compacted entries are committed, so a previous entry among them always matches (R4)."""
    state = follower(compacted(log_of(1, 1, 2, 2, 2), up_to=3), term=9)
    state.commit_index = LogIndex(3)
    answered = append_entries.answer(state, append(9, previous, entries(previous[0] + 1, new)))
    assert answered.reply.success
    assert answered.new_entries == []
    assert terms_of(state.log) == [2, 2]


@pytest.mark.parametrize(
    ("previous", "new", "after", "brought"),
    [
        ((1, 1), [1, 2, 2, 2, 9], [2, 2, 9], [9]),
        ((0, 0), [1, 1, 2, 3], [3], [3]),
        ((1, 1), [1, 2, 2, 9, 9], [2, 9, 9], [9, 9]),
        ((3, 2), [2, 4], [2, 4], [4]),
        ((5, 2), [3], [2, 2, 3], [3]),
    ],
)
def test_answer_entries_across_the_base(
    previous: tuple[int, int], new: list[int], after: list[int], brought: list[int]
) -> None:
    """A request that begins among compacted entries changes only the log above them (R4)."""
    state = follower(compacted(log_of(1, 1, 2, 2, 2), up_to=3), term=9)
    request = append(9, previous, entries(previous[0] + 1, new), commit=99)
    answered = append_entries.answer(state, request)
    verified = previous[0] + len(new)
    assert (answered.reply.success, answered.reply.match_index) == (True, verified)
    assert ([each.term for each in answered.new_entries], terms_of(state.log)) == (brought, after)
    assert state.commit_index == verified


@pytest.mark.parametrize(("previous", "new"), [((3, 1), []), ((3, 5), [5]), ((2, 1), [5]), ((0, 0), [1, 1, 3])])
def test_answer_refuses_a_conflict_with_the_base(previous: tuple[int, int], new: list[int]) -> None:
    """A request that conflicts with the last compacted entry raises and changes nothing (R4)."""
    state = follower(compacted(log_of(1, 1, 2, 2), up_to=3), term=9)
    with pytest.raises(Contradiction, match="but one of term 2 is committed"):
        append_entries.answer(state, append(9, previous, entries(previous[0] + 1, new)))
    assert (terms_of(state.log), state.commit_index) == ([2], 3)


@pytest.mark.parametrize(
    ("up_to", "previous", "hint"), [(3, (9, 5), (6, 0)), (5, (9, 5), (6, 0)), (3, (5, 5), (4, 2)), (3, (4, 5), (4, 2))]
)
def test_answer_conflict_index_stays_above_the_base(
    up_to: int, previous: tuple[int, int], hint: tuple[int, int]
) -> None:
    """The conflict index of a rejection is never below the follower's first log entry (R8)."""
    state = follower(compacted(log_of(1, 1, 2, 2, 2), up_to=up_to), term=9)
    reply = append_entries.answer(state, append(9, previous)).reply
    assert (reply.success, reply.conflict_index, reply.conflict_term) == (False, *hint)


@pytest.mark.parametrize(
    "request_",
    [
        append(5, (0, 1)),
        append(5, (2, 0)),
        append(5, (-1, 0)),
        append(5, (2, 1), commit=-1),
    ],
)
def test_answer_refuses_invalid_requests(request_: AppendEntries) -> None:
    """Impossible positions raise BadRequest; the codec refuses entries that do not continue them (R9)."""
    state = follower(log_of(1, 1), term=5)
    with pytest.raises(BadRequest):
        append_entries.answer(state, request_)
    assert terms_of(state.log) == [1, 1]


def test_answer_refuses_an_entry_of_term_zero() -> None:
    """An entry of term 0 is refused: it would match index 0, and the next start could not read it back (R9, W1)."""
    state = follower(log_of(), term=3)
    with pytest.raises(BadRequest, match="has term 0"):
        append_entries.answer(state, append(3, (0, 0), [entry(1, 0, data=b"x")]))
    assert state.log.last_index == 0


@pytest.mark.parametrize("term", [4, 6])
def test_answer_only_in_the_current_term(term: int) -> None:
    """A request of another term than current_term raises: the caller must adopt or reject that term first."""
    with pytest.raises(AssertionError, match="must not answer"):
        append_entries.answer(follower(log_of(1), term=5), append(term, (0, 0)))


@pytest.mark.parametrize("make_state", [candidate, leader])
def test_answer_only_as_follower(make_state: Callable[..., RaftState]) -> None:
    """A candidate or leader must become a follower before it answers."""
    with pytest.raises(AssertionError, match="must not answer"):
        append_entries.answer(make_state(log_of(1), term=5), append(5, (0, 0)))


def test_reject_stale_term_returns_the_newer_term() -> None:
    """The rejection of a stale request carries the newer term and nothing else (E4)."""
    assert append_entries.reject_stale_term(follower(log_of(1), term=5)) == AppendEntriesReply(
        term=Term(5), success=False, rejection=Rejection.STALE_TERM
    )


# ---------------------------------------------------------------------------------------------- handle the reply


def success(match_index: int, *, term: int = 5) -> AppendEntriesReply:
    return AppendEntriesReply(term=Term(term), success=True, match_index=LogIndex(match_index))


def mismatch(conflict_index: int, conflict_term: int, *, term: int = 5) -> AppendEntriesReply:
    return AppendEntriesReply(
        term=Term(term),
        success=False,
        rejection=Rejection.LOG_MISMATCH,
        conflict_index=LogIndex(conflict_index),
        conflict_term=Term(conflict_term),
    )


def handle(state: RaftState, to: Progress, previous: int, last: int, reply: AppendEntriesReply) -> ReplyOutcome:
    return append_entries.handle_reply(
        state, to, prev_log_index=LogIndex(previous), last_index=LogIndex(last), reply=reply
    )


def leading() -> RaftState:
    return leader(log_of(1, 1, 1, 4, 4, 5, 5), term=5)


@pytest.mark.parametrize(
    ("before", "last", "after"),
    [((8, 0), 7, (8, 7)), ((3, 0), 5, (6, 5)), ((8, 4), 5, (8, 5)), ((8, 4), 3, (8, 4)), ((5, 4), 4, (5, 4))],
)
def test_handle_reply_success_raises_match_index(before: tuple[int, int], last: int, after: tuple[int, int]) -> None:
    """Success raises match_index to the request's last entry and never lowers it (R6)."""
    to = progress(*before)
    assert handle(leading(), to, 2, last, success(last)) is ReplyOutcome.ADVANCED
    assert (to.next_index, to.match_index) == after


@pytest.mark.parametrize(
    ("previous", "hint", "expected"),
    [
        # the follower's log is too short: continue at its end
        (7, (3, 0), 3),
        (7, (7, 0), 7),
        (7, (1, 0), 1),
        # the leader has entries of the conflicting term too: continue after the last of them
        (7, (4, 4), 6),
        (7, (2, 1), 4),
        (5, (1, 1), 4),
        # the leader has no entry of that term: skip the follower's whole term
        (7, (4, 2), 4),
        (7, (6, 3), 4),
        (7, (2, 3), 2),
        (7, (1, 3), 1),
        # the follower's conflicting term is later than the leader's terms there
        (5, (2, 5), 2),
        (5, (5, 5), 5),
    ],
)
def test_handle_reply_mismatch_skips_the_conflicting_term(previous: int, hint: tuple[int, int], expected: int) -> None:
    """A rejection decrements next_index past a whole conflicting term (R8)."""
    to = progress(previous + 1)
    assert handle(leading(), to, previous, 7, mismatch(*hint)) is ReplyOutcome.NEXT_INDEX_MOVED
    assert (to.next_index, to.match_index, to.mode) == (expected, 0, Mode.PROBE)


@pytest.mark.parametrize(
    ("previous", "hint", "expected"),
    [
        # the follower's log is too short: it ends above the base, at it, below it
        (7, (6, 0), 6),
        (7, (5, 0), 5),
        (7, (2, 0), 2),
        # the conflicting term is the base's term and begins below it: the base matches
        (7, (2, 4), 6),
        (6, (2, 4), 6),
        # the conflicting term is older than the base's: the base itself conflicts
        (7, (2, 3), 2),
        (7, (6, 3), 5),
        # the previous entry is the base, or was compacted after the request was sent
        (4, (2, 3), 2),
        (3, (3, 4), 3),
        (2, (1, 3), 1),
        (2, (2, 0), 2),
    ],
)
def test_handle_reply_mismatch_around_the_base(previous: int, hint: tuple[int, int], expected: int) -> None:
    """If the logs may differ among compacted entries, next_index goes there, and a snapshot is needed (R8, R9)."""
    state = leader(compacted(log_of(1, 1, 1, 4, 4, 5, 5), up_to=4), term=5)
    to = progress(previous + 1)
    assert handle(state, to, previous, 7, mismatch(*hint)) is ReplyOutcome.NEXT_INDEX_MOVED
    assert to.next_index == expected <= previous
    if expected <= 4:
        with pytest.raises(NotInLog):
            make(state, to)


def test_handle_reply_success_below_the_base() -> None:
    """A success counts even if its entries were compacted after the request was sent (R6)."""
    to = progress(2)
    assert handle(leader(compacted(log_of(1, 1, 4, 5), up_to=3), term=5), to, 1, 2, success(2)) is ReplyOutcome.ADVANCED
    assert (to.match_index, to.next_index) == (2, 3)


def test_handle_reply_mismatch_stays_above_match_index() -> None:
    """No rejection moves next_index to or below match_index (R6, R8)."""
    to = progress(8, 3)
    assert handle(leading(), to, 7, 7, mismatch(2, 2)) is ReplyOutcome.NEXT_INDEX_MOVED
    assert (to.next_index, to.match_index, to.lost_data) == (4, 3, False)


def test_handle_reply_mismatch_ends_a_pipeline() -> None:
    """A rejection ends the pipeline and leaves match_index unchanged (R6, R10)."""
    to = progress(4, 3)
    to.become_pipeline()
    to.next_index, to.sent_commit, to.in_flight_bytes = LogIndex(8), LogIndex(3), 10
    assert handle(leading(), to, 5, 7, mismatch(4, 2)) is ReplyOutcome.NEXT_INDEX_MOVED
    assert (to.mode, to.next_index, to.match_index) == (Mode.PROBE, 4, 3)
    assert (to.sent_commit, to.in_flight_bytes) == (0, 0)


@pytest.mark.parametrize("previous", [3, 2])
def test_handle_reply_rejection_at_match_index_proves_lost_data(previous: int) -> None:
    """A follower that rejects an entry which it had acknowledged has lost data and no longer counts (R6)."""
    to = progress(4, 3)
    assert handle(leading(), to, previous, 7, mismatch(1, 0)) is ReplyOutcome.LOST_DATA
    assert (to.counts_for_quorum, to.match_index, to.next_index) == (False, 0, 1)


@pytest.mark.parametrize("earlier", [False, True])
def test_handle_reply_log_that_is_too_short_proves_lost_data(earlier: bool) -> None:
    """So does a log that ends before an entry that the follower acknowledged, also to an earlier leader (R6)."""
    to = progress(8, 0 if earlier else 3)
    to.earlier_match_index = LogIndex(3 if earlier else 0)
    assert handle(leading(), to, 7, 7, mismatch(4, 0)) is ReplyOutcome.NEXT_INDEX_MOVED
    assert handle(leading(), to, 7, 7, mismatch(3, 0)) is ReplyOutcome.LOST_DATA
    assert (to.counts_for_quorum, to.match_index, to.next_index) == (False, 0, 3)
    # The repair goes on although the log is still too short.
    to.knows_loss = True
    assert handle(leading(), to, 2, 3, mismatch(1, 0)) is ReplyOutcome.NEXT_INDEX_MOVED
    assert to.next_index == 1


@pytest.mark.parametrize("knows_loss", [False, True])
def test_handle_reply_of_a_follower_that_lost_data(knows_loss: bool) -> None:
    """It acknowledges no entries, but is sent the next ones once it knows of its loss (R6)."""
    to = progress(5, 4)
    to.note_lost_data()
    to.knows_loss = knows_loss
    reply = attrs.evolve(success(7), success=False, rejection=Rejection.NOT_READY)
    assert handle(leading(), to, 4, 7, reply) is (
        ReplyOutcome.NEXT_INDEX_MOVED if knows_loss else ReplyOutcome.LOST_DATA
    )
    assert (to.next_index, to.match_index, to.counts_for_quorum) == (8, 0, False)
    # It has everything, so there is nothing to send at once.
    assert handle(leading(), to, 7, 7, reply) is (ReplyOutcome.NOT_READY if knows_loss else ReplyOutcome.LOST_DATA)


def test_handle_reply_of_a_follower_that_lost_data_twice() -> None:
    """If it rejects the end of a snapshot that repaired it, its disk was replaced again (R6)."""
    to = progress(5, 4)
    to.note_lost_data()
    to.knows_loss = True
    to.become_snapshot(LogIndex(6))
    to.snapshot_installed(LogIndex(6))
    assert handle(leading(), to, 6, 7, mismatch(3, 0)) is ReplyOutcome.LOST_DATA
    assert (to.knows_loss, to.match_index, to.next_index) == (False, 0, 3)


@pytest.mark.parametrize(("needed", "counts"), [(2, True), (3, False)])
def test_handle_reply_readmits_after_the_chosen_entry(needed: int, counts: bool) -> None:
    """A follower that lost data counts again when it has the chosen entry, and that is committed (R6)."""
    to = progress(5, 4)
    to.note_lost_data()
    to.knows_loss, to.readmission_index = True, LogIndex(needed)
    state = leading()
    state.commit_index = LogIndex(2)
    assert handle(state, to, 6, 7, success(7)) is (ReplyOutcome.ADVANCED if counts else ReplyOutcome.LOST_DATA)
    assert (to.counts_for_quorum, to.match_index) == ((True, 7) if counts else (False, 0))
    assert to.knows_loss is counts


@pytest.mark.parametrize("term", [0, 5])
def test_handle_reply_not_ready_changes_no_index(term: int) -> None:
    """A follower that has not finished bootstrap changes neither next_index nor match_index (O1)."""
    to = progress(6)
    to.sent_commit = LogIndex(2)
    reply = AppendEntriesReply(term=Term(term), success=False, rejection=Rejection.NOT_READY)
    assert handle(leading(), to, 5, 7, reply) is ReplyOutcome.NOT_READY
    assert (to.next_index, to.match_index, to.sent_commit) == (6, 0, 0)


@pytest.mark.parametrize(
    "reply",
    [
        success(6),
        success(8),
        success(7, term=4),
        attrs.evolve(success(7), rejection=Rejection.LOG_MISMATCH),
        mismatch(3, 2, term=4),
        mismatch(0, 0),
        mismatch(7, 0),
        mismatch(7, 2),
        mismatch(3, 6),
        mismatch(3, -1),
        mismatch(6, 5),
        attrs.evolve(mismatch(3, 2), rejection=Rejection.STALE_TERM),
        attrs.evolve(mismatch(3, 2), rejection=Rejection.NONE),
    ],
)
def test_handle_reply_refuses_invalid_replies(reply: AppendEntriesReply) -> None:
    """A reply that does not fit its request raises BadReply and changes nothing (R6, R10)."""
    to = progress(7)
    with pytest.raises(BadReply):
        handle(leading(), to, 6, 7, reply)
    assert (to.next_index, to.match_index, to.lost_data) == (7, 0, False)


def test_handle_reply_refuses_a_rejection_of_index_zero() -> None:
    """Every log matches at index 0, so a rejection there is invalid."""
    with pytest.raises(BadReply):
        handle(leading(), progress(1), 0, 7, mismatch(1, 0))


def test_handle_reply_only_while_leading_and_only_for_sent_entries() -> None:
    """A reply with a newer term, after the leadership, or to entries that were never sent raises (R1, R6)."""
    with pytest.raises(AssertionError, match="must not handle"):
        handle(leading(), progress(1), 0, 7, success(7, term=6))
    with pytest.raises(AssertionError, match="must not handle"):
        handle(follower(log_of(1), term=5), progress(1), 0, 1, success(1))
    with pytest.raises(AssertionError, match="never sent"):
        handle(leading(), progress(1), 0, 8, success(8))


# ---------------------------------------------------------------------------------------------- commit


@pytest.mark.parametrize(
    ("matches", "expected"),
    [
        ({N1: 7}, 1),
        ({N1: 7, N2: 5}, 1),
        ({N1: 7, N2: 6}, 6),
        ({N1: 7, N2: 6, N3: 7}, 7),
        ({N2: 7, N3: 6}, 6),
        ({N1: 7, N2: 0, N3: 0}, 1),
        ({N1: 7, N4: 7}, 1),
        ({}, 1),
    ],
)
def test_new_commit_index_counts_own_term_only(matches: dict[ServerId, int], expected: int) -> None:
    """Only an entry of the leader's own term is committed by a majority; earlier ones are committed with it (R2)."""
    state = leader(log_of(1, 1, 1, 4, 4, 5, 5), term=5, configuration=Configuration((N1, N2, N3), (N4,)))
    state.raise_commit(LogIndex(1))
    found = commit.new_commit_index(state, {name: LogIndex(index) for name, index in matches.items()})
    assert found == expected


# ---------------------------------------------------------------------------------------------- repair

TERMS = st.lists(st.integers(0, 2), max_size=12)


@st.composite
def diverging_logs(draw: st.DrawFn) -> tuple[list[int], list[int]]:
    """Terms of a leader's and a follower's log that can occur in one cluster: after they diverge they share no term."""
    shared = _growing(draw(TERMS), start=1)
    last = shared[-1] if shared else 0
    parts: tuple[list[int], list[int]] = ([], [])
    term = last
    for owner, length in draw(st.lists(st.tuples(st.integers(0, 1), st.integers(1, 4)), max_size=8)):
        term += 1
        parts[owner].extend([term] * length)
    if draw(st.booleans()) and last:
        parts[draw(st.integers(0, 1))][:0] = [last] * draw(st.integers(1, 3))
    return shared + parts[0], shared + parts[1]


@pytest.mark.parametrize(
    ("ours", "theirs", "expected"),
    [
        ([1] * 60, [1, *(term for term in range(2, 40) for _ in range(2))], 1),
        ([1] * 90, [1, *(term for term in range(2, 40) for _ in range(2))], 1),
        ([1, *(term for term in range(2, 40) for _ in range(2))], [1] * 60, 2),
        ([1, *range(20, 40)], [1, *range(2, 20)], 2),
        ([1, *range(2, 20)], [1, *range(20, 60)], 1),
        ([1] * 9, [1] * 3, 1),
    ],
)
def test_repair_skips_many_terms_at_once(ours: list[int], theirs: list[int], expected: int) -> None:
    """Where all diverging terms of one log are later than those of the other, they cost one rejection (R8)."""
    led, to = leader(log_of(*ours), term=99), progress(len(ours) + 1)
    following = follower(log_of(*theirs), term=99, node_id=N2)
    for rejections in range(100):
        request = make(led, to, term=99)
        assert isinstance(request, AppendEntries)
        reply = append_entries.answer(following, attrs.evolve(request, entries=[])).reply
        if handle(led, to, request.prev_log_index, request.prev_log_index, reply) is ReplyOutcome.ADVANCED:
            assert rejections == expected
            return
    pytest.fail("the logs never agreed")


def _growing(steps: list[int], *, start: int) -> list[int]:
    return [start + sum(steps[: count + 1]) for count in range(len(steps))]


@pytest.mark.slow
@given(logs=diverging_logs(), commit=st.integers(0, 12))
def test_repair_takes_one_round_trip_per_conflicting_term(logs: tuple[list[int], list[int]], commit: int) -> None:
    """Repairing any follower's log takes at most one rejection for each of its conflicting terms (R8)."""
    ours, theirs = logs
    agreed = next(
        (at for at, pair in enumerate(zip(ours, theirs, strict=False)) if pair[0] != pair[1]),
        min(len(ours), len(theirs)),
    )
    term = max([0, *ours, *theirs]) + 1
    led = leader(log_of(*ours), term=term)
    to = progress(len(ours) + 1)
    led.log.append(entry(len(ours) + 1, term))
    following = follower(log_of(*theirs), term=term, node_id=N2)
    following.raise_commit(LogIndex(min(agreed, commit)))
    divergent = len(set(theirs[agreed:]))
    for _ in range(divergent + 2):
        request = make(led, to, term=term)
        assert isinstance(request, AppendEntries)
        before = to.next_index
        reply = append_entries.answer(following, request).reply
        last = request.prev_log_index + len(request.entries)
        if handle(led, to, request.prev_log_index, last, reply) is ReplyOutcome.ADVANCED:
            break
        assert to.next_index < before
    else:
        pytest.fail(f"more than {divergent + 1} rejections")
    assert terms_of(following.log) == terms_of(led.log)
    assert to.match_index == led.log.last_index
