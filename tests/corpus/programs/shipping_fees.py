"""Parcels with a lock and a cached fee, which the constructor waives for light ones."""

import threading
from dataclasses import dataclass
from functools import cached_property

import trio_raft


@dataclass
class Parcel:
    weight: int

    def __post_init__(self):
        self.lock = threading.Lock()
        if self.weight < 5:
            self.fee = 0

    @cached_property
    def fee(self):
        return 2 * self.weight


class Depot(trio_raft.Replicated):
    parcels: list[Parcel] = []

    @trio_raft.command
    def accept(self, weight: int) -> None:
        self.parcels.append(Parcel(weight))

    @trio_raft.command
    def end_waiver(self, number: int) -> None:
        del self.parcels[number].fee

    @trio_raft.query
    def fees(self) -> list[int]:
        return [each.fee for each in self.parcels]


MACHINE = Depot


def use():
    for weight in 3, 8, 4:
        yield Depot.accept(weight)
    yield Depot.fees()
    yield Depot.end_waiver(2)
    yield Depot.fees()
