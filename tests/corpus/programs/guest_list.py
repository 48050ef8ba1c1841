"""A guest list whose keys are a subclass of str that ignores case, and whose default meal is a shared constant."""

from dataclasses import dataclass

import trio_raft


class Name(str):
    def __eq__(self, other):
        return self.casefold() == other.casefold()

    def __hash__(self):
        return hash(self.casefold())


@dataclass(frozen=True)
class Meal:
    dish: str


UNDECIDED = Meal("soup")


class Party(trio_raft.Replicated):
    guests: dict[str, Meal] = {}

    @trio_raft.command
    def invite(self, name: str) -> int:
        self.guests.setdefault(Name(name), UNDECIDED)
        return len(self.guests)

    @trio_raft.command
    def choose(self, name: str, dish: str) -> None:
        self.guests[Name(name)] = Meal(dish)

    @trio_raft.query
    def menu(self) -> list[tuple[str, str, bool]]:
        return [(str(name), meal.dish, meal is UNDECIDED) for name, meal in self.guests.items()]


MACHINE = Party


def use():
    for name in ("Ada", "Bob", "ADA", "Eve"):
        yield Party.invite(name)
    yield Party.choose("bob", "fish")
    yield Party.menu()
    yield Party.choose("EVE", "soup")
    yield Party.invite("ada")
    yield Party.menu()
