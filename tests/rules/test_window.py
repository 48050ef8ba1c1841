"""The window of a follower: it follows what the link delivers in a short time."""

from collections import deque

import pytest

from trio_raft._rules.window import FIRST_BYTES, MAX_TIMEOUT_FACTOR, MIN_WINDOW_BYTES, REQUESTS, Window

LARGEST = 8 << 20
PATIENCE = 5.0


def transfer(
    window: Window, *, bytes_per_second: float, requests: int, latency: float = 0.01, disk: float = 0.0
) -> float:
    """Keep the window full for so many requests, over a link that accepts data as fast as it carries it.

    Returns the longest time in which the sender saw no movement.
    """
    now, moved_at, longest = 0.0, 0.0, 0.0
    in_flight: deque[tuple[float, float, int]] = deque()
    for _ in range(requests):
        while sum(size for _, _, size in in_flight) >= window.size:
            sent_at, answered_at, size = in_flight[0]
            now = max(now, answered_at)
            window.answered(sent_at=sent_at, now=now, in_flight=sum(size for _, _, size in in_flight))
            in_flight.popleft()
            longest, moved_at = max(longest, now - moved_at), now
        size, began = window.request_bytes(1 << 20), now
        now += size / bytes_per_second
        window.sent_slowly(began=began, now=now)
        longest, moved_at = max(longest, now - moved_at), now
        in_flight.append((began, now + latency + disk, size))
    return longest


@pytest.mark.parametrize("latency", [0.0005, 0.3, 1.0])
def test_window_opens_on_a_fast_link(latency: float) -> None:
    """On a fast link the window grows to its limit, whatever the latency (R12, R15)."""
    window = Window(LARGEST, PATIENCE)
    assert (window.size, window.request_bytes(1 << 20)) == (FIRST_BYTES, FIRST_BYTES // REQUESTS)
    transfer(window, bytes_per_second=1e9, latency=latency, requests=100)
    assert (window.size, window.request_bytes(1 << 20)) == (LARGEST, 1 << 20)
    assert window.is_open


def test_window_opens_without_being_full() -> None:
    """On a fast link a few small requests open the window, so that the next burst is not divided (R12)."""
    window = Window(LARGEST, PATIENCE)
    for second in range(5):
        assert not window.is_open
        window.answered(sent_at=second, now=second + 0.001, in_flight=10_000)
    assert window.is_open


@pytest.mark.parametrize("bytes_per_second", [4_000, 20_000, 190_000, 500_000, 2_000_000])
def test_window_fits_a_slow_link(bytes_per_second: int) -> None:
    """On a slow link the leader sees a movement long before it loses its patience (R15)."""
    window = Window(LARGEST, PATIENCE)
    transfer(window, bytes_per_second=bytes_per_second, requests=100)
    assert transfer(window, bytes_per_second=bytes_per_second, requests=100) < 0.75 * PATIENCE
    # The link is not idle for lack of requests, and it is not full for long.
    assert min(bytes_per_second // 10, MIN_WINDOW_BYTES) <= window.size <= max(10 * bytes_per_second, MIN_WINDOW_BYTES)


def test_window_and_a_slow_disk() -> None:
    """A disk that became slow does not shrink the window: smaller requests would only need more syncs (R12)."""
    window = Window(LARGEST, PATIENCE)
    transfer(window, bytes_per_second=1e9, requests=100)
    transfer(window, bytes_per_second=1e9, disk=4.0, requests=100)
    assert window.size == LARGEST


def test_window_recovers() -> None:
    """A window that shrank grows again when the link is fast again (R15)."""
    window = Window(LARGEST, PATIENCE)
    for now in range(20):
        window.shrink(float(now))
    assert window.size == MIN_WINDOW_BYTES
    window.answered(sent_at=5.0, now=20.0, in_flight=MIN_WINDOW_BYTES)
    assert window.size == MIN_WINDOW_BYTES, "an answer to an older request says nothing"
    window.answered(sent_at=20.0, now=20.1, in_flight=100)
    assert window.size == MIN_WINDOW_BYTES, "a link that is hardly used proves nothing"
    window.answered(sent_at=20.0, now=20.1, in_flight=MIN_WINDOW_BYTES)
    assert window.size == 2 * MIN_WINDOW_BYTES


def test_window_becomes_patient() -> None:
    """A request that cannot be smaller gets more time after each failure, until answers are fast again (R15)."""
    window = Window(LARGEST, PATIENCE)
    for factor in (1, 2, 4, 8, 16, 16):
        assert window.patience == factor * PATIENCE
        window.wait_longer()
    assert MAX_TIMEOUT_FACTOR == 16
    window.answered(sent_at=0.0, now=70.0, in_flight=LARGEST)
    assert window.patience == 16 * PATIENCE
    window.answered(sent_at=70.0, now=70.1, in_flight=FIRST_BYTES)
    assert window.patience == PATIENCE


def test_window_with_a_small_limit() -> None:
    """A limit below the first window holds from the beginning, and is never undercut (R10)."""
    window = Window(1, PATIENCE)
    window.shrink(1.0)
    assert (window.size, window.request_bytes(512)) == (1, 512)
