"""Which instants of a cron schedule have had their run.  So none runs twice when the calendar goes back.

The latest run would not tell that.  After a few minutes on a clock that was eight hours ahead, the eight hours between
must still get their runs.  So the instants are kept as *spans*, and each missed instant begins a new one.

House rule: snapshots hold these tuples field by field.  A new field goes at the end, with a default.
"""

from collections.abc import Iterable, Sequence
from itertools import pairwise
from math import inf, nextafter
from typing import Any, NamedTuple

MOST_SPANS = 8
"""Instead of one more, the two closest of the earlier half are joined.  The instants between them then count as run.

A later gap may be one that a wrong clock has left, and that the calendar is about to pass again.
"""

WEEK = 7 * 86400.0
"""A run that lies further ahead was made in a wrong month or year.  It must not silence its schedule until then."""


class Span(NamedTuple):
    """Instants in a row, in calendar time."""

    first: float
    last: float
    following: float
    """The instant after ``last``."""


class RunHistory(NamedTuple):
    """Of one schedule.  A time of 0 stands for none."""

    spans: tuple[Span, ...] = ()
    """In order, and apart."""
    since: float = 0.0
    """The log time at which the schedule got its expression."""
    forgotten: tuple[float, ...] = ()
    """The last instant of each span that was more than a week ahead.  Perhaps it is the present time that is wrong."""
    forgotten_until: float = 0.0
    """Until this log time, those instants still count as run."""

    def has_run(self, instant: float, log_time: float) -> bool:
        return self._is_recalled(instant, log_time) or any(span.first <= instant <= span.last for span in self.spans)

    def with_recalled(self, instant: float, following: float, log_time: float) -> "RunHistory":
        """If the calendar is back at a forgotten instant so soon, it was the other date that was wrong."""
        if not self._is_recalled(instant, log_time):
            return self
        return self.with_spans([Span(instant, instant, following)])

    def _is_recalled(self, instant: float, log_time: float) -> bool:
        return instant in self.forgotten and log_time < self.forgotten_until

    def first_owed(self, date: float) -> float:
        """From when on instants lack their run, if the calendar goes back to this date."""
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
        while len(joined) > MOST_SPANS:
            gaps = [later.first - earlier.last for earlier, later in pairwise(joined[: MOST_SPANS // 2 + 1])]
            place = gaps.index(min(gaps))
            joined[place : place + 2] = [_join(joined[place], joined[place + 1])]
        return self._replace(spans=tuple(joined))

    def without(self, instant: float) -> "RunHistory":
        """Its run was given back."""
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
        """Cut each span at this date that ends more than a week after it."""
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
    """From its unpacked fields."""
    plain = RunHistory(*fields)
    return plain._replace(spans=tuple(Span(*span) for span in plain.spans), forgotten=tuple(plain.forgotten))
