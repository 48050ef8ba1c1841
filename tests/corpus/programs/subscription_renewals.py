"""Subscriptions that renew at local midnight, in zones of dateutil."""

from dataclasses import dataclass
from datetime import datetime

from dateutil import parser, tz
from dateutil.relativedelta import relativedelta

import trio_raft


@dataclass
class Subscription:
    due: datetime
    months: int


class Renewals(trio_raft.Replicated):
    subscriptions: dict[str, Subscription] = {}

    @trio_raft.command
    def subscribe(self, customer: str, day: str, zone: str, months: int) -> None:
        due = parser.isoparse(day).replace(tzinfo=tz.gettz(zone))
        self.subscriptions[customer] = Subscription(due, months)

    @trio_raft.command
    def renew(self, customer: str) -> str:
        subscription = self.subscriptions[customer]
        subscription.due += relativedelta(months=subscription.months)
        return subscription.due.astimezone(tz.UTC).isoformat()

    @trio_raft.query
    def upcoming(self) -> dict[str, list[str]]:
        return {
            name: [each.due.isoformat(), (each.due + relativedelta(months=each.months)).isoformat()]
            for name, each in self.subscriptions.items()
        }


MACHINE = Renewals


def use():
    yield Renewals.subscribe("ada", "2023-01-31", "Europe/London", 1)
    yield Renewals.subscribe("bob", "2023-02-15", "Australia/Sydney", 3)
    yield Renewals.subscribe("eve", "2023-02-30", "Asia/Tokyo", 12)
    yield Renewals.renew("ada")
    yield Renewals.upcoming()
    yield Renewals.renew("bob")
    yield Renewals.renew("ada")
    yield Renewals.upcoming()
