"""A note on the disk says which entry was applied last, so that an operator cannot reject one that has had its effect.

``trio-raft reject`` reads the note, and refuses the entries up to that one.  The note is appended without a sync.
So it survives a kill, but perhaps no power failure.

House rule: it never goes back, although a start applies the log again.  A write that fails is left out.
"""

from contextlib import suppress

from trio_raft._errors import LogCorrupt, RaftError, StateMachineError
from trio_raft._runtime.environment import Worker
from trio_raft._server.notes import Notes
from trio_raft._server.raft.core.server import Server
from trio_raft._types.entry import LogIndex, Term

PAUSE_SECONDS = 0.1
"""The task pauses so long between two writes."""

CLOSING_SECONDS = 0.25
"""So long the end of a node waits for the last write."""

MOST_APPENDED = 10_000
"""After so many notes, the file begins anew."""


class AppliedNote:
    """This task keeps the note up to date, beside the apply task, so that no command waits for the write."""

    def __init__(self, server: Server, notes: Notes) -> None:
        self._server = server
        self._notes = notes
        self._noted = LogIndex(0)
        self._newest: tuple[LogIndex, Term] | None = None
        """The newest note, also of earlier starts.  Only the thread uses this field and the next."""
        self._room = 0
        """Notes that may be appended.  None at the start and after a failure, because the last one may be torn."""

    async def run(self) -> None:
        """Runs until cancelled."""
        server = self._server
        while True:
            while server.state.last_applied <= self._noted:
                await server.change_lot.park()
            await self._write(server.state.last_applied)
            await server.environment.clock.sleep(PAUSE_SECONDS)

    async def at_end(self) -> None:
        """The node's tasks have ended, perhaps by a failure or a cancel."""
        server = self._server
        clock = server.environment.clock
        applied = server.state.last_applied
        if isinstance(server.crash, StateMachineError) and applied < server.crash.index <= server.state.commit_index:
            applied = LogIndex(server.crash.index - 1)  # Its batch was not finished, but callers have their results.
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
        """Runs in a thread."""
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
        self._room = room - 1 if room else MOST_APPENDED
