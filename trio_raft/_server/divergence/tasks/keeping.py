"""A member keeps a state that may be the only right one, before a leader's snapshot replaces it (V5).

The state goes into notes of its own, as a snapshot file that ``snapshot restore`` can read.  It stays out of the
snapshot store, which would soon remove it.  A member that is halted or has refused its replay keeps what its machine
has reached.

House rule: no kept state is overwritten.  ``SavedTrust.kept`` counts them, and the next name holds only unfinished
work.
"""

from collections.abc import Callable, Iterator
from contextlib import suppress
from functools import partial

import attrs

from trio_raft._errors import StorageError, StorageFull
from trio_raft._rules.trust import permissions
from trio_raft._runtime.environment import Worker
from trio_raft._server.divergence.member_trust import SavedTrust
from trio_raft._server.machine.copying import Capture, let_commands_pass, machines_turn
from trio_raft._server.notes import FENCE_NOTES, NotesFile, kept_state_name
from trio_raft._server.raft.core.server import Server
from trio_raft._server.snapshots.capturing import UnreadPieces, capture_pieces, meta_at, next_step
from trio_raft._storage.snapshot_format import FOOTER, FOOTER_MAGIC, HEADER_MAGIC, SnapshotEncoder
from trio_raft._types.entry import LogIndex


def read_trust(notes: Callable[[str], NotesFile], *, is_alone: bool) -> SavedTrust:
    """Load the saved verdict on this member's state, and remove any half-written backup of that state.

    Blocks.  Raises LogCorrupt and StorageError.
    """
    saved = SavedTrust.of(notes(FENCE_NOTES).read())
    kept = saved.kept
    # Release 0.7.0 has not counted its file.
    while _is_whole(data := notes(kept_state_name(kept)).read_parts()):
        kept += 1
    present = saved._replace(kept=kept)
    if is_alone and permissions(saved.value).serve:
        present = SavedTrust(kept=kept)  # The only voter is its own majority, as after a recovery.  A fence stays.
    with suppress(StorageFull):
        if data:
            notes(kept_state_name(kept)).clear()
        if present != saved:
            notes(FENCE_NOTES).replace(present.notes())
    return present


def _is_whole(data: bytes) -> bool:
    """Is ``data`` a complete snapshot file?  An unknown format counts as complete: it may be a custom store's."""
    if data.startswith(HEADER_MAGIC):
        return data[-FOOTER.size :].startswith(FOOTER_MAGIC)
    return bool(data)


async def keep_state(server: Server, notes: NotesFile) -> int:
    """Back up the machine's state into ``notes``, as a snapshot file.  Returns its size; 0 if there are no such files.

    Raises SnapshotUnavailable, StorageError and StorageFull.
    """
    while server.snapshots.restore_due or (server.is_behind and server.trust.may.apply):
        await server.change_lot.park()
    await let_commands_pass(server)
    machine = server.host.machine
    async with machines_turn(server):
        meta = meta_at(server, machine, _reached(server))
        capture = partial(capture_pieces, server, machine)
        pieces = await Capture(server, "snapshot", server.host.copier.in_steps(capture)).finish()
    io = server.snapshots.io
    file = _File(notes, SnapshotEncoder(meta))
    try:
        if not await io.run(Worker.SNAPSHOT, file.begin):
            return 0
        while step := await _next_step(server, pieces):
            await io.run(Worker.SNAPSHOT, file.add, step)
        await io.run(Worker.SNAPSHOT, file.finish)
    except BaseException:
        io.abandon(file)
        raise
    finally:
        io.abandon(UnreadPieces(pieces))
    return file.size


def _reached(server: Server) -> LogIndex:
    """The entry whose state the machine has.  A snapshot needs an entry, so an empty state gets the first."""
    refusal = server.trust.refusal
    return max(server.state.last_applied, refusal.reached if refusal else LogIndex(0), LogIndex(1))


async def _next_step(server: Server, pieces: Iterator[bytes]) -> list[bytes]:
    """Get the next snapshot chunks, in the machine's thread if it has one, as its connection may work only there."""
    stopwatch = server.environment.clock.stopwatch
    if server.machine_thread is None:
        return await server.snapshots.io.run(Worker.SNAPSHOT, next_step, pieces, stopwatch)
    return await server.machine_thread.run("snapshot", next_step, pieces, stopwatch)


@attrs.define
class _File:
    """Writes a backup of the state into a file, and clears the file if that fails.  Its methods block."""

    _notes: NotesFile
    _encoder: SnapshotEncoder
    size: int = 0

    def begin(self) -> bool:
        return self._write(self._encoder.header())

    def add(self, step: list[bytes]) -> None:
        for piece in self._encoder.add(b"".join(step)):
            self._write(bytes(piece))

    def finish(self) -> None:
        self._write(b"".join(self._encoder.end()))

    def _write(self, data: bytes) -> bool:
        is_first = self.size == 0
        self.size += len(data)
        return self._notes.write_part(data, is_first=is_first)

    def abort(self) -> None:
        with suppress(StorageError, StorageFull):
            self._notes.clear()
