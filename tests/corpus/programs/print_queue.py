"""A queue of print jobs on a heap, which marks a withdrawn job with a constant instead of removing it."""

import heapq

import trio_raft

WITHDRAWN = "<withdrawn job>"


class Printer(trio_raft.Replicated):
    heap: list[list] = []
    by_name: dict[str, list] = {}
    submitted: int = 0

    @trio_raft.command
    def submit(self, name: str, priority: int = 5) -> None:
        if name in self.by_name:
            self.withdraw(name)
        self.submitted += 1
        item = [priority, self.submitted, name]
        self.by_name[name] = item
        heapq.heappush(self.heap, item)

    @trio_raft.command
    def withdraw(self, name: str) -> None:
        self.by_name.pop(name)[-1] = WITHDRAWN

    @trio_raft.command
    def take(self) -> str | None:
        while self.heap:
            name = heapq.heappop(self.heap)[-1]
            if name is not WITHDRAWN:
                del self.by_name[name]
                return name
        return None

    @trio_raft.query
    def waiting(self) -> list[str]:
        return [name for _, _, name in sorted(self.heap) if name is not WITHDRAWN]


MACHINE = Printer


def use():
    yield Printer.submit("thesis", 3)
    yield Printer.submit("poster", 1)
    yield Printer.submit("letter")
    yield Printer.submit("ticket", 4)
    yield Printer.withdraw("poster")
    yield Printer.submit("letter", 2)
    yield Printer.waiting()
    yield Printer.take()
    yield Printer.withdraw("thesis")
    yield Printer.withdraw("thesis")
    yield Printer.waiting()
