"""A server records in its notes what its machine has done, so that a replay can be checked (V2, ``replay_check.py``).

    a note has                                             it is written
    the checksums of the changes of some entries           every second
    the digest of the state after one entry                as often as that is cheap; never for a machine with storage

Both are also written at an orderly close.

House rule: nothing is recorded before the replay has passed its check.
"""

from contextlib import suppress

from trio_raft._errors import StorageError, StorageFull
from trio_raft._runtime.environment import Worker
from trio_raft._server.divergence.digests import Digest
from trio_raft._server.divergence.hashing import capture_now, hash_state
from trio_raft._server.divergence.replay_record import RecordedState, ReplayRecord, note_of_changes
from trio_raft._server.machine.copying import check_saveable, let_commands_pass, machines_turn
from trio_raft._server.notes import NotesFile
from trio_raft._server.raft.core.server import Server
from trio_raft._types.entry import LogIndex, LogPosition

RECORD_SECONDS = 1.0

DIGEST_SHARE = 0.005
"""The share of CPU time for hashing the state, so that the next replay can be checked.

The digests that members compare count too, and take over as a cluster's state grows.
"""

SPARE_BYTES = 256 << 10
"""The notes file is compacted once it has doubled in size and grown by this many bytes more."""


class ReplayRecorder:
    """Saves checksums and state digests to verify the next replay.  A failed write only means fewer checks."""

    def __init__(self, server: Server, notes: NotesFile, earlier: ReplayRecord, *, has_digests: bool) -> None:
        """``earlier``: the checksums and the digest from before the start that are still valid."""
        self._server = server
        self._notes = notes
        self._earlier: ReplayRecord | None = earlier
        """The checksums and the digest from before the start; kept until the first write."""
        self._has_digests = has_digests
        self._changes_through = earlier.last.index if earlier.changes else 0
        self._state_at = 0 if earlier.state is None else earlier.state.position.index
        self._digest_due_at = 0.0
        self._room = 0
        """Bytes that may still be appended before the file is rewritten.

        0 at the start and after a failure, because the last note may be torn.
        """

    async def run(self) -> None:
        """Periodically save the checksums of newly applied entries, until cancelled."""
        server = self._server
        while True:
            await server.environment.clock.sleep(RECORD_SECONDS)
            if self._has_state():
                await self._record_changes(server.state.last_applied)

    async def run_digests(self) -> None:
        """Periodically save a digest of the state, until cancelled.  A separate task, as hashing may take long."""
        server = self._server
        clock = server.environment.clock
        while self._has_digests:
            await clock.sleep(RECORD_SECONDS)
            # A digest that was taken to compare members costs nothing more.
            index, digest = server.digests.newest()
            if digest is not None and self._has_state():
                await self._record_digest(index, digest)
            if clock.now() >= self._digest_due_at and not server.digests.is_busy:
                await self._take_digest()
            await check_saveable(server)

    async def _take_digest(self) -> None:
        server = self._server
        await let_commands_pass(server)
        async with machines_turn(server):
            index = server.state.last_applied
            if index <= self._state_at or not self._has_state():
                return
            state = await capture_now(server)
        await self._record_digest(index, await hash_state(server, state))

    def _has_state(self) -> bool:
        server = self._server
        is_checked = server.state.last_applied >= server.start_index
        return is_checked and server.outcomes.has_state and not server.snapshots.restore_due and server.trust.may.apply

    async def begin_anew(self) -> None:
        """Erase the saved checksums and digests, because the operator has accepted a replay that differs from them.

        Raises StorageError and StorageFull.
        """
        await self._server.environment.run_blocking(Worker.PREPARE, self._notes.clear)
        self._changes_through = 0
        self._state_at = 0

    async def at_close(self, index: LogIndex) -> None:
        """Save the remaining checksums, up to the final state at ``index``, after all tasks have ended."""
        await self._record_changes(index)

    async def digest_at_close(self, index: LogIndex) -> None:
        """Save a digest of the final state, at ``index``.  Call this after ``at_close``."""
        if self._has_digests and index > self._state_at:
            state = await capture_now(self._server)
            await self._record_digest(index, await hash_state(self._server, state, share=1.0))

    async def _record_changes(self, last: LogIndex) -> None:
        outcomes = self._server.outcomes
        scheme = self._server.host.checksum_scheme
        first = max(self._changes_through + 1, outcomes.first)
        if first <= last:
            note = note_of_changes(self._position(last), outcomes.changes(first, last), scheme)
            if await self._write(note):
                self._changes_through = last

    async def _record_digest(self, index: LogIndex, digest: Digest | Exception) -> None:
        server = self._server
        if index <= self._state_at or index < server.state.log.base_index:
            return
        seconds = server.digests.capture_seconds + server.digests.seconds
        self._digest_due_at = server.environment.clock.now() + seconds / DIGEST_SHARE
        if isinstance(digest, Digest):
            await self._write(RecordedState(self._position(index), digest, server.host.code_key).note())
        self._state_at = index  # Only now, because a close that cancels the write must record this digest itself.

    def _position(self, index: LogIndex) -> LogPosition:
        return LogPosition(index, self._server.state.log.term_at(index))

    async def _write(self, note: object) -> bool:
        server = self._server
        with suppress(StorageError, StorageFull):
            await server.environment.run_blocking(Worker.PREPARE, self._store, note, server.state.log.base_index)
            return True
        return False

    def _store(self, note: object, log_base: LogIndex) -> None:
        """Durably add ``note`` to the file, compacting the file if that is due.  Runs in a thread."""
        room = self._room
        self._room = 0
        if room > 0:
            self._room = room - self._notes.append(note, sync=True)
            return
        record = self._earlier or ReplayRecord.read(self._notes)
        record.forget_through(log_base)
        self._room = SPARE_BYTES + self._notes.replace([*record.notes(), note])
        self._earlier = None
