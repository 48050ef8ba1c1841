"""Pauses between attempts to reach a peer."""

from trio_raft._settings.config import Timeouts


class Backoff:
    """Pauses between failed attempts: the first lasts ``retry_backoff``, and each later one twice as long."""

    def __init__(self, timeouts: Timeouts, *, longest: float | None = None) -> None:
        """``longest``: seconds that a pause lasts at most; default ``retry_backoff_cap``."""
        self._first = timeouts.retry_backoff
        self._longest = timeouts.retry_backoff_cap if longest is None else longest
        self._next = min(self._first, self._longest)

    def next_pause(self) -> float:
        """Return the seconds to wait before the next attempt, and double the following pause, up to the limit."""
        pause, self._next = self._next, min(2 * self._next, self._longest)
        return pause

    def reset(self) -> None:
        """An attempt succeeded: the next pause is short again."""
        self._next = min(self._first, self._longest)
