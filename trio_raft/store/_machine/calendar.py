"""Calendar time: the time on the members' wall clocks, as a function of log time.  Cron follows it.

Log time never goes back, and converges on corrected clocks only slowly.  So the leader tells the store the difference
(``store/_host/calendar_watch.py``).  While all clocks were always right, the two times are equal.

Log time steps forward to the wall clocks when all members restart.  A calendar that was ahead of log time would then
overshoot the clocks, and so would one that runs faster.  In a later term such a calendar is *in doubt*, and no cron run
starts until the leader has set it again.

House rule: snapshots hold ``Calendar`` field by field.
"""

from typing import NamedTuple

_ROUNDING = 0.001

_GAIN_WHILE_WAITING = 2.0
"""The most seconds that the calendar gains on log time while the leader waits to see if set-back clocks stay back."""


class Calendar(NamedTuple):
    offset: float = 0.0
    """Seconds by which calendar time was ahead of log time when the leader set the calendar."""
    rate: float = 1.0
    """Seconds of calendar time that pass in one second of log time."""
    set_at: float = 0.0
    """The log time at which the leader last set the calendar."""
    term: int = 0
    """The Raft term in which the leader last set the calendar."""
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
        """Return the log time by which calendar time has certainly reached ``date``: the inverse of ``date_at``."""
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
