"""This module remembers a value that each member tells in its handshakes, so that it is known while one is down."""

from contextlib import suppress
from typing import Generic, TypeVar

import trio

from trio_raft._errors import RaftError, StorageError, StorageFull
from trio_raft._runtime.environment import Environment, Worker
from trio_raft._server.notes import Notes
from trio_raft._types.messages import ServerId

T = TypeVar("T")

MOST_KEPT = 256
"""Members, present and former, whose values outlast a restart."""


class MemberFacts(Generic[T]):
    """Keeps what each member has told last, and saves it in notes so that it outlasts a restart."""

    batches_writes = False
    """Wait before each write, so that one serves several handshakes?"""

    def __init__(self) -> None:
        self.told: dict[ServerId, T] = {}
        self._saved: dict[ServerId, T] = {}
        self._change_lot = trio.lowlevel.ParkingLot()

    def note(self, member: ServerId, value: T) -> None:
        """A member told this in a handshake."""
        self.told[member] = value
        self.save_soon()

    def save_soon(self) -> None:
        """Wake ``keep`` if there is news.  Decoding an entry cannot, because it may run in a thread."""
        if self._change_lot and self.told != self._saved:
            self._change_lot.unpark_all()

    async def keep(self, notes: Notes, environment: Environment, interval: float) -> None:
        """``load``, then ``save_changes``."""
        await self.load(notes, environment)
        await self.save_changes(notes, environment, interval)

    async def load(self, notes: Notes, environment: Environment) -> None:
        """Add what was known before the start."""
        # Safety does not need the notes: without them a command may be refused, or a member may need a snapshot.
        with suppress(RaftError):
            self._saved = dict(await environment.run_blocking(Worker.READ, notes.read))
        for member, value in (self._saved | self.told).items():
            self.note(member, value)

    async def save_changes(self, notes: Notes, environment: Environment, interval: float) -> None:
        """Runs until cancelled."""
        failed = False
        while True:
            if self.told == self._saved:
                await self._change_lot.park()
            if failed or self.batches_writes:
                await environment.clock.sleep(interval)
            told, failed = self.told.copy(), True
            with suppress(StorageError, StorageFull):
                await environment.run_blocking(Worker.READ, notes.replace, list(told.items())[-MOST_KEPT:])
                self._saved, failed = told, False
