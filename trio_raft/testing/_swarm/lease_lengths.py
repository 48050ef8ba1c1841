"""The invariant that a lease lasts as long as ``docs/leases.md`` promises.

It holds for leases of all lengths at once: if a command got the log time t, and the log now shows t + T, then a lease
of T seconds has just ended.  So enough true time must have passed since the command was sent.

House rule: the figures are those of the documentation, and are not taken from the code under test.
"""

import math
from collections.abc import Container
from typing import Any

from trio_raft.testing._checks.majorities import voter_sets
from trio_raft.testing._cluster import Cluster
from trio_raft.testing._swarm.leader_jobs import Fail

SHARE = 0.9
MARGIN_SECONDS = 0.5
"""A lease of T seconds lasts for at least ``SHARE * T - MARGIN_SECONDS``."""


class LeaseLengths:
    """The state machines of a run report the log times that they see."""

    def __init__(self, fail: Fail) -> None:
        self._started_at: dict[str, float] = {}
        self._fail = fail
        self._sent_at, self._time = -math.inf, 0.0
        """The request whose holder relies on the most: its log time is oldest, compared with when it was sent."""

    def watch(self, cluster: Cluster[Any], injected: Container[str]) -> None:
        """Call this before the first command.  ``injected`` holds the kinds of faults so far, at any time."""
        self._cluster, self._now, self._injected = cluster, cluster.clock.now, injected
        cluster.checker.observers.append(lambda member, _life, _server: self._started_at.update({member: self._now()}))

    def note_request(self, *, sent_at: float, time: float) -> None:
        """A request for a lease was sent at this true time, and got this log time."""
        if time and sent_at - self._sent_at > SHARE * (time - self._time):
            self._sent_at, self._time = sent_at, time

    def note_time(self, time: float) -> None:
        """A state machine has reached this log time."""
        seconds, lasted = time - self._time, self._now() - self._sent_at
        if lasted < SHARE * seconds - MARGIN_SECONDS and self._is_promised():
            self._fail(
                "A lease lasts as long as promised (C2)",
                f"a lease of {seconds:.3f} s, requested at {self._sent_at:.3f} s, ends after {lasted:.3f} s",
            )

    def _is_promised(self) -> bool:
        """If dates have gone wrong, timers must keep the time: none jumps, and no whole quorum restarts."""
        if not any(fault in self._injected for fault in ("wrong date", "wandering dates")):
            return True
        restarted = {member for member, time in self._started_at.items() if time >= self._sent_at}
        return "clock jump" not in self._injected and not any(
            2 * len(restarted.intersection(voters)) > len(voters) for voters in voter_sets(self._cluster.configuration)
        )
