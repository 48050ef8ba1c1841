"""What ``timeout`` means, for stores and nodes alike."""

from datetime import timedelta

from trio_raft.store._client.values import Duration, as_seconds

ANSWER_SECONDS = 3.0
"""With ``timeout=0``, the cluster has so long to say what is there.  That is enough for an election."""


def seconds_of(timeout: Duration | None) -> float | None:
    return as_seconds(timeout, "timeout") if isinstance(timeout, str | timedelta) else timeout


def nothing_came(seconds: float | None) -> TimeoutError:
    return TimeoutError(f"the wait timed out after {seconds} s")
