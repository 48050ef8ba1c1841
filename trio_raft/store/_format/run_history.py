"""Which of a cron schedule's times, or *instants*, have had their run, so that none runs twice if clocks go back.

The latest run would not tell that.  After a few minutes on a clock that was eight hours ahead, the eight hours between
must still get their runs.  So the instants are kept as *spans*, and each missed instant begins a new one.

House rule: snapshots hold these tuples field by field.  A new field goes at the end, with a default.
"""

from collections.abc import Iterable, Sequence
from itertools import pairwise
from math import inf, nextafter
from typing import Any, NamedTuple

MAX_SPANS = 8
"""The most spans (ranges of consecutive runs) in the history of a cron schedule.

Beyond this, the two closest spans of the earlier half are joined, and the times between them count as run.  A later gap
may be one that a wrong clock has left, and that the calendar is about to pass again.
"""

WEEK = 7 * 86400.0
"""Seconds in a week.  A recorded run that lies further in the future is forgotten.

It was made on a clock with the wrong month or year, and must not silence its schedule until then.
"""


class Span(NamedTuple):
    """A range of consecutive cron times that have all had their run, in calendar time."""

    first: float
    last: float
    following: float
    """The next time after ``last`` that the cron expression matches."""


class RunHistory(NamedTuple):
    """The record of which times of one cron schedule have had their run.  A time of 0 stands for none."""

    spans: tuple[Span, ...] = ()
    """The ranges of cron times that have had their run, sorted and not overlapping."""
    since: float = 0.0
    """The log time at which the schedule got its current cron expression."""
    forgotten: tuple[float, ...] = ()
    """The last cron time of each range of runs that was dropped for lying over a week in the future.

    These times are kept because it may be the current date that is wrong.
    """
    forgotten_until: float = 0.0
    """The log time until which the cron times in ``forgotten`` still count as having run."""

    def has_run(self, instant: float, log_time: float) -> bool:
        return self._is_recalled(instant, log_time) or any(span.first <= instant <= span.last for span in self.spans)

    def with_recalled(self, instant: float, following: float, log_time: float) -> "RunHistory":
        """Return the history with ``instant`` recorded as run again, if it was recently dropped as too far ahead.

        If the calendar is back at that time so soon, it was the earlier date that was wrong.
        """
        if not self._is_recalled(instant, log_time):
            return self
        return self.with_spans([Span(instant, instant, following)])

    def _is_recalled(self, instant: float, log_time: float) -> bool:
        return instant in self.forgotten and log_time < self.forgotten_until

    def first_owed(self, date: float) -> float:
        """Return the time from which runs are still to be made, if the calendar is set back to ``date``."""
        earlier = [span for span in self.spans if span.first <= date]
        if not earlier:
            return date
        return min(earlier[-1].following, date)

    def with_spans(self, spans: Iterable[Span]) -> "RunHistory":
        joined: list[Span] = []
        for span in sorted([*self.spans, *spans]):
            if joined and span.first <= joined[-1].following:
                joined[-1] = _join(joined[-1], span)
            else:
                joined.append(span)
        while len(joined) > MAX_SPANS:
            gaps = [later.first - earlier.last for earlier, later in pairwise(joined[: MAX_SPANS // 2 + 1])]
            place = gaps.index(min(gaps))
            joined[place : place + 2] = [_join(joined[place], joined[place + 1])]
        return self._replace(spans=tuple(joined))

    def without(self, instant: float) -> "RunHistory":
        """Return the history with ``instant`` no longer counted as run, because its run was given back unused."""
        spans: list[Span] = []
        for span in self.spans:
            if not span.first <= instant <= span.last:
                spans.append(span)
                continue
            if span.first < instant:
                spans.append(Span(span.first, nextafter(instant, 0), following=instant))
            if instant < span.last:
                spans.append(span._replace(first=nextafter(instant, inf)))
        return self._replace(spans=tuple(spans))

    def without_far_future(self, date: float, log_time: float) -> "RunHistory":
        """Return the history with every span that ends over a week after ``date`` dropped, or cut off at ``date``."""
        near = [span for span in self.spans if span.last <= date + WEEK]
        far = self.spans[len(near) :]
        if not far:
            return self
        if far[0].first <= date:
            near.append(Span(far[0].first, last=date, following=date))
        forgotten = tuple(span.last for span in far)
        return self._replace(spans=tuple(near), forgotten=forgotten, forgotten_until=log_time + WEEK)


def _join(earlier: Span, later: Span) -> Span:
    if later.last < earlier.last:
        return earlier
    return later._replace(first=earlier.first)


def history_in(fields: Sequence[Any]) -> RunHistory:
    """Build a ``RunHistory`` from its fields as msgpack has decoded them."""
    plain = RunHistory(*fields)
    return plain._replace(spans=tuple(Span(*span) for span in plain.spans), forgotten=tuple(plain.forgotten))
