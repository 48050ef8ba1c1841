"""Orders that gain a currency in the second version, and whose constructor then links their parts back to them."""

from dataclasses import dataclass
from typing import Any

import trio_raft


@dataclass
class Address:
    city: str


class Prices(list):
    def total(self):
        return sum(self)


@dataclass
class Order:
    address: Address
    prices: Any


class Shop(trio_raft.Replicated):
    orders: dict[int, Order] = {}

    @trio_raft.command
    def order(self, number: int, city: str, prices: list[int]) -> int:
        self.orders[number] = Order(Address(city), Prices(prices))
        return self.orders[number].prices.total()


@dataclass
class PricedOrder:
    address: Address
    prices: Any
    currency: str = "EUR"

    def __post_init__(self):
        self.address.order = self
        self.prices.order = self


class NewShop(trio_raft.Replicated):
    orders: dict[int, PricedOrder] = {}

    @trio_raft.command
    def order(self, number: int, city: str, prices: list[int]) -> int:
        self.orders[number] = PricedOrder(Address(city), Prices(prices))
        return self.orders[number].prices.total()

    @trio_raft.query
    def currencies(self) -> list[tuple[str, str]]:
        return [(each.address.order.currency, each.prices.order.currency) for each in self.orders.values()]


MACHINE = Shop
NEXT = NewShop


def use():
    yield Shop.order(1, "Oslo", [3, 4])
    yield Shop.order(2, "Rome", [5])


def use_next():
    yield NewShop.currencies()
    yield NewShop.order(3, "Bern", [1, 2])
    yield NewShop.currencies()
