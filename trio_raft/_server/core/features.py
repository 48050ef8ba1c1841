"""What the members can read, during and after a rolling upgrade.

Each member tells its ``Feature`` bits in every handshake.  For a member that is down, a server goes by what it has
heard last, also before its own restart, and otherwise by what the log proves.

The upgrade is *finished* once a leader has seen that all members run this version.  Its heartbeats tell the others.
From then on they store format 2, which earlier releases refuse (``docs/formats.md``).

House rule: nothing enters the log that a member would read differently, or not at all.
"""

from collections.abc import Iterable
from contextlib import suppress
from functools import partial
from typing import Any

import trio

from trio_raft._calls.command_codec import PREFIXES, CommandCodec, downgraded
from trio_raft._entry import COMMAND_ID_BYTES, EntryKind, command_in
from trio_raft._environment import Environment, Worker
from trio_raft._errors import RaftError, StorageError, StorageFull
from trio_raft._messages import Feature, ServerId
from trio_raft._server.core.notes import Notes
from trio_raft._transport.handshake import FEATURES
from trio_raft.abc import Append, JournalItem

_COMMAND = EntryKind.COMMAND

_OTHERS = ServerId("")
"""Stands for the members that this server has never met."""

MOST_KEPT = 256
"""Members, present and former, whose features outlast a restart."""


class MemberFeatures:
    """The features of the members, as this server knows them."""

    def __init__(self, own_id: ServerId) -> None:
        self.codec = CommandCodec[Any](bytes)
        """The one that decodes the log."""
        self.is_upgraded = False
        """Has the cluster finished its upgrade?  Then a server without ``Feature.EXACT_VALUES`` cannot follow it."""
        self._own_id = own_id
        self._told = {own_id: FEATURES}
        self._saved: dict[ServerId, int] = {}
        self._change_lot = trio.lowlevel.ParkingLot()

    def use(self, codec: CommandCodec[Any]) -> None:
        """This codec decodes the log."""
        self.codec = codec
        # A leader wrote the exact form only when all members could read it.
        codec.note_exact_entry = partial(self._told.setdefault, _OTHERS, Feature.EXACT_VALUES.value)

    def note(self, member: ServerId, features: int) -> None:
        """A member told in a handshake what it can read."""
        self._told[member] = features
        self.save_soon()

    def note_upgraded(self) -> None:
        """The upgrade is finished, whatever a member told before."""
        if not self.is_upgraded:
            self.is_upgraded = True
            for member in [_OTHERS, *self._told]:
                self._told[member] = self._told.get(member, 0) | Feature.EXACT_VALUES.value
            self.save_soon()

    def follow_leader(self, leader: ServerId, *, upgraded: bool) -> None:
        """A heartbeat told whether the upgrade is finished.  Until it is, another follower may go back unnoticed."""
        if upgraded:
            self.note_upgraded()
        elif not self.is_upgraded:
            for member in self._told.keys() - {self._own_id, leader, _OTHERS}:
                self._told[member] &= ~Feature.EXACT_VALUES.value
            self.save_soon()

    def try_finish_upgrade(self, followers: Iterable[ServerId]) -> bool:
        """For a leader: finish the upgrade if all followers have this version.  Returns ``is_upgraded``."""
        if not self.is_upgraded and not self.lacking(Feature.EXACT_VALUES, followers):
            self.note_upgraded()
        return self.is_upgraded

    def note_batch(self, batch: Iterable[JournalItem]) -> None:
        """A command in the exact form proves that the upgrade is finished.  It may arrive before the heartbeat."""
        entries = (entry for item in batch if isinstance(item, Append) for entry in item.entries)
        if self.codec.may_be_exact and any(command_in(entry.record).startswith(PREFIXES) for entry in entries):
            self.note_upgraded()

    def save_soon(self) -> None:
        """Wake ``keep`` if there is news.  Decoding an entry cannot, because it may run in a thread."""
        if self._change_lot and self._told != self._saved:
            self._change_lot.unpark_all()

    def lacking(self, feature: Feature, members: Iterable[ServerId]) -> list[ServerId]:
        """Those of these members that are not known to have the feature."""
        assumed, bit = self._told.get(_OTHERS, 0), feature.value
        return [member for member in members if not self._told.get(member, assumed) & bit]

    async def keep(self, notes: Notes, environment: Environment, interval: float) -> None:
        """Load what was known before the start, and save changes until cancelled."""
        # Without the notes, this server only refuses some commands while a member is down.
        with suppress(RaftError):
            self._saved = dict(await environment.run_blocking(Worker.READ, notes.read))
        self._told.update(self._saved | self._told)
        while True:
            if self._told == self._saved:
                await self._change_lot.park()
            # One write for several handshakes, and a pause after a failed one.
            await environment.clock.sleep(interval)
            told = self._told.copy()
            with suppress(StorageError, StorageFull):
                await environment.run_blocking(Worker.READ, notes.replace, list(told.items())[-MOST_KEPT:])
                self._saved = told

    def readable(self, members: Iterable[ServerId], data: bytes, kind: EntryKind) -> bytes:
        """The data of an entry in a form that means the same to all these members.  Raises ValueError."""
        start = 0 if kind is _COMMAND else COMMAND_ID_BYTES
        if data[start : start + 4] in PREFIXES and (old := self.lacking(Feature.EXACT_VALUES, members)):
            return data[:start] + downgraded(self.codec, data[start:], old)
        return data
