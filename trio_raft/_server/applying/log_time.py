"""The leader writes *log time* into every entry, so that all members agree on what expires (C2, ``docs/leases.md``).

A lease is safe if log time never runs much faster than real time.  A timestamp is useful if log time is close to the
date.  So log time is a clock that is disciplined, as by NTP: monotonic *timers* drive it, and the *dates* of the voters
only steer it, by at most ``SLEW``.

* Every reply to a heartbeat or a vote request tells a date.  Log time speeds up only if a majority of the dates is
  ahead of it, and slows down only if a majority is behind.  So one wrong date among three changes nothing.
* Every heartbeat tells the log time, and the followers keep it running on their own timers.  So the next leader goes on
  without a step.  A candidate that has just restarted learns it from its voters.
* A timer may jump, too.  Dates must confirm a long gap, such as a pause, and commands wait for them.

Log time steps to the date only if no timer has kept it, because all servers of a quorum have restarted.

House rule: nothing else decides what expires.  Servers that look at their own clocks would disagree.
"""

import math
from collections.abc import Callable

from trio_raft._runtime.environment import Clock
from trio_raft._server.members.features import MemberFeatures
from trio_raft._types.configuration import Configuration
from trio_raft._types.entry import NO_TIME, SLEW, LogTime, log_time, seconds_of
from trio_raft._types.messages import Feature, ServerId

RESOLUTION = 0.05
"""Seconds for which the leader gives new commands the same log time."""

AGREEMENT = 0.25
"""Seconds by which two clocks may differ and still agree."""


class LogClock:
    """Every member keeps this clock running, so that it can stamp entries as soon as it leads.

    It holds the log time and the members' dates, as this server knows them.  Timer values are ``now_for_leases``.
    """

    def __init__(self, own_id: ServerId, clock: Clock, features: MemberFeatures, *, trusted_for: float) -> None:
        """``trusted_for``: seconds for which the timer is believed without new dates."""
        self._own_id = own_id
        self._clock = clock
        self._features = features
        self._trusted_for = trusted_for
        self.newest = NO_TIME
        """No entry that this server ever had in its log is later."""
        self.skew = 0.0
        """Seconds by which log time was ahead of the dates of a majority at the last ``read``; negative if behind."""
        self.dates = 0.0, 0.0
        """The earliest and the latest date that a majority vouched for at the last ``read``."""
        self._seconds = 0.0
        """The log time at some moment."""
        self._set_at = -math.inf
        """The timer then."""
        self._followed_at = -math.inf
        self._dates: dict[ServerId, tuple[float, float]] = {}
        """The last date that each member told, and the timer when it was asked."""
        self._undecided_since = math.inf
        """Since when ``read`` waits for a date that decides between others."""
        self.next_expiry: Callable[[], float] = lambda: math.inf
        """The log time, in seconds, at which the next session or lease expires.  ``MachineTime`` sets this."""
        self.machine_expires = False
        """Does the machine define ``expire``?  ``MachineTime`` sets this, too."""

    def note_date(self, member: ServerId, seconds: float, *, asked_at: float) -> None:
        """The clock of this member showed so many seconds since 1970 when it replied; 0 if it did not say."""
        self._dates[member] = seconds or self._clock.wall_time(), asked_at

    def note_entry(self, time: LogTime) -> None:
        """The log has an entry with this time, from another server or from before the start."""
        self.newest = max(self.newest, time)

    def follow_leader(self, seconds: float) -> None:
        """A heartbeat told the log time; 0 if the leader does not know it."""
        if seconds:
            now = self._clock.now_for_leases()
            # It may have waited ever since the one before, for example during a pause of this process.
            delay = min(sum(self.last_known()) - seconds, now - self._followed_at)
            self._set(seconds, now - delay if delay > AGREEMENT else now)
            self._followed_at = now

    def follow_voter(self, seconds: float, age: float) -> None:
        """A voter told what its ``last_known`` returns."""
        if seconds > self._seconds:
            self._set(seconds, self._clock.now_for_leases() - age)

    def last_known(self) -> tuple[float, float]:
        """A log time in seconds since 1970, and how many seconds ago that was.  Both are 0 after a start."""
        return self._seconds, self._seconds and self._clock.now_for_leases() - self._set_at

    def estimate(self) -> float:
        """The present log time, in seconds since 1970.  Never earlier than an entry.  Any thread may ask."""
        return max(sum(self.last_known()) or self._clock.wall_time(), seconds_of(self.newest))

    def read(self, configuration: Configuration) -> LogTime | None:
        """The log time of the leader's next entries; None until more dates have arrived.

        The log gets its first time only when every member can read it.
        """
        if self.newest == NO_TIME and self._features.lacking(Feature.LOG_TIME, configuration.members):
            return NO_TIME
        now = self._clock.now_for_leases()
        dates = self._dates_at(now)
        elapsed = now - self._set_at
        earliest = configuration.quorum_value(dates)
        negated = configuration.quorum_value({member: -date for member, date in dates.items()})
        if earliest is None or negated is None:
            return None
        latest = -negated
        if elapsed > self._trusted_for and latest - earliest > AGREEMENT:
            # What is not counted of the gap now is made up only slowly.  The next date may tell which one is wrong.
            self._undecided_since = min(self._undecided_since, now)
            if now - self._undecided_since < self._trusted_for / 2:
                return None
        seconds = max(self._steered(elapsed, earliest, latest), seconds_of(self.newest))
        self._set(seconds, now)
        self.skew = seconds - _clamp(seconds, earliest, latest)
        self.dates = earliest, latest
        self.newest = max(self.newest, log_time(seconds))
        return self.newest

    def _steered(self, elapsed: float, earliest: float, latest: float) -> float:
        """The log time after so many seconds.  A majority of the dates is at least ``earliest``, at most ``latest``."""
        certain = min(elapsed, self._trusted_for)
        if latest < self._seconds:
            # If log time waited for dates that were set back, leases would not end for hours or years.
            return self._seconds + certain * (1 - SLEW)
        return min(_clamp(self._seconds + certain, earliest, latest), self._seconds + elapsed * (1 + SLEW))

    def _dates_at(self, now: float) -> dict[ServerId, float]:
        """The dates of the members that were asked lately.  Each has gone on since, but not known by how much."""
        own = self._clock.wall_time()
        return {self._own_id: own} | {
            member: _clamp(own, date, date + (now - asked_at))
            for member, (date, asked_at) in self._dates.items()
            if now - asked_at <= self._trusted_for
        }

    def _set(self, seconds: float, at: float) -> None:
        self._seconds = seconds
        self._set_at = at
        self._undecided_since = math.inf


def _clamp(value: float, lowest: float, highest: float) -> float:
    return max(lowest, min(value, highest))
