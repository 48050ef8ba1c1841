"""The leader keeps a store's calendar on the wall clocks, which cron follows (``store/_machine/calendar.py``).

The leader compares the two in each heartbeat interval.  The calendar is right while it lies between the earliest and
the latest date that a majority vouches for, as for log time.  So one wrong clock among three changes nothing.

    the leader finds                                              and then
    the calendar wrong, by the same amount for PATIENCE_SECONDS   sets it to the nearest such date
    the calendar in doubt, and log time at the clocks             does that at once, because log time may have stepped
    the calendar in doubt otherwise                               confirms it
    log time slewed, or no longer slewed                          changes the calendar's rate, so that it keeps pace
"""

import math
from typing import NamedTuple

from trio_raft._guest import SLEW

TOLERANCE = 0.5
"""Seconds by which the calendar may be wrong."""

PATIENCE_SECONDS = 30.0
"""Clocks that are wrong for a shorter time, as between a boot and NTP's first answer, do not move the calendar."""

SAME_ERROR = 5.0
"""Seconds by which an error may change, and still count as the same."""


class Dates(NamedTuple):
    """These are the times that the leader reads at one moment, in seconds since 1970."""

    log_time: float
    earliest: float
    latest: float


class CalendarReading(NamedTuple):
    """This says how the calendar stands to log time."""

    offset: float
    """Seconds by which it is ahead."""
    rate: float
    """Its seconds in one second of log time."""
    is_in_doubt: bool
    """Does the store wait for this leader to set it?"""


class Setting(NamedTuple):
    """This is a correction of the calendar.  Its fields are as in ``CalendarReading``."""

    offset: float
    rate: float


class CalendarWatch:
    """This decides, during one leadership, when the calendar needs a correction."""

    def __init__(self) -> None:
        self._error = 0.0
        """The calendar's, when it was first seen."""
        self._wrong_since = math.inf
        """Log time."""

    def correction(self, calendar: CalendarReading | None, dates: Dates) -> Setting | None:
        """None if the store needs none now.  Without a use for its calendar, that is log time, and is only watched."""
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
        return time >= self._wrong_since + PATIENCE_SECONDS


def _error_of(time: float, dates: Dates) -> float:
    """Positive if it is ahead."""
    return time - max(dates.earliest, min(time, dates.latest))


def _rate_for(dates: Dates) -> float:
    """Real seconds in one second of log time."""
    skew = _error_of(dates.log_time, dates)
    if skew > TOLERANCE:
        return 1 / (1 - SLEW)
    if skew < -TOLERANCE:
        return 1 / (1 + SLEW)
    return 1.0
