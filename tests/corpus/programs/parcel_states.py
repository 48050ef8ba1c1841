"""Parcels that pass through states, with exceptions as the ordinary way to say no."""

import enum

import trio_raft


class State(enum.Enum):
    PACKED = ("packed", False)
    SENT = ("on its way", False)
    DELIVERED = ("delivered", True)

    def __init__(self, label, final):
        self.label = label
        self.final = final


class AlreadyDelivered(Exception):
    def __init__(self, parcel):
        super().__init__(f"parcel {parcel} has arrived")
        self.parcel = parcel


class Parcels(trio_raft.Replicated):
    states: dict[int, State] = {}
    refusals: int = 0

    @trio_raft.command
    def pack(self, label: str) -> int:
        number = int(label)
        assert number not in self.states, "packed twice"
        self.states[number] = State.PACKED
        return number

    @trio_raft.command
    def advance(self, parcel: int) -> str:
        if self.states[parcel].final:
            self.refusals += 1
            raise AlreadyDelivered(parcel)
        self.states[parcel] = State.SENT if self.states[parcel] is State.PACKED else State.DELIVERED
        return self.states[parcel].label

    @trio_raft.query
    def first_on_its_way(self) -> int:
        return next(parcel for parcel, state in self.states.items() if state is State.SENT)

    @trio_raft.query
    def overview(self) -> tuple[dict[int, str], int]:
        return {parcel: state.label for parcel, state in self.states.items()}, self.refusals


MACHINE = Parcels


def use():
    for label in ("7", "seven", "7", "340434161094042557123"):
        yield Parcels.pack(label)
    yield Parcels.first_on_its_way()
    for parcel in (7, 8, 7, 7, 340434161094042557123):
        yield Parcels.advance(parcel)
    yield Parcels.first_on_its_way()
    yield Parcels.overview()
