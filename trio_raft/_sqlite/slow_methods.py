"""This module logs a warning for a database's slow commands and queries.

Whoever runs a method reads the stopwatch around it.  A wrapper would cost each call, and its frame would change the
depth at which a command raises RecursionError.

House rule: a method is named without its arguments or its SQL.
"""

import logging
import threading
from collections.abc import Callable
from contextlib import suppress

SLOW_SECONDS = 1.0

QUIET_SECONDS = 60.0
"""The least time between two warnings about the same slow method."""


class SlowMethods:
    """Warns of the slow methods of one node.  Any thread may use it."""

    def __init__(self, stopwatch: Callable[[], float] = lambda: 0.0) -> None:
        """``stopwatch`` is the node's clock.  In a simulation or without a node, no method takes any time on it."""
        self.stopwatch = stopwatch
        self._lock = threading.Lock()
        self._quiet_until: dict[str, float] = {}
        """The stopwatch time from which each slow method, by name, may cause another warning.

        Items expire after a minute, so each thread that runs methods adds about 60 at most.
        """

    def warn(self, name: str, seconds: float) -> None:
        """Log that a method took more than ``SLOW_SECONDS``, at most once in ``QUIET_SECONDS`` for each method."""
        with self._lock:
            now = self.stopwatch()
            self._quiet_until = {each: until for each, until in self._quiet_until.items() if until > now}
            if name in self._quiet_until:
                return
            self._quiet_until[name] = now + QUIET_SECONDS
        with suppress(Exception):  # A faulty handler would fail the command on this member alone.
            logging.getLogger("trio_raft").warning(
                "%s was slow: it ran for %.1f s. Check its SQL with explain query plan", name, seconds
            )
