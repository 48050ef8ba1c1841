"""Weekly meetings in zones of zoneinfo, which keep their hour on the wall when summer time ends."""

from datetime import UTC, date, datetime, time, timedelta
from zoneinfo import ZoneInfo

import trio_raft


class Calendar(trio_raft.Replicated):
    meetings: dict[str, datetime] = {}

    @trio_raft.command
    def plan(self, title: str, day: date, hour: int, zone: str) -> None:
        self.meetings[title] = datetime.combine(day, time(hour), ZoneInfo(zone))

    @trio_raft.command
    def plan_at(self, title: str, instant: datetime, zone: str) -> None:
        self.meetings[title] = instant.astimezone(ZoneInfo(zone))

    @trio_raft.command
    def postpone(self, title: str, delay: timedelta) -> datetime:
        self.meetings[title] += delay
        return self.meetings[title].astimezone(UTC)

    @trio_raft.query
    def agenda(self, weeks: int) -> dict[str, list[str]]:
        return {
            title: [f"{start:%F %R %Z}", f"{start + timedelta(weeks=weeks):%F %R %z}"]
            for title, start in self.meetings.items()
        }


MACHINE = Calendar


def use():
    yield Calendar.plan("standup", date(2023, 10, 23), 9, "Europe/Berlin")
    yield Calendar.plan("review", date(2023, 10, 27), 16, "America/Chicago")
    yield Calendar.plan_at("first backup", datetime(2023, 10, 29, 0, 30, tzinfo=UTC), "Europe/Berlin")
    yield Calendar.plan_at("second backup", datetime(2023, 10, 29, 1, 30, tzinfo=UTC), "Europe/Berlin")
    yield Calendar.plan("picnic", date(2023, 10, 1), 12, "Europe/Atlantis")
    yield Calendar.agenda(1)
    yield Calendar.postpone("standup", timedelta(weeks=1))
    yield Calendar.postpone("review", timedelta(days=3))
    yield Calendar.agenda(2)
