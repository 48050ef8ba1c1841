"""Parcels whose record gains a field in the second version, which __post_init__ computes from the others."""

from dataclasses import dataclass, field

import trio_raft


@dataclass
class Box:
    width: int
    height: int


class Depot(trio_raft.Replicated):
    boxes: dict[str, Box] = {}

    @trio_raft.command
    def store(self, label: str, width: int, height: int) -> None:
        self.boxes[label] = Box(width, height)

    @trio_raft.query
    def areas(self) -> dict[str, int]:
        return {label: box.width * box.height for label, box in self.boxes.items()}


@dataclass
class MeasuredBox:
    width: int
    height: int
    area: int = field(init=False)

    def __post_init__(self):
        self.area = self.width * self.height


class NewDepot(trio_raft.Replicated):
    boxes: dict[str, MeasuredBox] = {}

    @trio_raft.command
    def store(self, label: str, width: int, height: int) -> None:
        self.boxes[label] = MeasuredBox(width, height)

    @trio_raft.query
    def areas(self) -> dict[str, int]:
        return {label: box.area for label, box in self.boxes.items()}


MACHINE = Depot
NEXT = NewDepot


def use():
    for label, width, height in [("lamp", 2, 5), ("rug", 9, 1), ("lamp", 3, 5)]:
        yield Depot.store(label, width, height)
    yield Depot.areas()


def use_next():
    yield NewDepot.areas()
    yield NewDepot.store("vase", 2, 2)
    yield NewDepot.store("rug", 8, 1)
    yield NewDepot.areas()
