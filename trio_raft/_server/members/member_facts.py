"""This module remembers a value that each member tells in its handshakes, so that it is known while one is down."""

from contextlib import suppress
from typing import Generic, TypeVar

import trio

from trio_raft._errors import RaftError, StorageError, StorageFull
from trio_raft._runtime.environment import Environment, Worker
from trio_raft._server.notes import NotesFile
from trio_raft._types.messages import ServerId

T = TypeVar("T")

MAX_KEPT_MEMBERS = 256
"""The most members, present and former, whose handshake values are saved across a restart."""


class MemberFacts(Generic[T]):
    """Keeps the value that each member last reported in a handshake, and saves it to disk to outlast a restart."""

    batches_writes = False
    """Whether to pause before each write to disk, so that one write covers several handshakes."""

    def __init__(self) -> None:
        self.told: dict[ServerId, T] = {}
        self._saved: dict[ServerId, T] = {}
        self._change_lot = trio.lowlevel.ParkingLot()

    def note(self, member: ServerId, value: T) -> None:
        """Record the ``value`` that ``member`` reported in a handshake."""
        self.told[member] = value
        self.save_soon()

    def save_soon(self) -> None:
        """Wake the saving task if a value has changed.  Decoding an entry cannot do that, as it may run in a thread."""
        if self._change_lot and self.told != self._saved:
            self._change_lot.unpark_all()

    async def keep(self, notes: NotesFile, environment: Environment, interval: float) -> None:
        """Load the members' saved values, and then save every change until cancelled."""
        await self.load(notes, environment)
        await self.save_changes(notes, environment, interval)

    async def load(self, notes: NotesFile, environment: Environment) -> None:
        """Load the members' values that were saved before the start.  Values reported since then take precedence."""
        # Safety does not need the notes: without them a command may be refused, or a member may need a snapshot.
        with suppress(RaftError):
            self._saved = dict(await environment.run_blocking(Worker.READ, notes.read))
        for member, value in (self._saved | self.told).items():
            self.note(member, value)

    async def save_changes(self, notes: NotesFile, environment: Environment, interval: float) -> None:
        """Write the members' values to disk whenever they change, until cancelled."""
        failed = False
        while True:
            if self.told == self._saved:
                await self._change_lot.park()
            if failed or self.batches_writes:
                await environment.clock.sleep(interval)
            told, failed = self.told.copy(), True
            with suppress(StorageError, StorageFull):
                await environment.run_blocking(Worker.READ, notes.replace, list(told.items())[-MAX_KEPT_MEMBERS:])
                self._saved, failed = told, False
