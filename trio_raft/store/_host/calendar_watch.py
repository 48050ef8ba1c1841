"""The leader keeps a store's calendar on the wall clocks, which cron follows (``store/_machine/calendar.py``).

The leader compares the two in each heartbeat interval.  The calendar is right while it lies between the earliest and
the latest wall-clock time that a majority vouches for, as for log time.  So one wrong clock among three changes
nothing.

    the leader finds                                              and then
    the calendar off by one amount for CORRECT_AFTER_SECONDS      sets it to the nearest such date
    the calendar in doubt, and log time at the clocks             does that at once, because log time may have stepped
    the calendar in doubt otherwise                               confirms it
    log time slewed, or no longer slewed                          changes the calendar's rate, so that it keeps pace
"""

import math
from typing import NamedTuple

from trio_raft._guest import SLEW

TOLERANCE = 0.5
"""Seconds by which the store's calendar may differ from the wall clocks, and still count as right."""

CORRECT_AFTER_SECONDS = 30.0
"""Seconds for which the store's calendar must differ from the wall clocks before the leader corrects it.

So clocks that are wrong only briefly, as between a boot and NTP's first answer, do not move the calendar.
"""

SAME_ERROR = 5.0
"""Seconds by which the calendar's offset from the wall clocks may vary, and still count as one lasting error."""


class Dates(NamedTuple):
    """Log time, and the range of wall-clock times that a majority vouches for, at one moment, as Unix times."""

    log_time: float
    earliest: float
    latest: float


class CalendarReading(NamedTuple):
    """How the store's calendar, the clock that cron follows, currently relates to log time."""

    offset: float
    """Seconds by which calendar time is ahead of log time."""
    rate: float
    """Seconds of calendar time that pass in one second of log time."""
    is_in_doubt: bool
    """Whether the store holds back cron runs until this leader has set the calendar."""


class Setting(NamedTuple):
    """A correction of the store's calendar: its new offset from log time, and its rate, as in ``CalendarReading``."""

    offset: float
    rate: float


class CalendarWatch:
    """Decides, during one leadership, when the store's calendar must be corrected to match the wall clocks."""

    def __init__(self) -> None:
        self._error = 0.0
        """Seconds by which the calendar was ahead of the wall clocks when its current error was first seen."""
        self._wrong_since = math.inf
        """The log time at which the calendar's current error was first seen; infinity while the calendar is right."""

    def correction(self, calendar: CalendarReading | None, dates: Dates) -> Setting | None:
        """Return the correction that the store's calendar needs now, or None.

        ``calendar`` is None if the store has no use for one.  It then equals log time, and its error is only tracked.
        """
        offset = 0.0 if calendar is None else calendar.offset
        error = _error_of(dates.log_time + offset, dates)
        has_lasted = self._has_lasted(error, dates.log_time)
        if calendar is None:
            return None
        rate = _rate_for(dates)
        if has_lasted or (calendar.is_in_doubt and rate == 1):
            offset -= error
        elif rate == calendar.rate and not calendar.is_in_doubt:
            return None
        if rate == 1 and abs(offset) <= 2 * TOLERANCE:
            offset = 0.0  # Log time has met the clocks.
        return Setting(offset, rate)

    def _has_lasted(self, error: float, time: float) -> bool:
        if abs(error) <= TOLERANCE:
            self._wrong_since = math.inf
        elif self._wrong_since == math.inf or abs(error - self._error) > SAME_ERROR:
            self._wrong_since = time
            self._error = error
        return time >= self._wrong_since + CORRECT_AFTER_SECONDS


def _error_of(time: float, dates: Dates) -> float:
    """Return the seconds by which ``time`` is outside the wall clocks' range in ``dates``; positive if it is ahead."""
    return time - max(dates.earliest, min(time, dates.latest))


def _rate_for(dates: Dates) -> float:
    """Return how many real seconds pass in one second of log time, which is slewed towards the wall clocks."""
    skew = _error_of(dates.log_time, dates)
    if skew > TOLERANCE:
        return 1 / (1 - SLEW)
    if skew < -TOLERANCE:
        return 1 / (1 + SLEW)
    return 1.0
