"""Classes before and after a deploy, and a cluster on real files in which each member has its own."""

from contextlib import suppress

import trio_raft

QUICK = trio_raft.Timeouts(heartbeat_timeout=0.5, election_timeout=0.5)


def hotel(*, gap=1, fee=0, **body):
    """With ``gap=0``, a guest may arrive on the day on which another leaves.  ``fee`` changes only the state."""

    class Hotel(trio_raft.Replicated):
        stays: list[tuple[str, int, int]] = []
        income: int = 0

        @trio_raft.command
        def book(self, guest: str, arrive: int, leave: int) -> int:
            if any(first < leave + gap and arrive < last + gap for _, first, last in self.stays):
                raise trio_raft.Rejected("taken")
            self.stays.append((guest, arrive, leave))
            return len(self.stays)

        @trio_raft.command
        def pay(self, amount: int) -> None:
            self.income += amount + fee

        @trio_raft.query
        def show(self) -> tuple[list[str], int]:
            return [guest for guest, _, _ in self.stays], self.income

    return type("Hotel", (Hotel,), body) if body else Hotel


OLD = hotel()
FIXED = hotel(gap=0)
DEARER = hotel(fee=1)
PAST = ["Ann", "Cat"], 10


async def make_past(caller, code=OLD):
    """``FIXED`` would give the second stay to Bob, and ``DEARER`` would have more income."""
    for stay in ("Ann", 1, 3), ("Bob", 3, 6), ("Cat", 5, 8):
        with suppress(trio_raft.Rejected):
            await caller.propose(code.book(*stay))
    await caller.propose(code.pay(10))
