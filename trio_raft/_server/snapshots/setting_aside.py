"""A fenced member that has fallen behind the leader's log needs a snapshot, or it could store no entries (V4).

Its own state may be the only right one.  So it first copies a snapshot of that into its notes, byte for byte, where
``snapshot restore`` can read it.  Then it takes the leader's, and stays fenced until the operator has looked.

House rules: until the copy is durable, the leader's snapshot is refused.  An unfinished copy is removed.
"""

from contextlib import closing, suppress

import attrs

from trio_raft._errors import SnapshotCorrupt, StorageError, StorageFull
from trio_raft._runtime.environment import Worker
from trio_raft._server.core.notes import Notes
from trio_raft._server.core.server import Server
from trio_raft._server.core.snapshot_io import SnapshotIO
from trio_raft._server.snapshots.capturing import STEP_BYTES
from trio_raft.abc import StoredSnapshot


async def set_aside_when_due(server: Server, notes: Notes) -> None:
    """Runs until cancelled.  After a failure, the leader's next offer starts another attempt."""
    snapshots = server.snapshots
    if server.fence.reason and not server.fence.is_set_aside and snapshots.newest is not None:
        with suppress(SnapshotCorrupt, StorageError, StorageFull):
            await _remove_interrupted_copy(snapshots.io, snapshots.newest, notes)
    while True:
        await server.fence.offer_lot.park()
        index = server.state.last_applied
        if not snapshots.covers(index):
            snapshots.want(index)
        elif snapshots.newest is not None:
            with suppress(SnapshotCorrupt, StorageError, StorageFull):
                if await _copy(snapshots.io, snapshots.newest, notes):
                    await server.fence.note_set_aside()
            await snapshots.io.remove_abandoned()


async def _remove_interrupted_copy(io: SnapshotIO, snapshot: StoredSnapshot, notes: Notes) -> None:
    """Only if it is a part of this snapshot.  Any other may be the only copy of the state of an earlier fence."""
    beginning = (await io.run(Worker.SNAPSHOT, notes.read_parts))[:STEP_BYTES]
    if beginning:
        with closing(await io.read(snapshot)) as reader:
            is_part = beginning == await io.run(Worker.TRANSFER, reader.read, 0, len(beginning))
        if is_part:
            await io.run(Worker.SNAPSHOT, notes.clear)


async def _copy(io: SnapshotIO, snapshot: StoredSnapshot, notes: Notes) -> bool:
    """False if the log store keeps no notes."""
    copy = _Copy(notes)
    try:
        with closing(await io.read(snapshot)) as reader:
            for offset in range(0, snapshot.size, STEP_BYTES):
                data = await io.run(Worker.TRANSFER, reader.read, offset, STEP_BYTES)
                if not await io.run(Worker.SNAPSHOT, copy.write, data, offset):
                    return False
    except BaseException:
        io.abandon(copy)
        raise
    return True


@attrs.define
class _Copy:
    """One attempt.  Its methods block."""

    _notes: Notes
    _has_begun: bool = False
    """Until then, the notes have what they had before."""

    def write(self, data: bytes, offset: int) -> bool:
        is_kept = self._notes.write_part(data, offset)
        self._has_begun = True
        return is_kept

    def abort(self) -> None:
        if self._has_begun:
            self._has_begun = False
            with suppress(StorageError, StorageFull):
                self._notes.clear()
