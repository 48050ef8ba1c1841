"""A leader's view of one follower: next_index, match_index, the modes and the requests in flight."""

from collections.abc import Callable

import pytest

from tests.rules.building import progress
from trio_raft._rules.progress import InFlight, Mode, Progress, ReplyMismatch
from trio_raft._types.entry import LogIndex


def request(request_id: int, previous: int, last: int, *, size: int = 10) -> InFlight:
    return InFlight(
        request_id=request_id,
        prev_log_index=LogIndex(previous),
        last_index=LogIndex(last),
        size=size,
        sent_at=0.0,
    )


def in_pipeline(match_index: int = 4) -> Progress:
    made = progress(match_index + 1, match_index)
    made.become_pipeline()
    return made


def send(follower: Progress, made: InFlight, *, commit: int = 0) -> None:
    follower.sent(made, leader_commit=LogIndex(commit))


def test_next_index_is_above_match_index() -> None:
    """A next_index that is not above match_index raises (R6)."""
    with pytest.raises(AssertionError, match="must be above"):
        progress(3, 3)


@pytest.mark.parametrize(
    ("match_index", "expected"), [(0, (4, 9)), (3, (4, 9)), (4, (4, 9)), (6, (6, 9)), (9, (9, 10))]
)
def test_advance_is_monotone(match_index: int, expected: tuple[int, int]) -> None:
    """match_index never falls, and next_index stays above it (R6)."""
    follower = progress(9, 4)
    follower.advance(LogIndex(match_index))
    assert (follower.match_index, follower.next_index) == expected


def test_probe_has_one_request_in_flight() -> None:
    """A probe has one request in flight, and sending it does not change next_index."""
    follower = progress(5)
    assert follower.window_open(requests=4, size=100)
    send(follower, request(1, 4, 7))
    assert not follower.window_open(requests=4, size=100)
    assert follower.next_index == 5
    with pytest.raises(AssertionError, match="still in flight"):
        send(follower, request(2, 4, 7))


def test_pipeline_sends_within_the_limits() -> None:
    """A pipeline sends requests until their number or their size reaches the limit (R10)."""
    follower = in_pipeline()
    send(follower, request(1, 4, 6, size=30))
    send(follower, request(2, 6, 9, size=50))
    assert (follower.next_index, follower.match_index, follower.in_flight_bytes) == (10, 4, 80)
    assert follower.window_open(requests=3, size=81)
    assert not follower.window_open(requests=2, size=81)
    assert not follower.window_open(requests=3, size=80)
    assert follower.answered(1).last_index == 6
    assert follower.in_flight_bytes == 50
    assert follower.window_open(requests=2, size=80)


def test_pipeline_request_without_entries() -> None:
    """A request without entries does not change next_index."""
    follower = in_pipeline()
    send(follower, request(1, 4, 4, size=0), commit=3)
    assert (follower.next_index, follower.sent_commit) == (5, 3)


@pytest.mark.parametrize("reply_to", [2, 3, 0])
def test_answered_only_the_oldest_request(reply_to: int) -> None:
    """A reply to another request than the oldest in flight raises and removes nothing (R10)."""
    follower = in_pipeline()
    send(follower, request(1, 4, 5))
    send(follower, request(2, 5, 6))
    with pytest.raises(ReplyMismatch, match="oldest in flight is 1"):
        follower.answered(reply_to)
    assert [each.request_id for each in follower.in_flight] == [1, 2]


def test_answered_without_a_request() -> None:
    """A reply while no request is in flight raises (R10)."""
    with pytest.raises(ReplyMismatch, match="nothing is in flight"):
        progress(5).answered(1)


def test_become_probe_after_a_pipeline() -> None:
    """When a pipeline ends, its requests are forgotten and the probe starts at match_index + 1 (R10)."""
    follower = in_pipeline()
    send(follower, request(1, 4, 8), commit=6)
    follower.become_probe()
    assert (follower.mode, follower.next_index, follower.match_index) == (Mode.PROBE, 5, 4)
    assert (len(follower.in_flight), follower.in_flight_bytes, follower.sent_commit) == (0, 0, 0)
    with pytest.raises(ReplyMismatch):
        follower.answered(1)


def test_become_probe_after_a_probe_keeps_next_index() -> None:
    """A probe that failed is repeated at the same next_index, not at the start of the log."""
    follower = progress(900)
    send(follower, request(1, 899, 950), commit=800)
    follower.become_probe()
    assert (follower.next_index, follower.sent_commit) == (900, 0)
    assert follower.window_open(requests=1, size=1)


def test_become_pipeline_needs_a_success() -> None:
    """A pipeline cannot begin before a probe has succeeded."""
    with pytest.raises(AssertionError, match="before a probe has succeeded"):
        progress(5, 3).become_pipeline()
    follower = progress(5, 4)
    send(follower, request(1, 4, 5))
    with pytest.raises(AssertionError, match="before a probe has succeeded"):
        follower.become_pipeline()


def test_sent_commit_is_at_most_the_last_entry_sent() -> None:
    """sent_commit is the highest commit index that the requests prove, at most their last entry (R3)."""
    follower = in_pipeline()
    send(follower, request(1, 4, 6), commit=9)
    assert follower.sent_commit == 6
    send(follower, request(2, 6, 8), commit=7)
    assert follower.sent_commit == 7
    send(follower, request(3, 8, 8), commit=5)
    assert follower.sent_commit == 7


def test_lost_data_does_not_count() -> None:
    """A follower that lost data does not count for a quorum (R6)."""
    follower = progress(1)
    assert follower.counts_for_quorum
    follower.lost_data = True
    assert not follower.counts_for_quorum


# ---------------------------------------------------------------------------------------------- snapshot


def installing(next_index: int = 5, match_index: int = 2, *, up_to: int = 9) -> Progress:
    made = progress(next_index, match_index)
    made.become_snapshot(LogIndex(up_to))
    return made


def test_become_snapshot_sends_no_entries() -> None:
    """While a snapshot is being sent, no entries are sent and no pipeline begins (N3)."""
    follower = installing(3, 2)
    assert (follower.mode, follower.snapshot_index) == (Mode.SNAPSHOT, 9)
    assert not follower.window_open(requests=9, size=100)
    with pytest.raises(AssertionError, match="up to 9 is still being sent"):
        send(follower, request(1, 2, 3))
    with pytest.raises(AssertionError, match="before a probe has succeeded"):
        follower.become_pipeline()


@pytest.mark.parametrize("case", ["pipeline", "snapshot", "in flight", "known"])
def test_become_snapshot_only_from_an_idle_probe(case: str) -> None:
    """A snapshot is sent only after a probe, with nothing in flight, and only above match_index."""
    follower = in_pipeline() if case == "pipeline" else installing() if case == "snapshot" else progress(5, 4)
    if case == "in flight":
        send(follower, request(1, 4, 5))
    before = (follower.mode, follower.snapshot_index)
    with pytest.raises(AssertionError, match="must not be sent now"):
        follower.become_snapshot(LogIndex(4 if case == "known" else 20))
    assert (follower.mode, follower.snapshot_index) == before


def test_snapshot_installed() -> None:
    """An installed snapshot raises match_index to its last entry, and the next probe follows it (R6, N3)."""
    follower = installing(5, 2)
    follower.snapshot_installed(LogIndex(9))
    assert (follower.match_index, follower.next_index, follower.mode) == (9, 10, Mode.PROBE)
    assert (follower.snapshot_index, follower.sent_commit) == (0, 9)
    assert follower.window_open(requests=1, size=1)


@pytest.mark.parametrize("make", [lambda: progress(5, 2), in_pipeline, installing])
def test_snapshot_installed_only_for_the_one_being_sent(make: Callable[[], Progress]) -> None:
    """Only the snapshot that is being sent raises match_index, and only once (R6, N3)."""
    follower = make()
    before = (follower.match_index, follower.next_index, follower.mode)
    with pytest.raises(AssertionError, match="was being sent"):
        follower.snapshot_installed(LogIndex(8))
    assert (follower.match_index, follower.next_index, follower.mode) == before


def test_become_probe_after_a_snapshot_failed() -> None:
    """A snapshot that failed changes neither next_index nor match_index (R6, N3)."""
    follower = installing(5, 2)
    follower.become_probe()
    assert (follower.next_index, follower.match_index, follower.mode) == (5, 2, Mode.PROBE)
    assert follower.snapshot_index == 0
    assert follower.window_open(requests=1, size=1)


def test_pipeline_without_a_probe_falls_back_to_its_first_index() -> None:
    """Nothing is known to match yet, and a probe from ``match_index + 1`` would send the whole log."""
    progress = Progress(next_index=LogIndex(8))
    progress.skip_probe()
    progress.become_pipeline()
    progress.sent(InFlight(1, LogIndex(7), LogIndex(9), 100, 0.0), leader_commit=LogIndex(7))
    progress.become_probe()
    assert (progress.mode, progress.match_index, progress.next_index) == (Mode.PROBE, 0, 8)
    with pytest.raises(AssertionError, match="no pipeline before a probe"):
        progress.become_pipeline()
