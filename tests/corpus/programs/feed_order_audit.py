"""A feed that audits orders as they were placed, although the class keeps and later changes their records."""

from dataclasses import asdict, dataclass, field
from decimal import Decimal

import trio_raft


@dataclass
class Order:
    table: int
    dishes: list[str] = field(default_factory=list)
    tip: Decimal = Decimal("0.00")


class Kitchen(trio_raft.Replicated):
    orders: list[Order] = []

    @trio_raft.command
    def place(self, order: Order) -> int:
        order.dishes.sort()
        self.orders.append(order)
        return len(self.orders) - 1

    @trio_raft.command
    def serve(self, number: int) -> str:
        return self.orders[number].dishes.pop()

    @trio_raft.query
    def open_orders(self) -> list[Order]:
        return self.orders


MACHINE = Kitchen


def follow(change):
    if isinstance(change.command, Kitchen.place):
        return asdict(change.command.order)
    return change.command.number


def use():
    first = yield Kitchen.place(Order(4, ["soup", "bread", "fish"], Decimal("2.50")))
    second = yield Kitchen.place(Order(7, ["tea"]))
    yield Kitchen.serve(first)
    yield Kitchen.serve(second)
    yield Kitchen.serve(second)
    yield Kitchen.place(Order(4))
    yield Kitchen.serve(first)
    yield Kitchen.open_orders()
