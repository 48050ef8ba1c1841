"""When runs are due, and how late they may start, for ``schedules`` and ``calendars``.  Without the product's code."""

import itertools

from trio_raft import Timeouts

TTL = 10.0

MINUTES = {"* * * * *": range(60), "*/2 * * * *": range(0, 60, 2), "1-59/2 * * * *": range(1, 60, 2)}
"""The instants of each expression."""

TIMEOUTS = Timeouts(heartbeat_timeout=4, election_timeout=4, retry_backoff=0.5, outcome_timeout=20, verify_interval=600)
"""Heartbeats and dials would take most of the CPU time."""


def bounds_for(timeouts):
    """A due run starts at most so many seconds after each of these has ended.  An outage ends with a leader."""
    steady, reconnect = 0.5 + timeouts.heartbeat_timeout / 5, 3 + 2 * timeouts.heartbeat_timeout
    dead = 1.05 * TTL + 2 * steady  # Log time may be slowed to meet the wall clocks.
    bounds = {"its due time": steady, "a deploy": steady + 0.5, "a death": dead + 2, "an outage": dead + reconnect}
    return bounds | {"a return": reconnect + steady}


def is_cron(rule):
    return isinstance(rule, str)


def instant_after(expression, time):
    return next(60.0 * minute for minute in itertools.count(int(time // 60) + 1) if minute % 60 in MINUTES[expression])
