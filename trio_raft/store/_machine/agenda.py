"""The schedules of one clock, in the order in which they are due."""

import math

from sortedcontainers import SortedList

from trio_raft.store._format.schedules import Schedule


class Agenda:
    """All times are those of its clock: log time for periods, and calendar time for cron."""

    def __init__(self) -> None:
        self.waiting = SortedList[tuple[float, str]]()
        """The names of those that are not due, each after the time at which it will be."""
        self.by_overdue = SortedList[tuple[float, str]]()
        """All names, each after the time at which it is overdue."""

    def __len__(self) -> int:
        return len(self.by_overdue)

    @property
    def first_due(self) -> float:
        """Of those that wait."""
        if not self.waiting:
            return math.inf
        due, _ = self.waiting[0]
        return due

    def count_overdue(self, time: float) -> int:
        return self.by_overdue.bisect_left((time, ""))

    def add(self, schedule: Schedule) -> None:
        self.by_overdue.add((schedule.overdue, schedule.name))
        if not schedule.is_due:
            self.waiting.add((schedule.due, schedule.name))

    def remove(self, schedule: Schedule) -> None:
        self.by_overdue.remove((schedule.overdue, schedule.name))
        if not schedule.is_due:
            self.waiting.remove((schedule.due, schedule.name))
