"""Carrying out the switches of the version, for the apply task (C7, ``core/versions.py``).

    a switch is     shown by              then
    ahead           ``ahead``             the batch has ended before it, and the task calls ``prepare``
    prepared        it is in the notes    the next batch applies it
    just applied    ``is_just_applied``   at the end of that batch, waiting queries run again, and a snapshot is due

House rule: the note comes before the migration.  So older code never starts on a state that was migrated.
"""

from contextlib import suppress
from typing import Any

from trio_raft._calls.machine_types import Host
from trio_raft._errors import StorageError, StorageFull
from trio_raft._runtime.environment import Worker
from trio_raft._server.core.notes import Notes
from trio_raft._server.core.server import Server
from trio_raft._server.core.versions import FIRST_VERSION, Switch
from trio_raft._server.machine.hooks import hooks_of
from trio_raft._server.machine.lifetime import machine_failure
from trio_raft._server.machine.versioning import set_version, switch_version
from trio_raft._types.entry import LogIndex
from trio_raft.abc import Committed, SnapshotMeta, StateMachine

FOUNDING_ENTRIES = 2
"""A switch among the first so many entries follows no command."""


class Switches:
    """Of one machine.  It has stored the entries up to ``stored_through`` itself, and so their migrations."""

    def __init__(
        self, server: Server, machine: StateMachine[Any, Any], notes: Notes | None, stored_through: LogIndex
    ) -> None:
        self._server = server
        self._machine = machine
        self._notes = notes
        self._stored_through = stored_through
        self.version = FIRST_VERSION
        """In force after the last applied entry."""
        self.ahead: Switch | None = None
        self._prepared: Switch | None = None
        self.is_just_applied = False
        set_version(machine, server.versions.at(stored_through))

    def note_restored(self, meta: SnapshotMeta) -> None:
        """This snapshot was restored."""
        versions = self._server.versions
        versions.note([Switch(meta.position.index, meta.version_in_force)])
        self.version = meta.version_in_force
        self.ahead = None

    def apply(self, entry: Committed[None]) -> bool:
        """False if it must be prepared first.  Runs where the machine is called.  Raises StateMachineError."""
        switch = Switch(entry.index, entry.version)
        if switch != self._prepared:
            self.ahead = switch
            return False
        if entry.index <= self._stored_through:
            set_version(self._machine, self._server.versions.at(self._stored_through))
        else:
            try:
                switch_version(self._machine, entry)
            except Exception as error:
                doing = f"the switch from version {self.version} to {entry.version} at entry"
                raise machine_failure(error, entry.index, entry.term, doing) from error
        self.version = entry.version
        self.is_just_applied = True
        return True

    async def prepare(self) -> None:
        """Raises IncompatibleVersion if the machine is older than the switch that is ahead."""
        switch, versions = self.ahead, self._server.versions
        if switch is None:
            return
        versions.note([switch])
        if self._notes is not None:
            # Without the note, older code starts, and stops at the switch.
            with suppress(StorageError, StorageFull):
                await self._server.environment.run_blocking(Worker.READ, self._notes.replace, versions.switches)
        versions.code.require_version(switch.version)
        self._prepared = switch
        self.ahead = None

    def follow_up(self) -> None:
        """An earlier release passes over a switch.  Only a snapshot of the new version keeps it from starting.

        A machine without ``switch_version`` may know nothing of switches, and keeps its log as long as before.
        """
        self.is_just_applied = False
        server, snapshots = self._server, self._server.snapshots
        server.waiters.wake_all()
        settings = snapshots.settings
        is_automatic = bool(settings.threshold_entries or settings.threshold_bytes or settings.interval)
        whole: object = self._machine
        has_hook = hooks_of(whole.own if isinstance(whole, Host) else self._machine).switch_version
        if has_hook and is_automatic and self._prepared is not None and self._prepared.index > FOUNDING_ENTRIES:
            snapshots.want(self._prepared.index)
