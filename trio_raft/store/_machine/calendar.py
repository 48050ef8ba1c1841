"""Calendar time: the date by the members' wall clocks, as a function of log time.  Cron follows it.

Log time never goes back, and meets corrected clocks only slowly.  So the leader tells the store the difference
(``store/_host/calendar_watch.py``).  While all clocks were always right, the two times are equal.

Log time steps forward to the wall clocks when all members restart.  A calendar that was ahead of it would step beyond
them, and so would one that runs faster.  In a later term such a calendar is *in doubt*, and no cron run starts until
the leader has set it again.

House rule: snapshots hold this tuple field by field.
"""

from typing import NamedTuple

_ROUNDING = 0.001

_GAIN_WHILE_WAITING = 2.0
"""Seconds.  Its rate takes the calendar at most so far ahead while the leader waits whether the clocks stay back."""


class Calendar(NamedTuple):
    offset: float = 0.0
    """Seconds by which it was ahead of log time when it was set."""
    rate: float = 1.0
    """Its seconds in one second of log time."""
    set_at: float = 0.0
    """Log time."""
    term: int = 0
    """In which it was set."""
    is_in_doubt: bool = False

    @property
    def is_log_time(self) -> bool:
        return not self.offset and self.rate == 1

    def offset_at(self, log_time: float) -> float:
        offset = self.offset + (log_time - self.set_at) * (self.rate - 1)
        if self.offset < 0:
            return min(offset, 0.0)  # In a long pause, log time meets the clocks before a leader can change the rate.
        return offset

    def date_at(self, log_time: float) -> float:
        return log_time + self.offset_at(log_time)

    def log_time_of(self, date: float) -> float:
        """At which ``date_at`` has certainly reached this date."""
        if self.is_log_time:
            return date
        log_time = self.set_at + (date - self.set_at - self.offset) / self.rate + _ROUNDING
        if self.offset < 0:
            return max(log_time, date)
        return log_time

    def in_term(self, term: int, log_time: float) -> "Calendar":
        is_ahead = self.offset > 0 or self.offset_at(log_time) > _GAIN_WHILE_WAITING
        if is_ahead and term != self.term:
            return self._replace(is_in_doubt=True)
        return self
