"""The instants of a cron expression in a time zone.

cronsim knows the syntax and the calendar, and is given only local times without a zone.  Given a zone, it returns times
in the past from within a repeated hour, and skips some where the clocks change by half an hour.  Here a local time that
matches fires by the rules of Debian's cron::

    the clocks show it    a fixed time                minute or hour begins with ``*``
    once                  then                        then
    twice                 the first time              both times
    never                 when the clocks jump        not at all
"""

import bisect
import contextlib
import math
import re
import reprlib
from collections.abc import Iterator
from datetime import UTC, datetime, timedelta, tzinfo
from typing import NamedTuple
from zoneinfo import ZoneInfo, ZoneInfoNotFoundError

from trio_raft.store._errors import InvalidArgument

ALIASES = {
    "@HOURLY": "0 * * * *",
    "@DAILY": "0 0 * * *",
    "@MIDNIGHT": "0 0 * * *",
    "@WEEKLY": "0 0 * * 0",
    "@MONTHLY": "0 0 1 * *",
    "@YEARLY": "0 0 1 1 *",
    "@ANNUALLY": "0 0 1 1 *",
}
LONGEST_EXPRESSION = 320
LONGEST_ZONE = 64
ADVICE = "Give minute, hour, day of month, month and day of week, such as '0 3 * * *'"

ZONE_NAME = re.compile(r"[A-Z][\w+-]*(/[A-Z][\w+-]*)*", re.ASCII)
"""The capitals exclude the files that differ by host or count leap seconds: localtime, posixrules and right/."""

FIRST_YEAR = 1969
"""In some zones, Unix time begins in it."""

SETTLED_YEAR = 2100
"""From this year on, no zone's rules change."""

CYCLE_YEARS = 40
"""Every arrangement of dates and weekdays recurs within so many years."""

_REPR = reprlib.Repr()
_REPR.maxstring = 60


class Around(NamedTuple):
    """The instants on both sides of a time, in Unix seconds."""

    latest: float
    """Up to that time; 0.0 if there is none."""
    following: float


class Cron:
    """A checked expression and its zone.  It reads no clock."""

    def __init__(self, expression: str, zone: str | ZoneInfo | None) -> None:
        self._expression = _normalized(expression)
        self.zone = _zone(zone)
        self.text = f"{self._expression} {self.zone}"
        try:
            import cronsim  # noqa: PLC0415
        except ModuleNotFoundError:
            raise ModuleNotFoundError("cron needs cronsim: pip install 'trio-raft[cron]'", name="cronsim") from None
        self._local_times = cronsim.CronSim
        minute, hour, *_ = self._expression.split()
        self._is_fixed_time = not minute.startswith("*") and not hour.startswith("*")
        try:
            fires = any(self._search(datetime(SETTLED_YEAR, 1, 1), reverse=False))
        except cronsim.CronSimError as error:
            raise InvalidArgument(f"cron {_REPR.repr(expression)} is invalid: {str(error).lower()}. {ADVICE}") from None
        if not fires:
            raise InvalidArgument(
                f"cron {_REPR.repr(expression)} never fires in {self.zone}: choose a day and a time that exist there"
            )

    def around(self, time: float) -> Around:
        """``time``: Unix seconds."""
        now = math.floor(time)
        return Around(self._latest(now), self._following(now))

    # In a repeated hour, an earlier local time can lie ahead and a later one behind.  So each search begins at the
    # farther of the two readings of the clock, and goes on until a local time lies wholly on its side.

    def _latest(self, now: int) -> float:
        latest = 0.0
        for instants in self._search(self._reading(now, fold=0) + timedelta(seconds=1), reverse=True):
            past = [each for each in instants if each <= now]
            latest = max([latest, *past])
            if past == instants:
                break
        return latest

    def _following(self, now: int) -> float:
        following = math.inf
        for instants in self._search(self._reading(now, fold=1), reverse=False):
            future = [each for each in instants if each > now]
            following = min([following, *future])
            if future == instants:
                break
        return following

    def _reading(self, now: int, *, fold: int) -> datetime:
        """The local time.  In a repeated hour, by the offset before the change (``fold=0``) or after it."""
        local = datetime.fromtimestamp(now, self.zone).replace(fold=fold)
        offset = local.replace(tzinfo=UTC).timestamp() - local.timestamp()
        return _local_time(now + offset, UTC)

    def _search(self, start: datetime, *, reverse: bool) -> Iterator[list[float]]:
        """The instants of each matching local time after or before ``start``, if it has any."""
        last_year = max(start.year, SETTLED_YEAR) + CYCLE_YEARS
        for local in self._local_times(self._expression, start, reverse=reverse):
            if not FIRST_YEAR <= local.year <= last_year:
                return
            if instants := self._instants(local):
                yield instants

    def _instants(self, local: datetime) -> list[float]:
        """When a local time fires, in order, by the table at the top of this module."""
        by_old_offset = local.replace(tzinfo=self.zone, fold=0).timestamp()
        by_new_offset = local.replace(tzinfo=self.zone, fold=1).timestamp()
        if by_old_offset == by_new_offset:
            return [by_old_offset]
        if by_old_offset < by_new_offset:  # The clocks go back.
            return [by_old_offset] if self._is_fixed_time else [by_old_offset, by_new_offset]
        if not self._is_fixed_time:
            return []
        # The clocks skip this time.  They jump at one of these seconds.
        seconds = range(int(by_new_offset), int(by_old_offset) + 1)
        jump = bisect.bisect(seconds, local, key=lambda second: _local_time(second, self.zone))
        return [by_new_offset + jump]


def _local_time(seconds: float, zone: tzinfo) -> datetime:
    return datetime.fromtimestamp(seconds, zone).replace(tzinfo=None)


def _normalized(expression: object) -> str:
    if not isinstance(expression, str):
        raise TypeError(f"cron must be a str, not {type(expression).__name__}. {ADVICE}")
    text = " ".join(expression.upper().split())
    text = ALIASES.get(text, text)
    if len(text) > LONGEST_EXPRESSION:
        problem = f"is longer than {LONGEST_EXPRESSION} characters. Use ranges and steps, such as 0-30/5"
    elif not expression.isascii():
        problem = f"has a character that is not ASCII. {ADVICE}"
    elif len(text.split()) == 6:
        problem = f"has six fields. For a period in seconds, use every. {ADVICE}"
    elif len(text.split()) != 5:
        problem = f"has neither five fields nor a known name like '@daily'. {ADVICE}"
    else:
        return text
    raise InvalidArgument(f"cron {_REPR.repr(expression)} {problem}")


def _zone(zone: object) -> tzinfo:
    if zone is None:
        return UTC
    # Other processes know the zone only by its name.
    name = zone.key if isinstance(zone, ZoneInfo) else zone
    if not isinstance(name, str):
        raise TypeError(f"zone must be a name such as 'Europe/Berlin' or a ZoneInfo with a key, not {_REPR.repr(zone)}")
    if name == "UTC":
        return UTC
    if len(name) <= LONGEST_ZONE and ZONE_NAME.fullmatch(name):
        with contextlib.suppress(ZoneInfoNotFoundError, ValueError, OSError):
            return ZoneInfo(name)
    raise InvalidArgument(
        f"zone {_REPR.repr(name)} is unknown. Give an IANA name such as 'Europe/Berlin'; "
        "a host without the time zone database needs pip install 'trio-raft[cron]'"
    )
