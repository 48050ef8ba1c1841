"""A fenced member that has fallen behind the leader's log needs a snapshot, or it could store no entries (V4).

Its own state may be the only right one.  So it first copies a snapshot of that into its notes, byte for byte, where
``snapshot restore`` can read it.  Then it takes the leader's, and stays fenced until the operator has looked.

House rule: until the copy is durable, the leader's snapshot is refused.
"""

from contextlib import closing, suppress

from trio_raft._errors import SnapshotCorrupt, StorageError, StorageFull
from trio_raft._runtime.environment import Worker
from trio_raft._server.core.notes import Notes
from trio_raft._server.core.server import Server
from trio_raft._server.snapshots.capturing import STEP_BYTES
from trio_raft.abc import StoredSnapshot


async def set_aside_when_due(server: Server, notes: Notes) -> None:
    """Runs until cancelled.  After a failure, the leader's next offer starts another attempt."""
    snapshots = server.snapshots
    while True:
        await server.fence.offer_lot.park()
        index = server.state.last_applied
        if not snapshots.covers(index):
            snapshots.want(index)
        elif snapshots.newest is not None:
            with suppress(SnapshotCorrupt, StorageError, StorageFull):
                if await _copy(server, snapshots.newest, notes):
                    await server.fence.note_set_aside()


async def _copy(server: Server, snapshot: StoredSnapshot, notes: Notes) -> bool:
    """False if the log store keeps no notes."""
    io = server.snapshots.io
    with closing(await io.read(snapshot)) as reader:
        for offset in range(0, snapshot.size, STEP_BYTES):
            data = await io.run(Worker.TRANSFER, reader.read, offset, STEP_BYTES)
            if not await io.run(Worker.TRANSFER, notes.write_part, data, offset):
                return False
    return True
