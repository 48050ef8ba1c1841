"""How large an entry each member accepts, so that limits can change one server at a time.

Each member tells its ``limits.max_frame_body`` in every handshake.  For a member that is down, a server goes by what it
has heard last, also before its own restart.  A member that it has never met sets no limit.

House rule: no command enters the log that a member is known not to accept.
"""

import sys
from collections.abc import Iterable
from contextlib import suppress

import trio

from trio_raft._entry import record_size
from trio_raft._environment import Environment, Worker
from trio_raft._errors import RaftError, StorageError, StorageFull
from trio_raft._messages import ServerId
from trio_raft._server.core.features import MOST_KEPT
from trio_raft._server.core.notes import Notes


class MemberLimits:
    """The ``max_frame_body`` of the other members, as this server knows it."""

    def __init__(self) -> None:
        self.safe_bytes = sys.maxsize
        """An entry with no more data fits everywhere, and needs no ``check``."""
        self.told: dict[ServerId, int] = {}
        self._change_lot = trio.lowlevel.ParkingLot()

    def note(self, member: ServerId, max_frame_body: int) -> None:
        """A member told its limit in a handshake."""
        if self.told.get(member) != max_frame_body:
            self.told[member] = max_frame_body
            self.safe_bytes = min(self.told.values()) - record_size(1)
            self._change_lot.unpark_all()

    def check(self, members: Iterable[ServerId], data: bytes) -> None:
        """Raise ValueError if one of these members would not accept an entry with this data."""
        size = record_size(len(data))
        for member in members:
            if size > self.told.get(member, size):
                raise too_large_for(member, size, self.told[member])

    async def keep(self, notes: Notes, environment: Environment, interval: float) -> None:
        """Load what was known before the start, and save changes until cancelled."""
        saved: dict[ServerId, int] = {}
        # Without the notes, a member that is down may need a snapshot when it returns.
        with suppress(RaftError):
            saved = dict(await environment.run_blocking(Worker.READ, notes.read))
        for member, limit in (saved | self.told).items():
            self.note(member, limit)
        while True:
            if self.told == saved:
                await self._change_lot.park()
            told = self.told.copy()
            try:
                await environment.run_blocking(Worker.READ, notes.replace, list(told.items())[-MOST_KEPT:])
                saved = told
            except (StorageError, StorageFull):
                await environment.clock.sleep(interval)


def too_large_for(member: ServerId, size: int, limit: int) -> ValueError:
    """The refusal of a command whose entry has ``size`` bytes."""
    return ValueError(
        f"the command needs a message of {size} bytes, but limits.max_frame_body of {member} is {limit}. First start "
        f"{member} with larger limits"
    )
