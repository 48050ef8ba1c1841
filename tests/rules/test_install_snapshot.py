"""The life of an InstallSnapshot: accepted, installed, digested; and how far the log is cut."""

from collections.abc import Callable

import pytest

from tests.rules.building import (
    N1,
    N2,
    N3,
    PLENTY,
    THREE,
    append,
    candidate,
    compacted,
    entries,
    follower,
    leader,
    log_of,
    progress,
    terms_of,
)
from trio_raft._errors import Contradiction
from trio_raft._rules import append_entries, install_snapshot
from trio_raft._rules.append_entries import BadReply, BadRequest, ReplyOutcome
from trio_raft._rules.install_snapshot import Installed
from trio_raft._rules.progress import Mode, Progress
from trio_raft._rules.state import RaftState
from trio_raft._types.configuration import Configuration
from trio_raft._types.entry import LogIndex, Term
from trio_raft._types.messages import AppendEntriesReply, InstallSnapshot, InstallSnapshotReply, SnapshotStatus

TWO = Configuration((N2, N3), index=LogIndex(2))
"""The configuration of the snapshots in these tests."""


def offer(
    index: int, of_term: int, *, term: int = 9, offset: int = 0, total: int = 10, data: bytes = b""
) -> InstallSnapshot:
    return InstallSnapshot(
        term=Term(term),
        leader=N2,
        transfer="t",
        last_included_index=LogIndex(index),
        last_included_term=Term(of_term),
        digest="d",
        total=total,
        offset=offset,
        data=data,
    )


def install(state: RaftState, index: int, term: int, *, configuration: Configuration = TWO) -> Installed | None:
    return install_snapshot.install(
        state, last_included_index=LogIndex(index), last_included_term=Term(term), configuration=configuration
    )


def following() -> RaftState:
    """A follower with terms 2 2 3 3 above its base (2, 1), committed up to index 4."""
    state = follower(compacted(log_of(1, 1, 2, 2, 3, 3), up_to=2), term=9)
    state.raise_commit(LogIndex(4))
    return state


def facts(state: RaftState) -> tuple[object, ...]:
    log = state.log
    return (log.base_index, log.base_term, terms_of(log), state.commit_index, state.last_applied, state.configuration)


# ---------------------------------------------------------------------------------------------- is it needed?


@pytest.mark.parametrize(
    ("index", "of_term", "expected"),
    [
        (1, 1, False),
        (2, 1, False),
        (3, 2, False),
        (4, 2, False),
        (5, 2, True),
        (5, 3, True),
        (6, 8, True),
        (99, 9, True),
    ],
)
def test_is_needed_only_above_the_commit_index(index: int, of_term: int, expected: bool) -> None:
    """Only a snapshot above the commit index is needed, and asking changes nothing (N2)."""
    state = following()
    before = facts(state)
    assert install_snapshot.is_needed(state, offer(index, of_term)) is expected
    assert facts(state) == before


@pytest.mark.parametrize(
    ("offset", "total", "data"), [(0, 1, b""), (0, 3, b"abc"), (2, 3, b"c"), (3, 3, b""), (1, 3, b"b")]
)
def test_is_needed_for_every_offset(offset: int, total: int, data: bytes) -> None:
    """A request is valid for every offset of the snapshot, and also without data (N5)."""
    request = offer(7, 5, offset=offset, total=total, data=data)
    assert install_snapshot.is_needed(following(), request) is True


@pytest.mark.parametrize(
    "request_",
    [
        offer(0, 1),
        offer(-1, 1),
        offer(7, 0),
        offer(0, 0),
        offer(7, -1),
        offer(7, 10),
        offer(7, 5, offset=-1),
        offer(7, 5, offset=11),
        offer(7, 5, offset=10, data=b"x"),
        offer(7, 5, offset=8, data=b"xyz"),
        offer(7, 5, total=0),
        offer(7, 5, total=-1),
        offer(1, 1, offset=11),
    ],
)
def test_is_needed_refuses_invalid_requests(request_: InstallSnapshot) -> None:
    """An empty snapshot, one of a term above the leader's, and data outside the snapshot raise BadRequest (N5)."""
    state = following()
    before = facts(state)
    with pytest.raises(BadRequest):
        install_snapshot.is_needed(state, request_)
    assert facts(state) == before


CONTRADICTIONS = [(1, 2), (2, 2), (3, 1), (3, 3), (4, 3), (4, 1), (5, 1), (99, 1)]
"""Last entries (index, term) of snapshots that contradict what ``following`` has committed."""


@pytest.mark.parametrize(("index", "of_term"), CONTRADICTIONS)
def test_install_refuses_a_conflict_with_a_committed_entry(index: int, of_term: int) -> None:
    """A snapshot that contradicts a committed entry raises and changes nothing (N1, R4)."""
    state = following()
    before = facts(state)
    with pytest.raises(Contradiction, match="contradicts the entries committed up to index 4"):
        install_snapshot.is_needed(state, offer(index, of_term))
    with pytest.raises(AssertionError, match="contradicts the entries committed up to index 4"):
        install(state, index, of_term)
    assert facts(state) == before


@pytest.mark.parametrize("term", [8, 10])
def test_is_needed_only_in_the_current_term(term: int) -> None:
    """A request of another term than current_term raises: the caller must adopt or reject that term first."""
    with pytest.raises(AssertionError, match="must not answer"):
        install_snapshot.is_needed(following(), offer(7, 5, term=term))


@pytest.mark.parametrize("make_state", [candidate, leader])
def test_install_only_as_follower(make_state: Callable[..., RaftState]) -> None:
    """A candidate or leader must become a follower before its log is replaced."""
    state = make_state(log_of(1), term=9)
    with pytest.raises(AssertionError, match="must not answer"):
        install_snapshot.is_needed(state, offer(7, 5))
    with pytest.raises(AssertionError, match="must not install"):
        install(state, 7, 5)
    assert terms_of(state.log) == [1]


# ---------------------------------------------------------------------------------------------- install


@pytest.mark.parametrize(
    ("index", "term", "kept", "left"),
    [
        # the same entry: the entries after it are kept, if there are any
        (5, 3, True, [3]),
        (6, 3, True, []),
        # another entry: the entire log is discarded
        (5, 2, False, []),
        (5, 4, False, []),
        (6, 5, False, []),
        # no entry
        (7, 3, False, []),
        (99, 9, False, []),
    ],
)
def test_install_keeps_entries_after_an_equal_entry_only(index: int, term: int, kept: bool, left: list[int]) -> None:
    """Entries after the last included one are kept only if the log has that entry; else the log is discarded (N1)."""
    state = following()
    state.last_applied = LogIndex(3)
    assert install(state, index, term) == Installed(kept)
    assert facts(state) == (index, term, left, index, 3, TWO)
    assert state.log.last_index == index + len(left)
    assert state.log.last_term == (left[-1] if left else term)


@pytest.mark.parametrize(("index", "term"), [(1, 1), (2, 1), (3, 2), (4, 2)])
def test_install_at_or_below_the_commit_index(index: int, term: int) -> None:
    """A snapshot at or below the commit index changes nothing (N2)."""
    state = following()
    before = facts(state)
    assert install(state, index, term) is None
    assert facts(state) == before


def test_install_twice() -> None:
    """Installing the same snapshot again changes nothing (N2)."""
    state = following()
    assert install(state, 8, 5) == Installed(kept=False)
    before = facts(state)
    assert install(state, 8, 5) is None
    assert facts(state) == before


@pytest.mark.parametrize(
    ("place", "snapshot", "replaced"), [(0, (5, 3), True), (5, (5, 3), True), (6, (5, 3), False), (6, (5, 4), True)]
)
def test_install_replaces_the_configuration(place: int, snapshot: tuple[int, int], replaced: bool) -> None:
    """The snapshot's configuration replaces the present one, unless that comes from an entry that was kept (N6)."""
    state = following()
    state.configuration = before = Configuration(THREE.voters, index=LogIndex(place))
    install(state, *snapshot)
    assert state.configuration == (TWO if replaced else before)


def test_install_changes_the_part_of_this_server() -> None:
    """A snapshot can make a learner of a voter, and a voter of a learner, which may campaign then (N6, E7)."""
    state, campaigns = following(), []
    for index, voters, learners in ((8, (N2, N3), (N1,)), (9, (N1, N2, N3), ())):
        install(state, index, 5, configuration=Configuration(voters, learners, index=LogIndex(index)))
        campaigns.append(state.may_campaign)
    assert campaigns == [False, True]


@pytest.mark.parametrize(("snapshot", "previous"), [((5, 3), (6, 3)), ((5, 4), (5, 4)), ((9, 4), (9, 4))])
def test_install_then_append(snapshot: tuple[int, int], previous: tuple[int, int]) -> None:
    """After an install the log accepts the entries that follow the snapshot, and skips older ones (R4)."""
    state = following()
    install(state, *snapshot)
    answered = append_entries.answer(state, append(9, previous, entries(previous[0] + 1, [9, 9]), commit=99))
    assert (answered.reply.match_index, answered.truncated_from) == (previous[0] + 2, None)
    assert state.commit_index == previous[0] + 2
    late = append_entries.answer(state, append(9, (1, 1), entries(2, [1, 2, 2])))
    assert (late.reply.success, late.new_entries) == (True, [])


# ---------------------------------------------------------------------------------------------- handle the reply


def leading() -> RaftState:
    """A leader with terms 4 5 5 above its base (3, 1)."""
    return leader(compacted(log_of(1, 1, 1, 4, 5, 5), up_to=3), term=5)


def sending() -> Progress:
    """A follower that is being sent the snapshot up to index 4."""
    made = progress(2, 1)
    made.become_snapshot(LogIndex(4))
    return made


def answer_of(status: SnapshotStatus, *, offset: int = 0, term: int = 5) -> InstallSnapshotReply:
    return InstallSnapshotReply(term=Term(term), status=status, offset=offset)


def handle(state: RaftState, to: Progress, reply: InstallSnapshotReply) -> SnapshotStatus:
    return install_snapshot.handle_reply(state, to, last_included_index=LogIndex(4), total=10, reply=reply)


def test_handle_reply_installed_raises_match_index() -> None:
    """After INSTALLED, match_index is the snapshot's last index, and the leader continues from its log (N3, N7)."""
    state, to = leading(), sending()
    assert handle(state, to, answer_of(SnapshotStatus.INSTALLED)) is SnapshotStatus.INSTALLED
    assert (to.match_index, to.next_index, to.mode) == (4, 5, Mode.PROBE)
    request = append_entries.make(state, to, term=Term(5), max_entries=9, max_bytes=PLENTY)
    assert request == append(5, (4, 4), entries(5, [5, 5]), commit=3, by=state.node_id)
    reply = AppendEntriesReply(term=Term(5), success=True, match_index=LogIndex(6))
    outcome = append_entries.handle_reply(state, to, prev_log_index=LogIndex(4), last_index=LogIndex(6), reply=reply)
    assert (outcome, to.match_index) == (ReplyOutcome.ADVANCED, 6)


@pytest.mark.parametrize(
    "reply",
    [
        answer_of(SnapshotStatus.WANTED),
        answer_of(SnapshotStatus.WANTED, offset=10),
        answer_of(SnapshotStatus.FINISHING, offset=10),
        answer_of(SnapshotStatus.REFUSED),
        answer_of(SnapshotStatus.REFUSED, term=0),
    ],
)
def test_handle_reply_unfinished_changes_no_index(reply: InstallSnapshotReply) -> None:
    """No status but INSTALLED changes match_index (N3, R6)."""
    to = sending()
    assert handle(leading(), to, reply) is reply.status
    assert (to.match_index, to.next_index, to.mode) == (1, 2, Mode.SNAPSHOT)


@pytest.mark.parametrize(
    "reply",
    [
        answer_of(SnapshotStatus.WANTED, offset=11),
        answer_of(SnapshotStatus.WANTED, offset=-1),
        answer_of(SnapshotStatus.INSTALLED, offset=11),
        answer_of(SnapshotStatus.INSTALLED, term=4),
        answer_of(SnapshotStatus.FINISHING, term=4),
        answer_of(SnapshotStatus.WANTED, term=4),
    ],
)
def test_handle_reply_refuses_invalid_replies(reply: InstallSnapshotReply) -> None:
    """A reply with an offset outside the snapshot or with another term raises BadReply and changes nothing (N5)."""
    to = sending()
    with pytest.raises(BadReply):
        handle(leading(), to, reply)
    assert (to.match_index, to.next_index, to.mode) == (1, 2, Mode.SNAPSHOT)


def test_handle_reply_only_while_leading() -> None:
    """A reply with a newer term, or after the leadership has ended, raises (R1, N3)."""
    for state, term in ((leading(), 6), (follower(log_of(1), term=5), 5), (candidate(log_of(1), term=5), 5)):
        with pytest.raises(AssertionError, match="must not handle"):
            handle(state, sending(), answer_of(SnapshotStatus.INSTALLED, term=term))


# ---------------------------------------------------------------------------------------------- log compaction


@pytest.mark.parametrize(
    ("snapshot_index", "trailing", "pins", "base_index", "expected"),
    [
        (100, 0, [], 0, 100),
        (100, 30, [], 0, 70),
        (100, 30, [], 69, 70),
        (100, 30, [], 70, None),
        (100, 30, [], 90, None),
        (100, 100, [], 0, None),
        (100, 200, [], 0, None),
        (100, 0, [40], 0, 40),
        (100, 0, [60, 40, 80], 0, 40),
        (100, 30, [90], 0, 70),
        (100, 0, [40], 40, None),
        (100, 0, [100, 120], 0, 100),
    ],
)
def test_compaction_index_keeps_trailing_and_pinned_entries(
    snapshot_index: int, trailing: int, pins: list[int], base_index: int, expected: int | None
) -> None:
    """Compaction keeps the trailing entries and those after a snapshot that is being sent (N7)."""
    found = install_snapshot.compaction_index(
        LogIndex(snapshot_index),
        trailing=trailing,
        pins=[LogIndex(pin) for pin in pins],
        base_index=LogIndex(base_index),
    )
    assert found == expected


def test_compaction_index_pin_avoids_another_snapshot() -> None:
    """After a snapshot was sent, the log still has the entries that follow it (N7)."""
    state, to = leading(), sending()
    state.raise_commit(LogIndex(6))
    up_to = install_snapshot.compaction_index(
        LogIndex(6), trailing=0, pins=[to.snapshot_index], base_index=state.log.base_index
    )
    assert up_to == 4
    state.log.compact(up_to)
    handle(state, to, answer_of(SnapshotStatus.INSTALLED))
    request = append_entries.make(state, to, term=Term(5), max_entries=9, max_bytes=PLENTY)
    assert request == append(5, (4, 4), entries(5, [5, 5]), commit=6, by=state.node_id)
