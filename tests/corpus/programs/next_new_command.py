"""A waiting list whose second version adds a command, and a parameter with a default to an old one."""

from collections import deque

import trio_raft


class WaitingList(trio_raft.Replicated):
    guests: deque[str] = deque()

    @trio_raft.command
    def arrive(self, name: str) -> int:
        self.guests.append(name)
        return len(self.guests)

    @trio_raft.command
    def seat(self) -> str:
        return self.guests.popleft()

    @trio_raft.query
    def waiting(self) -> list[str]:
        return list(self.guests)


class NewWaitingList(WaitingList):
    @trio_raft.command
    def arrive(self, name: str, reserved: bool = False) -> int:
        self.guests.insert(0 if reserved else len(self.guests), name)
        return len(self.guests)

    @trio_raft.command
    def leave(self, name: str) -> None:
        self.guests.remove(name)


MACHINE = WaitingList
NEXT = NewWaitingList


def use():
    yield WaitingList.seat()
    for name in ("ada", "bob", "eve"):
        yield WaitingList.arrive(name)
    yield WaitingList.seat()
    yield WaitingList.waiting()


def use_next():
    yield NewWaitingList.arrive("zoe", reserved=True)
    yield NewWaitingList.leave("bob")
    yield NewWaitingList.leave("bob")
    yield NewWaitingList.arrive("yan")
    yield NewWaitingList.waiting()
