"""This module runs one batch of accepted commands, and encodes its entries (``_types/entry.py`` has their layout).

``expire`` runs where it does for any machine: when log time has reached ``next_expiry``, and after a command that has
made something due.  It gets an entry of its own.

House rules:

* Each entry rests only on earlier ones.  So it does no harm if a next leader keeps only the beginning of a batch.
* A session's command runs only if it is new.  Any other copy is logged without effects, and gets the stored outcome.
* ``run`` changes nothing that the event loop or a reader can see (L2).
"""

from contextlib import closing
from itertools import islice
from typing import Any, NoReturn

from trio_raft._calls.command_codec import method_in
from trio_raft._calls.session_table import NO_CHECKSUM, SessionForecast, checksum_to_log
from trio_raft._calls.tickets import AcceptedTicket
from trio_raft._errors import MethodFailed, StorageError
from trio_raft._log_text import with_log_text
from trio_raft._server.evaluation.suspects import Suspects
from trio_raft._server.machine.evaluator import MAX_EFFECTS_BYTES, Evaluator
from trio_raft._server.machine.lifetime import machine_failure
from trio_raft._server.machine.machine_thread import THREAD_SECONDS
from trio_raft._server.raft.core.leadership import Leadership
from trio_raft._server.raft.core.server import Server
from trio_raft._types.entry import (
    COMMAND_ID_BYTES,
    MAX_NAME_BYTES,
    Entry,
    EntryKind,
    LogIndex,
    LogTime,
    make_entry,
    make_evaluated,
    room_for_effects,
    seconds_of,
    split_session_command,
)
from trio_raft.abc import Committed

EXPIRE = b"expire"
"""The method's name in the entry of an expiry."""

REST_AFTER_FAILED_EXPIRY = 10
"""After a slow ``expire`` has failed, commands go on without it for this many times as long as it took."""

MIN_PART_BYTES = 64 << 10
"""The size of a part if ``limits.max_batch_bytes`` is smaller, and frames are not."""

_SESSION_COMMAND = EntryKind.SESSION_COMMAND


class BatchRun:
    """Evaluates the first accepted commands, or only an expiry at ``time``.  Made on the event loop."""

    def __init__(
        self,
        server: Server,
        leadership: Leadership,
        evaluator: Evaluator,
        suspects: Suspects,
        time: LogTime,
        expiry_rests_until: float,
    ) -> None:
        limits = server.config.limits
        self._server = server
        self._leadership = leadership
        self._evaluator = evaluator
        self._suspects = suspects
        self._sessions = SessionForecast(server.sessions)
        self._stopwatch = server.environment.clock.stopwatch
        self._trace = server.machine_calls.trace_run
        self._is_alone = server.is_alone
        self.after = server.state.log.last_index
        """The entry on whose state this batch runs."""
        self._version = min(server.versions.reached(self.after), server.versions.code.announced)
        self._time = time
        """The log time of the next entry."""
        accepted = islice(leadership.evaluation.accepted, max(limits.apply_batch_entries - 1, 1))
        self._commands = [(each, leadership.time_for(each.time)) for each in accepted]
        self._entry_room = room_for_effects(server.most_record_bytes, 0)
        """How many bytes of data, name and effects fit into one entry."""
        self._part_room = min(self._entry_room, room_for_effects(max(limits.max_batch_bytes, MIN_PART_BYTES), 0))
        self._room = limits.max_batch_bytes
        self.entries: list[tuple[Entry, AcceptedTicket | None]] = []
        """The entries to append, each with the accepted command that it logs, if any."""
        self.seconds = 0.0
        self.running: AcceptedTicket | None = None
        """The command that is being evaluated."""
        self.is_in_method = False
        """Is a command or ``expire`` running?  Any thread may read this."""
        self.expiry_rests_until = expiry_rests_until
        """The log time, in seconds, before which no command waits for ``expire``."""
        self.may_leave_overdue = False
        """Did the batch have to end before it could look for an expiry?"""
        self.has_met_suspect = False
        """Has the batch ended before a command that another leader should try (``suspects.py``)?"""

    def run(self) -> None:
        """Fill ``entries``.  Runs in the machine's thread.  Raises StorageError and StateMachineError."""
        began = self._stopwatch()
        with self._evaluator.batch(), closing(self._suspects):
            if self._commands:
                self._run_commands(until=began + THREAD_SECONDS)
            elif self._is_expiry_due():
                self._expire()
            else:  # Only a session has expired.
                self._add_plain(None, EntryKind.NO_OP, b"")
        self.seconds = self._stopwatch() - began

    def _run_commands(self, *, until: float) -> None:
        evaluator = self._evaluator
        self._expire_before_commands()
        for command, time in self._commands:
            if time > self._time and evaluator.may_go_on:
                self._time = time
                if self._is_expiry_due():
                    self._expire()
            if not evaluator.may_go_on or not self._evaluate(command):
                return
            if self._room <= 0 or self._stopwatch() > until or self._server.leadership is not self._leadership:
                return

    def _expire_before_commands(self) -> None:
        """Run a due expiry, unless the last entry is that very expiry.  It may leave something due, and end a batch."""
        first, time = self._commands[0]
        self._time = time
        if not first.follows_expiry and self._is_expiry_due():
            self._expire()
            first.follows_expiry = not self._evaluator.may_go_on

    # ------------------------------------------------------------------------------------ one entry

    def _evaluate(self, command: AcceptedTicket) -> bool:
        """Add the entry of a command, and that of an expiry which it has made due.  False if it must not run here."""
        if command.kind is not _SESSION_COMMAND:
            self._add_command(command, self._run(command, command.data))
            return True
        command_id, call = split_session_command(command.data)
        is_new = self._sessions.is_new(command_id, self._time)
        checksum = checksum_to_log(command_id, call)
        if not command_id.sequence:  # It opens or closes a session.
            self._add_plain(command, command.kind, command.data)
        elif not is_new:
            self._add_command(command, b"", checksum)
        elif not self._suspects.has(command_id):
            self._suspects.note_running(command_id)
            self._add_command(command, self._run(command, call), checksum)
            self._suspects.note_returned()  # Only now, because the expiry that it has made due may be the cause.
        elif not self._is_alone and self._suspects.leave_to_others(command_id):
            self.has_met_suspect = True
        else:
            # Logged, so that no later copy runs.  But without the call, which no reader of the log should run.
            effects = self._evaluator.refusal(self._error_for_suspect(call))
            self._add(command, command.data[:COMMAND_ID_BYTES], b"", effects, checksum=checksum)
        return not self.has_met_suspect

    def _run(self, command: AcceptedTicket, call: bytes) -> bytes:
        self.running = command
        self.is_in_method = True
        with self._trace(call):
            effects = self._evaluator.command(self._next_entry(call), MAX_EFFECTS_BYTES)
        command.cause = self._evaluator.last_traceback
        self.is_in_method = False
        self.running = None
        return effects

    def _error_for_suspect(self, call: bytes) -> MethodFailed:
        text = (
            f"{self._server.node_id} ended while it ran this command, and does not risk that again. The command had no "
            f"effect. If it was not the cause, send it again as a new call"
        )
        return MethodFailed(name_of(call).decode(errors="replace"), "ProcessEnded", text)

    def _add_command(self, command: AcceptedTicket, effects: bytes, checksum: int = NO_CHECKSUM) -> None:
        data = command.data
        if not self._server.host.logs_arguments:
            data = data[:COMMAND_ID_BYTES] if command.kind is _SESSION_COMMAND else b""
        is_due = False
        if self._evaluator.has_expiry:
            self.may_leave_overdue = not self._evaluator.may_go_on
            is_due = bool(effects) and not self.may_leave_overdue and self._is_expiry_due()
        self._add(command, data, name_of(command.call), effects, checksum=checksum, is_continued=is_due)
        if is_due:
            self._expire()

    def _is_expiry_due(self) -> bool:
        seconds = seconds_of(self._time)
        if self._commands and seconds < self.expiry_rests_until:
            return False
        try:
            return self._evaluator.is_expiry_due(seconds)
        except Exception as error:
            self._fail_in_expiry(error)

    def _expire(self) -> None:
        began = self._stopwatch()
        self.is_in_method = True
        try:
            effects = self._run_expiry()
        except Exception as error:
            self._suspects.note_expired()  # The disk is to blame.
            self._fail_in_expiry(error)
        self.is_in_method = False
        seconds = self._stopwatch() - began
        if seconds > THREAD_SECONDS and self._server.host.is_expiry_held_up():
            self.expiry_rests_until = seconds_of(self._time) + (1 + REST_AFTER_FAILED_EXPIRY) * seconds
        self._add(None, b"", EXPIRE, effects)

    def _run_expiry(self) -> bytes:
        if self._suspects.is_expiry_deadly():
            text = f"it has ended the process of {self._server.node_id} twice, so it fails there until its next start"
            return self._evaluator.failed_expiry(with_log_text(RuntimeError(text)), seconds_of(self._time))
        self._suspects.note_expiring()
        with self._trace(None):
            effects = self._evaluator.expiry(self._next_entry(None), MAX_EFFECTS_BYTES)
        self._suspects.note_expired()
        return effects

    def _fail_in_expiry(self, error: Exception) -> NoReturn:
        """Stop the node, because a hook has met a fault of the machine's storage (X4)."""
        if isinstance(error, StorageError):
            raise error
        raise machine_failure(error, self._next_index, self._leadership.term, "expiry at entry") from error

    def _add_plain(self, command: AcceptedTicket | None, kind: EntryKind, data: bytes) -> None:
        entry = make_entry(index=self._next_index, term=self._leadership.term, kind=kind, data=data, time=self._time)
        self.entries.append((entry, command))

    def _add(
        self,
        command: AcceptedTicket | None,
        data: bytes,
        name: bytes,
        effects: bytes,
        *,
        checksum: int = NO_CHECKSUM,
        is_continued: bool = False,
    ) -> None:
        """Add an evaluated entry, after as many parts as its effects need (L5)."""
        parts = 0
        if len(effects) > self._entry_room - len(data) - len(name):
            parts = self._add_parts(effects)
        entry = make_evaluated(
            self._next_index,
            self._leadership.term,
            EntryKind.NO_OP if command is None else command.kind,
            self._time,
            data,
            name,
            b"" if parts else effects,
            parts=parts,
            checksum=checksum,
            is_continued=is_continued,
        )
        self.entries.append((entry, command))
        self._room -= len(entry.record)

    def _add_parts(self, effects: bytes) -> int:
        """Add the parts that hold these effects, and return their number."""
        term = self._leadership.term
        starts = range(0, len(effects), self._part_room)
        for start in starts:
            piece = effects[start : start + self._part_room]
            part = make_evaluated(
                self._next_index, term, EntryKind.NO_OP, self._time, b"", b"", piece, is_continued=True
            )
            self.entries.append((part, None))
            self._room -= self._part_room
        return len(starts)

    @property
    def _next_index(self) -> LogIndex:
        return LogIndex(self.after + len(self.entries) + 1)

    def _next_entry(self, call: bytes | None) -> Committed[Any]:
        seed = self._server.host.seed
        return Committed(self._next_index, self._leadership.term, call, seconds_of(self._time), self._version, seed)


def name_of(call: bytes) -> bytes:
    """The name of the method that an encoded command calls."""
    return (method_in(call) or "a command").encode()[:MAX_NAME_BYTES]
