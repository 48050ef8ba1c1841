"""The instants of a cron expression in a time zone.

cronsim knows the syntax and the calendar, and is given only local times without a zone.  Given a zone, it returns times
in the past from within a repeated hour, and skips some where the clocks change by half an hour.
"""

import bisect
import contextlib
import itertools
import math
import re
import reprlib
from collections.abc import Iterator
from datetime import UTC, datetime, tzinfo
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
LONGEST_EXPRESSION, LONGEST_ZONE = 320, 64
ADVICE = "Give minute, hour, day of month, month and day of week, such as '0 3 * * *'"

ZONE_NAME = re.compile(r"[A-Z][\w+-]*(/[A-Z][\w+-]*)*", re.ASCII)
"""The capitals exclude the files that differ by host or count leap seconds: localtime, posixrules and right/."""

SETTLED, CYCLE = 2100, 40
"""From this year on no zone's rules change, and every arrangement of dates and weekdays recurs in so many years."""

_REPR = reprlib.Repr()
_REPR.maxstring = 60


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
        self._fixed = not any(field.startswith("*") for field in self._expression.split()[:2])
        try:
            fires = any(self._search(datetime(SETTLED, 1, 1), reverse=False))
        except cronsim.CronSimError as error:
            raise InvalidArgument(f"cron {_REPR.repr(expression)} is invalid: {str(error).lower()}. {ADVICE}") from None
        if not fires:
            raise InvalidArgument(
                f"cron {_REPR.repr(expression)} never fires in {self.zone}: choose a day and a time that exist there"
            )

    def around(self, time: float) -> tuple[float, float]:
        """The latest instant up to ``time``, or 0.0, and the first one after it.  All are in Unix seconds."""
        now = math.floor(time)
        local = datetime.fromtimestamp(now, self.zone)
        # In a repeated hour, an earlier local time can lie ahead and a later one behind.  Otherwise these are equal.
        high, low = (now + _offset(local.replace(fold=fold)) for fold in (0, 1))
        latest, first = 0.0, math.inf
        for instants in self._search(_naive(high + 1), reverse=True):
            latest = max([latest, *(each for each in instants if each <= now)])
            if instants[-1] <= now:
                break
        for instants in self._search(_naive(low), reverse=False):
            first = min([first, *(each for each in instants if each > now)])
            if instants[0] > now:
                break
        return latest, first

    def _search(self, start: datetime, *, reverse: bool) -> Iterator[list[float]]:
        """The instants of each matching local time after or before ``start``, if it has any."""
        years = range(1969, max(start.year, SETTLED) + CYCLE + 1)
        matches = self._local_times(self._expression, start, reverse=reverse)
        return filter(None, map(self._instants, itertools.takewhile(lambda local: local.year in years, matches)))

    def _instants(self, local: datetime) -> list[float]:
        """When a local time fires, in order, by the rules of Debian's cron."""
        old, new = (local.replace(tzinfo=self.zone, fold=fold).timestamp() for fold in (0, 1))
        if old == new:
            return [old]
        if old < new:  # The clocks go back.
            return [old] if self._fixed else [old, new]
        if not self._fixed:
            return []
        # The clocks skip this time.  They jump between its readings by the new and the old offset.
        seconds = range(int(new), int(old) + 1)
        jump = bisect.bisect(seconds, local, key=lambda at: datetime.fromtimestamp(at, self.zone).replace(tzinfo=None))
        return [new + jump]


def _offset(local: datetime) -> float:
    return local.replace(tzinfo=UTC).timestamp() - local.timestamp()


def _naive(seconds: float) -> datetime:
    return datetime.fromtimestamp(seconds, UTC).replace(tzinfo=None)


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
