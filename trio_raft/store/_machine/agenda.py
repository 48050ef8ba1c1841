"""An index of the schedules that follow the same clock, sorted by the time at which they are due."""

import math

from sortedcontainers import SortedList

from trio_raft.store._format.schedules import Schedule


class Agenda:
    """Schedules sorted by due time, all on one clock: log time for periods, or calendar time for cron."""

    def __init__(self) -> None:
        self.waiting = SortedList[tuple[float, str]]()
        """``(due time, name)`` of each schedule that is not due yet."""
        self.by_overdue = SortedList[tuple[float, str]]()
        """``(time at which it becomes overdue, name)`` of every schedule."""

    def __len__(self) -> int:
        return len(self.by_overdue)

    @property
    def first_due(self) -> float:
        """The earliest due time among the schedules that are not due yet; infinity if there are none."""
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
