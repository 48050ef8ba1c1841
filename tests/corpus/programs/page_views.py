"""Page views by site and day in a nested defaultdict, which queries read with keys that may be missing."""

from collections import defaultdict
from datetime import date

import trio_raft


class Views(trio_raft.Replicated):
    views: defaultdict[str, defaultdict[date, int]] = defaultdict(lambda: defaultdict(int))

    @trio_raft.command
    def record(self, site: str, day: date, count: int = 1) -> int:
        self.views[site][day] += count
        return self.views[site][day]

    @trio_raft.query
    def on(self, site: str, day: date) -> int:
        return self.views[site][day]

    @trio_raft.query
    def report(self) -> list[tuple[str, date, int]]:
        return sorted((site, day, count) for site, days in self.views.items() for day, count in days.items() if count)


MACHINE = Views


def use():
    monday, tuesday = date(2024, 5, 6), date(2024, 5, 7)
    yield Views.record("blog", monday)
    yield Views.record("shop", monday, 4)
    yield Views.on("blog", tuesday)
    yield Views.record("blog", monday)
    yield Views.on("wiki", monday)
    yield Views.record("wiki", tuesday, 2)
    yield Views.record("shop", tuesday)
    yield Views.on("shop", monday)
    yield Views.report()
