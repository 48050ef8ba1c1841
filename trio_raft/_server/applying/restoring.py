"""The machine is restored from a snapshot here, when the log no longer has the entries that it needs.

That happens after a start, and after the leader has sent a snapshot.  A restore may take long, so it runs in a thread
(``machine/restoring.py``), and Raft goes on.  So a newer snapshot may be installed meanwhile, and this one removed.
"""

from functools import partial

from trio_raft._errors import RaftInternalError, SnapshotCorrupt, StateMachineError, StorageError
from trio_raft._runtime.environment import Worker
from trio_raft._server.applying.batches import Batches
from trio_raft._server.applying.machine_time import MachineTime
from trio_raft._server.applying.switches import VersionSwitches
from trio_raft._server.machine.copying import machines_turn
from trio_raft._server.machine.directory_hold import DirectoryHold
from trio_raft._server.machine.host import MachineHost
from trio_raft._server.machine.restoring import ClosingSnapshot, restore_machine
from trio_raft._server.raft.core.server import Server
from trio_raft._types.entry import LogIndex
from trio_raft.events import StateRestored


class Restorer:
    """Restores the state machine from a snapshot, so that the apply task continues after the snapshot's last entry."""

    def __init__(
        self,
        server: Server,
        host: MachineHost,
        directory_hold: DirectoryHold,
        closing: ClosingSnapshot | None,
        switches: VersionSwitches,
        time: MachineTime,
        batches: Batches,
        stored_through: LogIndex,
    ) -> None:
        self._server = server
        self._host = host
        self._directory_hold = directory_hold
        self._switches = switches
        self._time = time
        self._batches = batches
        self._stored_through = stored_through
        self._closing = closing
        """The snapshot from the last orderly close, until it is restored."""

    async def restore(self) -> None:
        """Restore the newest snapshot.  If a newer one is installed meanwhile, the task restores that next."""
        server = self._server
        closing = self._closing
        self._closing = None
        is_from_close = closing is not None and not server.snapshots.covers(closing.meta.position.index)
        snapshot = closing if is_from_close else server.snapshots.newest
        if snapshot is None:
            raise RaftInternalError(f"there is no snapshot {server.snapshots.restore_index} to restore")
        self._batches.learn_seed()
        await self._switches.prepare_restore(snapshot.meta)
        work = server.snapshots.io
        began = server.environment.clock.now()
        thread = server.machine_thread
        position = snapshot.meta.position
        index = position.index
        restore = partial(
            restore_machine,
            self._host,
            work.store,
            snapshot,
            stored_through=self._stored_through,
            in_force=self._switches.version,
        )
        async with machines_turn(server):
            try:
                with server.machine_calls.waiting_for("restore"):
                    worker = Worker.RESTORE if thread is None else Worker.MACHINE
                    server.sessions = await work.run(worker, self._directory_hold.call, restore)
            except StateMachineError as error:
                if server.awaits_first_restore:
                    error.add_note("The restored data was left as it is. Perhaps another state machine has written it")
                raise
            except (StorageError, SnapshotCorrupt):
                # If there is a newer snapshot, this one may have been removed, and is no longer needed.
                if is_from_close or server.snapshots.newest is snapshot:
                    raise
                return
            if thread is None:
                self._time.continue_at(position)
            else:
                await thread.run("restore", self._time.continue_at, position)
        is_new_replay = index > self._stored_through and self._batches.restart_replay(index)
        if is_new_replay and thread is not None:
            thread.reached = index  # Even if the last batch failed.
        server.note_restored(index)
        if index > self._stored_through:
            server.events.publish(StateRestored(index, server.environment.clock.now() - began))
