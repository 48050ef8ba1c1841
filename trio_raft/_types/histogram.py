"""Histograms of durations, for statistics."""

from bisect import bisect_left
from typing import ClassVar

import attrs


@attrs.define
class Histogram:
    """A histogram of durations, with fixed buckets."""

    BOUNDS: ClassVar[tuple[float, ...]] = (
        *(0.0001, 0.00025, 0.0005, 0.001, 0.0025, 0.005, 0.01, 0.025, 0.05),
        *(0.1, 0.25, 0.5, 1.0, 2.5, 5.0, 10.0, 60.0, 600.0),
    )
    """Seconds; the upper bound of each bucket but the last."""

    counts: list[int] = attrs.field(factory=lambda: [0] * (len(Histogram.BOUNDS) + 1))
    """The number of durations in each bucket; the counts are not cumulative."""
    seconds: float = 0.0
    """The sum of all durations."""

    def observe(self, seconds: float) -> None:
        """Count one duration."""
        self.counts[bisect_left(self.BOUNDS, seconds)] += 1
        self.seconds += seconds

    def copy(self) -> "Histogram":
        """Return a copy, which later observations do not change."""
        return Histogram(self.counts.copy(), self.seconds)
