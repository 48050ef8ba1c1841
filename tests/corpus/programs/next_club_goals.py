"""A club with an enum behind ``Any``.  In the second version all tallies are defaultdicts, and coaches gain a dict."""

import enum
from collections import defaultdict
from dataclasses import dataclass, field
from typing import Any

import trio_raft


class Licence(enum.Enum):
    YOUTH = enum.auto()
    SENIOR = enum.auto()


def version(number):
    @dataclass
    class Player:
        goals: dict[str, int]

    @dataclass
    class Coach:
        licence: Any
        if number == 2:
            goals: dict[str, int] = field(default_factory=dict)

    class Club(trio_raft.Replicated):
        people: list[Player | Coach] = []

        @trio_raft.command
        def sign(self) -> None:
            self.people.append(Player(defaultdict(int)))

        @trio_raft.command
        def transfer(self, goals: dict[str, int]) -> None:
            self.people.append(Player(defaultdict(int, goals) if number == 2 else goals))

        @trio_raft.command
        def hire(self) -> None:
            self.people.append(Coach(Licence.SENIOR))

        @trio_raft.query
        def licences(self) -> list[str]:
            return [each.licence.name for each in self.people if isinstance(each, Coach)]

    return Club


MACHINE = version(1)
NEXT = version(2)


def use():
    yield MACHINE.sign()
    yield MACHINE.transfer({"cup": 0, "league": 4})
    yield MACHINE.hire()
    yield MACHINE.licences()


def use_next():
    yield NEXT.licences()
