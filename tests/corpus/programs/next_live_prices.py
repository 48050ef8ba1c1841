"""A menu that publishes its changes, and whose second version converts euros to cents at the switch."""

from dataclasses import dataclass

import trio_raft


@dataclass
class Priced:
    dish: str
    price: int


@dataclass
class Dropped:
    dish: str


class Menu(trio_raft.Replicated):
    message_type = Priced | Dropped
    prices: dict[str, int] = {}

    @trio_raft.command
    def raise_price(self, dish: str, euros: int) -> None:
        self.prices[dish] = self.prices.get(dish, 0) + self.amount_of(euros)
        self.publish("menu", Priced(dish, self.prices[dish]))

    @trio_raft.command
    def drop(self, dish: str) -> int:
        price = self.prices.pop(dish)
        self.publish("menu", Dropped(dish))
        self.publish("kitchen", Dropped(dish))
        return price

    @trio_raft.query
    def card(self) -> dict[str, int]:
        return self.prices

    def amount_of(self, euros):
        return euros


class NewMenu(Menu):
    state_version = 2

    def switch_version(self, entry):
        if self.state_version < 2 <= entry.version:
            self.prices = {dish: 100 * euros for dish, euros in self.prices.items()}

    def amount_of(self, euros):
        return euros if self.entry.version < 2 else 100 * euros


MACHINE = Menu
NEXT = NewMenu
SUBSCRIPTION = Menu.card(), "menu"


def use():
    yield Menu.raise_price("soup", 4)
    yield Menu.raise_price("fish", 9)
    yield Menu.drop("fish")
    yield Menu.drop("fish")
    yield Menu.card()


def use_next():
    yield NewMenu.card()
    yield NewMenu.raise_price("soup", 1)
    yield NewMenu.drop("soup")
