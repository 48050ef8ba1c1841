"""Converts the ``timeout`` argument of stores and nodes to seconds."""

from datetime import timedelta

from trio_raft.store._client.values import Duration, as_seconds


def seconds_of(timeout: Duration | None) -> float | None:
    return as_seconds(timeout, "timeout") if isinstance(timeout, str | timedelta) else timeout
