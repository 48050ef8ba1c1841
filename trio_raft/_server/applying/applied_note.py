"""A note on the disk says which entry was applied last, so that an operator cannot reject one that has had its effect.

``trio-raft reject`` reads the note, and refuses the entries up to that one.  The note is appended without a sync.
So it survives a kill, but perhaps no power failure.

House rule: the note never goes back, although a restart applies the log again.  A write that fails is skipped.
"""

from contextlib import suppress

from trio_raft._errors import LogCorrupt, RaftError, StateMachineError
from trio_raft._runtime.environment import Worker
from trio_raft._server.notes import NotesFile
from trio_raft._server.raft.core.server import Server
from trio_raft._types.entry import LogIndex, Term

PAUSE_SECONDS = 0.1
"""The pause between two writes of the last applied index."""

CLOSING_SECONDS = 0.25
"""The longest time for which a stopping node waits to write its last applied index."""

MAX_APPENDED_RECORDS = 10_000
"""The most records that are appended to the file before it is rewritten with only the newest."""


class AppliedNote:
    """A background task that writes the last applied index to disk, so that no command waits for that write."""

    def __init__(self, server: Server, notes: NotesFile) -> None:
        self._server = server
        self._notes = notes
        self._noted = LogIndex(0)
        self._newest: tuple[LogIndex, Term] | None = None
        """The newest index and term in the file.  Only the writing thread uses this field and the next."""
        self._room = 0
        """How many more records may be appended before the file is rewritten.

        0 at the start and after a failure, because the last record may be torn.
        """

    async def run(self) -> None:
        """Write ``last_applied`` to disk whenever it has advanced, until cancelled."""
        server = self._server
        while True:
            while server.state.last_applied <= self._noted:
                await server.change_lot.park()
            await self._write(server.state.last_applied)
            await server.environment.clock.sleep(PAUSE_SECONDS)

    async def at_end(self) -> None:
        """Write the final applied index after the node's tasks have ended, even by a failure or cancellation."""
        server = self._server
        clock = server.environment.clock
        applied = server.state.last_applied
        if isinstance(server.crash, StateMachineError) and applied < server.crash.index <= server.state.commit_index:
            applied = LogIndex(server.crash.index - 1)  # The batch failed, but earlier callers have their results.
        if applied > self._noted and not server.journal.overdue(clock.now()):
            with clock.move_on_after(CLOSING_SECONDS) as scope:
                scope.shield = True
                await self._write(applied)

    async def _write(self, applied: LogIndex) -> None:
        state = self._server.state
        if applied >= state.log.base_index:  # Otherwise a snapshot covers it.
            with suppress(RaftError):
                run_blocking = self._server.environment.run_blocking
                await run_blocking(Worker.PREPARE, self._store, applied, state.log.term_at(applied))
        self._noted = applied

    def _store(self, index: LogIndex, term: Term) -> None:
        """Write this index and term to the file, unless it already reaches that far.  Runs in a thread."""
        if self._newest is None:
            with suppress(LogCorrupt):
                self._newest = max(self._notes.read(appended=True), default=None)
        if self._newest is not None and index <= self._newest[0] and term <= self._newest[1]:
            return
        self._newest = index, term
        room = self._room
        self._room = 0
        if room:
            self._notes.append(self._newest, sync=False)
        else:
            self._notes.replace([self._newest])
        self._room = room - 1 if room else MAX_APPENDED_RECORDS
