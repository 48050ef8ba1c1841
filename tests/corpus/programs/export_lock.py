"""An export holds a lock that the class shares with its module, while a command is refused."""

import threading

import trio_raft

EXPORTING = threading.Lock()


class Orders(trio_raft.Replicated):
    items: list[str] = []

    def __init__(self):
        object.__setattr__(self, "exporting", EXPORTING)

    @trio_raft.command
    def add(self, item: str) -> None:
        if item in self.items:
            raise trio_raft.Rejected("ordered already")
        self.items.append(item)

    @trio_raft.query
    def is_exporting(self) -> bool:
        return self.exporting.locked()


MACHINE = Orders


def use():
    yield Orders.add("tea")
    EXPORTING.acquire(blocking=False)
    yield Orders.add("tea")
    yield Orders.is_exporting()
    EXPORTING.release()
    yield Orders.is_exporting()
