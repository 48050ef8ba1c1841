"""The apply task: apply committed entries to the state machine, in log order, and resolve the clients' tickets.

The same task restores the machine from a snapshot when the log no longer holds the entries that the machine needs.  A
restore may take long, so it runs in a thread.  No other task changes the machine (N3).

House rules:

* An entry is applied once it is committed *and* durable on this server (S11).  No entry is ever skipped.
* But the command of an entry that the operator has marked is rejected unseen (``machine/rejected_entries.py``).
* ``Rejected`` is a result.  Any other exception of the machine ends the node, with the index and the term (X4).
* Entries are applied in bounded batches.  Other tasks run after each one, so a long replay delays no heartbeat (K1).
* Nothing is applied or restored while the state is copied in steps (``copying.py``).
* A single call that blocks the event loop for long is reported as an event.

A slow machine (``StateMachine.runs_in_thread``) is called in a thread, and only by the task: ``_apply_in_thread``.
"""

import math
from collections.abc import Callable, Sequence
from functools import partial
from typing import Any, Generic, NoReturn, TypeVar, cast

import trio

from trio_raft._calls.command_codec import CommandCodec
from trio_raft._calls.machine_types import result_type
from trio_raft._calls.outcome_codec import OutcomeCodec, is_result
from trio_raft._calls.tickets import Ticket
from trio_raft._calls.versions import format_in, switch_in
from trio_raft._errors import (
    CannotApply,
    OutcomeUnknown,
    RaftInternalError,
    Rejected,
    ReplayDiffers,
    SessionExpired,
    SnapshotCorrupt,
    StateMachineError,
    StorageError,
    StorageFull,
)
from trio_raft._runtime.environment import Worker
from trio_raft._runtime.stack import call_at_depth, stack_depth
from trio_raft._runtime.topics import applying
from trio_raft._server.applying.expiry import Expiry
from trio_raft._server.applying.history import MachineHistory
from trio_raft._server.applying.machine_notes import MachineNotes
from trio_raft._server.applying.replay import ReplayCheck
from trio_raft._server.applying.switches import Switches
from trio_raft._server.machine.copying import Capture, machines_turn
from trio_raft._server.machine.hashing import begin_capture
from trio_raft._server.machine.hooks import hooks_of
from trio_raft._server.machine.host import MachineHost
from trio_raft._server.machine.lifetime import defines_digest, machine_failure
from trio_raft._server.machine.machine_thread import THREAD_SECONDS, MachineThread
from trio_raft._server.machine.rejected_entries import refuse
from trio_raft._server.machine.restoring import ClosingSnapshot, restore_machine
from trio_raft._server.machine.tenancy import Tenancy
from trio_raft._server.machine.watchdog import Watchdog
from trio_raft._server.notes import Notes
from trio_raft._server.raft.core.server import Server
from trio_raft._server.trust.digests import FRESH_SECONDS, MARK
from trio_raft._server.trust.member_trust import Refusal
from trio_raft._types.entry import (
    LogIndex,
    LogPosition,
    LogTime,
    Term,
    commands_in,
    has_command,
    index_and_term,
    is_in_session,
    no_op_data_in,
    seconds_of,
    session_command_in,
    times_in,
)
from trio_raft._types.lineage import Lineage
from trio_raft.abc import Committed, StateMachine
from trio_raft.events import StateRestored

CommandT = TypeVar("CommandT")
ResultT = TypeVar("ResultT")

TURN_SECONDS = 0.005
"""A batch ends early when it has taken this long."""

APPLIED_AT_ONCE = 64
"""Entries, at most, that are applied in the step in which they are committed."""

DEEPEST_PATH = 24
"""No caller of ``apply_now`` is so many frames deeper than the task."""

READ_AHEAD_BATCHES = 4
"""Batches that one read from the log store brings.  Four times as many make a long replay no faster."""


class _Refusal(Exception):
    """The outcome of a command in a session is this error.  Not an error of the machine, which would end the node."""

    def __init__(self, outcome: Exception) -> None:
        super().__init__(outcome)
        self.outcome = outcome


_Outcome = tuple[Any, Exception | None]
"""What the machine returned for a command, or raised."""


class Applier(Generic[CommandT, ResultT]):
    """The one task that changes the state machine."""

    def __init__(
        self,
        server: Server,
        host: MachineHost,
        codec: CommandCodec[CommandT],
        *,
        history: MachineHistory | None = None,
        notes: MachineNotes | None = None,
        switch_notes: Notes | None = None,
        tenancy: Tenancy | None = None,
        replay: ReplayCheck | None = None,
        closing: ClosingSnapshot | None = None,
        watchdog: Watchdog | None = None,
    ) -> None:
        """``notes`` are present if the machine has its own storage, and ``replay`` if it guards its state."""
        machine: StateMachine[CommandT, ResultT] = host.machine
        self._server = server
        self._host = host
        self._machine = machine
        self._history = history or MachineHistory()
        self._notes = notes
        self._tenancy = tenancy or Tenancy()
        self._stored_through = LogIndex(0) if notes is None else notes.stored_through
        """The machine had applied the entries up to this one before the start.  They only rebuild the table of sessions
        (S8)."""
        self._codec = codec
        self._outcomes = OutcomeCodec[ResultT](
            result_type(machine),
            has_old_readers=lambda: not server.features.is_upgraded,
        )
        self._running: tuple[int, tuple[int, int, int]] = 0, (0, 0, 0)
        """The index and the key of the last command in a session, while its outcome is not carried yet."""
        if notes is not None:
            server.messages.begin_after(notes.stored_through, is_stored=True)
            host.carry_outcomes(partial(self._before_commit, notes))
        has_expiry = hooks_of(machine).expiry
        self._expiry = Expiry(host, self._history, notes, server.messages.outbox) if has_expiry else None
        self._replay = replay
        self._closing = closing
        """Until it is restored."""
        self._watchdog = watchdog
        if watchdog is not None:
            watchdog.defers_ctrl_c.append(self._apply_batch)
        self._apply_on_loop: Callable[[list[bytes], Term], None] = self._apply_batch
        self._choose_way(is_rejecting=False)
        self._checks_at = LogIndex(0) if replay is None else replay.next_check
        """A batch ends at this entry, and ``last_applied`` reaches it only after the replay's check.  Or 0."""
        self._checked_through = LogIndex(0) if replay is None else replay.last
        self._is_check_due = False
        self._thread_reached: LogIndex | None = LogIndex(0)
        """The last entry of the last batch in the machine's thread.  None during a batch, and after a failure."""
        self._has_digest = defines_digest(machine)
        self._at_mark: Capture[object] | None = None
        """A capture that needs further steps.  The batch ends at its mark, and the task finishes it."""
        self._switches = Switches(server, host, switch_notes, self._stored_through)
        self._seconds = 0.0
        """The log time of the last applied entry, in seconds since 1970."""
        self._expires_at = math.inf
        """What ``_next_expiry`` returned after the last call in a thread."""
        in_thread = server.machine_thread is not None
        server.log_clock.next_expiry = (lambda: self._expires_at) if in_thread else self._next_expiry
        self._stopwatch = server.environment.clock.stopwatch
        self._records_from_disk: list[bytes] = []
        """Records that were read from the log store, because memory no longer has them."""
        self._first_from_disk = LogIndex(0)
        """Index of the first of them."""
        self._batch_began = 0.0
        self._time_in_thread = 0.0
        """The present log time when a batch went to the machine's thread, which cannot read Trio's clock."""
        self._rest = 0.0
        """Seconds to pause before the next batch.  Not 0 after a call that blocked the loop, on a full disk, and to
        let entries gather."""
        self._failure: BaseException | None = None
        """An error of ``apply_now``, which the task raises."""

    def _choose_way(self, *, is_rejecting: bool) -> None:
        """For the next batches.  So no entry has to be looked up among the marks."""
        self._is_rejecting = is_rejecting
        self._decode = None if is_rejecting or self._codec.is_identity else self._codec.decode_entry
        self._apply_new = self._way_to_apply()
        if self._watchdog is not None:
            self._apply_new = self._watchdog.traced(self._apply_new)
        self._apply = self._apply_new if self._notes is None else self._apply_unless_stored

    def _way_to_apply(self) -> Callable[[Committed[Any]], Any]:
        apply: Callable[[Committed[Any]], Any] = self._machine.apply
        if self._is_rejecting:
            apply = refuse
        elif self._expiry is not None:
            apply = self._expiry.apply if self._notes is None else self._expiry.apply_and_watch
        if self._replay is None:
            return apply
        return self._server.outcomes.watching(apply, self._outcomes.encode, notes_changes=self._host.notes_changes)

    def state_index(self) -> LogIndex | None:
        """After the task has ended: the entry whose state the machine has.  None unless that is whole and checked."""
        server = self._server
        applied = server.state.last_applied
        is_checked = applied >= server.start_index and not server.snapshots.restore_due
        if not is_checked or not server.trust.may.apply or self._failure is not None or self._thread_reached is None:
            return None
        return max(applied, self._thread_reached)  # The task may have been cancelled during a batch.

    async def run(self) -> None:
        """Apply entries until cancelled.

        Raises StateMachineError if the machine fails, LogCorrupt and StorageError if entries cannot be read back, and
        SnapshotCorrupt, IncompatibleVersion and StorageError if a snapshot cannot be restored.
        """
        applying.set(self._server.waiters.notify)
        self._context = trio.lowlevel.current_task().context
        if self._host.guards_state:
            depth = stack_depth() + DEEPEST_PATH
            self._apply_on_loop = lambda records, term: call_at_depth(depth, self._apply_batch, records, term)
        wake = self._server.apply_now
        if self._server.machine_thread is None:
            self._server.apply_now = self.apply_now
        try:
            while True:
                try:
                    await self._run()
                except ReplayDiffers as error:
                    if self._server.is_alone:
                        raise
                    self._refuse(error, can_resume=self._is_check_due)
        except (Exception, SystemExit, KeyboardInterrupt):
            self._server.has_apply_failed = True
            raise
        finally:
            self._server.apply_now = wake

    def _refuse(self, error: ReplayDiffers, *, can_resume: bool) -> None:
        reached = self._checks_at if self._is_check_due else LogIndex(0)
        self._server.trust.refuse(Refusal(error.finding, LogIndex(error.index), can_resume, reached))

    @trio.lowlevel.enable_ki_protection
    def apply_now(self) -> None:
        """Apply a few entries at once, without the task.  Never raises.

        The task does what takes longer: many entries, entries of several terms, entries that have left memory, and a
        snapshot to restore.
        """
        server = self._server
        last = server.applicable_index
        if server.state.last_applied >= last or not server.apply_lot:
            return  # There is nothing to do, or the task is at work.
        try:
            self._apply_few(last)
        except (Exception, SystemExit, KeyboardInterrupt) as error:
            # An error of the machine must end the node, not only the caller, which may serve one connection.
            self._failure = error
            server.has_apply_failed = True
        if self._failure is not None or self._at_mark or server.state.last_applied < server.applicable_index:
            server.apply_lot.unpark_all()

    @trio.lowlevel.enable_ki_protection
    def _apply_few(self, last: LogIndex) -> None:
        server = self._server
        log = self._server.state.log
        first = LogIndex(server.state.last_applied + 1)
        if last - first >= APPLIED_AT_ONCE or self._rest or server.snapshots.restore_due or self._switches.ahead:
            return
        if first <= self._checked_through or first <= server.rejected.last_marked or not server.trust.may.apply:
            return
        if server.copies.running or self._at_mark or (self._notes is not None and self._notes.is_rewrite_due):
            return
        term = log.term_at(first)
        records = log.records(first, last, max_bytes=server.config.limits.max_batch_bytes)
        if records is not None and (first == last or log.term_at(last) == term):
            self._context.run(self._apply_on_loop, records, term)
            server.features.save_soon()

    async def _run(self) -> NoReturn:
        server = self._server
        snapshots = self._server.snapshots
        while True:
            if self._failure is not None:
                raise self._failure
            if self._at_mark is not None:
                await self._finish_capture(self._at_mark)
            elif server.copies.running:
                await server.apply_lot.park()
            elif snapshots.restore_due:
                await server.journal.shortages.wait_for_descriptors(self._restore)
            elif not server.trust.may.apply:
                await server.apply_lot.park()
            elif self._is_check_due:
                await self._check_replay()
            elif server.state.last_applied >= server.applicable_index:
                await server.apply_lot.park()
            elif self._switches.ahead:
                await self._switches.prepare()
            elif self._rest:
                # The next call may be as slow.  First let heartbeats be sent and answered (K1).
                await server.environment.clock.sleep(self._rest)
                self._rest = 0.0
            else:
                await self._apply_next()

    async def _apply_next(self) -> None:
        server = self._server
        records, term = await self._next_batch()
        records = await self._cut_at_mark(records, term)
        if self._notes is not None and self._notes.is_rewrite_due:
            await server.journal.shortages.wait_for_descriptors(partial(self._rewrite, self._notes))
        # If a snapshot was installed meanwhile, these entries are no longer needed.  If a copy has begun, they wait.
        if not server.snapshots.restore_due and not server.copies.running:
            if server.machine_thread is None:
                self._apply_on_loop(records, term)
            else:
                await self._apply_in_thread(server.machine_thread, records, term)
            server.features.save_soon()
        if server.state.last_applied < server.applicable_index:
            # Let other tasks run.  If there is nothing more to apply, parking does that.
            await trio.lowlevel.checkpoint()

    async def _cut_at_mark(self, records: list[bytes], term: Term) -> list[bytes]:
        """The batch ends before a rejected entry, or has only that one.  Raises StorageError."""
        server = self._server
        first = LogIndex(server.state.last_applied + 1)
        if first > server.rejected.last_marked:
            return records
        if server.rejected.has(first, term):
            pause = server.config.timeouts.retry_backoff_cap
            await server.rejected.use(LogPosition(first, term), server.environment, pause)
        return records[: server.rejected.batch_size(first, term, len(records))]

    async def _check_replay(self) -> None:
        """Raises ReplayDiffers."""
        async with machines_turn(self._server):
            replay = cast("ReplayCheck", self._replay)
            index = self._checks_at
            await replay.check(index)
            self._checks_at = replay.next_check
            self._is_check_due = False
            self._note_applied(index)

    async def _rewrite(self, notes: MachineNotes) -> None:
        thread = self._server.machine_thread
        if thread is None:
            notes.rewrite()
        else:
            async with thread.turn:
                await thread.run("apply", notes.rewrite)

    async def _restore(self) -> None:
        """Restore the newest snapshot.  If a newer one is installed meanwhile, ``_run`` restores that next."""
        server = self._server
        closing = self._closing
        self._closing = None
        is_from_close = closing is not None and not server.snapshots.covers(closing.meta.position.index)
        snapshot = closing if is_from_close else server.snapshots.newest
        if snapshot is None:
            raise RaftInternalError(f"there is no snapshot {server.snapshots.restore_index} to restore")
        self._learn_seed()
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
                    server.sessions = await work.run(worker, self._tenancy.call, restore)
            except (StorageError, SnapshotCorrupt):
                # If there is a newer one, this one may have been removed, and is no longer needed.
                if is_from_close or server.snapshots.newest is snapshot:
                    raise
                return
            if thread is None:
                self._continue_at(position)
            else:
                await thread.run("restore", self._continue_at, position)
        if self._replay is not None and index > self._stored_through:
            server.outcomes.begin_after(index)
            self._replay.note_restored(index)
            self._checks_at = self._replay.next_check
            self._is_check_due = False
            self._thread_reached = index
        server.note_restored(index)
        if index > self._stored_through:
            server.events.publish(StateRestored(index, server.environment.clock.now() - began))

    @trio.lowlevel.enable_ki_protection
    def _continue_at(self, snapshot: LogPosition) -> None:
        """This snapshot was restored.  Runs where the machine is called."""
        sessions = self._server.sessions
        self._seconds = seconds_of(sessions.time)
        self._history.note_restored(snapshot.index, has_sessions=bool(sessions))
        if self._expiry is not None and snapshot.index > self._stored_through:
            self._expiry.note_restored(snapshot)
        self._finish_stored(snapshot.index, snapshot.term)
        self._expires_at = self._next_expiry()

    async def _next_batch(self) -> tuple[list[bytes], Term]:
        """The records of the next entries, all of one term: from memory, or else from the log store."""
        server = self._server
        limits = self._server.config.limits
        log = self._server.state.log
        first = LogIndex(server.state.last_applied + 1)
        reach = min(server.applicable_index, first - 1 + limits.apply_batch_entries)
        last = LogIndex(min(reach, log.end_of_term_at(first), self._checks_at or reach))
        term = log.term_at(first)
        records = log.records(first, last, max_bytes=limits.max_batch_bytes)
        if records is not None:
            self._records_from_disk = []
            return records, term
        start = first - self._first_from_disk
        if not 0 <= start < len(self._records_from_disk):
            # Read several batches at once, because each read costs a switch to a thread.  They stay valid: committed
            # entries never change.
            ahead = READ_AHEAD_BATCHES * limits.apply_batch_entries
            end = LogIndex(min(server.applicable_index, server.state.last_applied + ahead))
            self._records_from_disk = await server.journal.read_records_back(
                first, end, max_bytes=limits.max_batch_bytes
            )
            self._first_from_disk = first
            start = 0
        return self._records_from_disk[start : start + last - first + 1], term

    @trio.lowlevel.enable_ki_protection
    def _apply_batch(self, records: list[bytes], term: Term) -> None:  # noqa: C901  # A call costs each entry.
        """Apply the entries after ``last_applied``.  All of them are of this term.  May end early (TURN_SECONDS)."""
        server = self._server
        stopwatch = self._stopwatch
        settle = self._settle
        tickets = server.leadership.tickets if server.leadership is not None else None
        links = server.links.open
        server.stalls.begin()
        began = before = stopwatch()
        # One comparison per entry: below this, neither bound is reached.
        shortest = min(server.config.timeouts.loop_blocked_threshold, TURN_SECONDS)
        index = applied_before = server.state.last_applied
        self._begin_batch(records, term)
        if self._notes is not None:
            self._notes.begin_batch(index, LogIndex(index + len(records)))
        indexes = cast("Sequence[LogIndex]", range(index + 1, index + 1 + len(records)))
        sessions = server.sessions
        decode = self._decode
        version = self._switches.version
        series = sessions.series_in(records) if self._notes is None else None
        apply: Callable[[Committed[Any]], Any] = (
            self._apply if series is None else self._apply_and_collect(series.outcomes)
        )
        commands: Sequence[Any] = commands_in(records) if series is None else series.commands
        for index, record, data, time in zip(indexes, records, commands, times_in(records), strict=True):
            # Entries of an earlier version have no time.
            if time > sessions.time and not self._reach(index, term, record, time):
                index = LogIndex(index - 1)  # noqa: PLW2901
                break
            if data is not None or is_in_session(record):
                ticket = tickets.get(index) if tickets else None
                if ticket is not None and ticket.term != term:
                    raise _wrong_ticket(ticket, term)
                try:
                    result: Any = (
                        self._apply_in_session(index, term, record, wanted=ticket is not None or bool(links))
                        if data is None
                        else apply(
                            Committed(
                                index,
                                term,
                                data if decode is None else decode(data),
                                self._seconds,
                                version,
                                self._host.seed,
                            )
                        )
                    )
                except Exception as error:
                    settle(ticket, index, term, record, None, error)
                except BaseException as error:
                    server.rejected.report_exit(error, index, term)
                    raise
                else:
                    if ticket is not None or links:
                        settle(ticket, index, term, record, result, None)
            elif self._apply_no_command(index, term, record, time):
                if self._at_mark is not None:
                    break
                version = self._switches.version
            else:
                index = LogIndex(index - 1)  # noqa: PLW2901
                break
            now = stopwatch()
            if now - began > shortest and self._is_slow(index, now - before, since_began=now - began):
                break
            before = now
        if series is not None:
            sessions.keep_series(series)
        if self._notes is not None:
            self._notes.end_batch()
        self._end_batch(records[: index - applied_before])

    # ------------------------------------------------------------------------------------ slow machines

    async def _apply_in_thread(self, thread: MachineThread, records: list[bytes], term: Term) -> None:
        """``_apply_batch`` for a slow machine.  The event loop goes on meanwhile, so the leadership may change."""
        applied = self._server.state.last_applied
        self._begin_batch(records, term)
        async with thread.turn:
            self._time_in_thread = sum(self._server.log_clock.last_known())
            outcomes = await thread.run("apply", self._call_in_batch, records, applied, term)
            self._settle_batch(records, outcomes, applied, term)
        if self._host.gather_seconds and self._is_only_a_copy():
            self._rest = max(self._rest, self._host.gather_seconds)

    def _is_only_a_copy(self) -> bool:
        """Does this server keep up with its leader, and has it forwarded no call whose caller would wait for it?"""
        server = self._server
        return server.leadership is None and not server.links.open and not server.waiters and not server.is_behind

    def _call_in_batch(self, records: list[bytes], applied: LogIndex, term: Term) -> list[_Outcome]:
        """The machine's batch ends after the outcomes are noted.  So no crash comes between a commit and its note."""
        self._thread_reached = None
        with self._host.batch():
            outcomes = self._call_machine(records, applied, term)
            reached = LogIndex(applied + len(outcomes))
            has_failed = bool(outcomes) and _is_failure(outcomes[-1][1])
            if outcomes and not has_failed and reached > self._stored_through:
                self._host.reach(reached)  # Or a start would restore a snapshot that ends here.
        self._thread_reached = None if has_failed else reached
        return outcomes

    def _call_machine(self, records: list[bytes], applied: LogIndex, term: Term) -> list[_Outcome]:
        """Apply the records after ``applied`` to the machine and the sessions.  Ends early at an error, and in time.

        Runs in a thread, so it touches nothing else of the server.
        """
        applying.set(self._server.waiters.notify)
        outcomes: list[_Outcome] = []
        began = self._stopwatch()
        sessions = self._server.sessions
        if self._notes is not None:
            self._notes.begin_batch(applied, LogIndex(applied + len(records)))
        parts = zip(records, commands_in(records), times_in(records), strict=True)
        for index, (record, data, time) in enumerate(parts, start=applied + 1):
            result: Any = None
            problem: Exception | None = None
            try:
                if time > sessions.time and not self._reach(LogIndex(index), term, record, time):
                    break
                if data is not None:
                    command: Any = data if self._decode is None else self._decode(data)
                    entry = Committed(
                        LogIndex(index), term, command, self._seconds, self._switches.version, self._host.seed
                    )
                    result = self._apply(entry)
                elif is_in_session(record):
                    result = self._apply_in_session(LogIndex(index), term, record, wanted=True)
                elif not self._apply_no_command(LogIndex(index), term, record, time):
                    break
            except Exception as error:
                problem = error
            except BaseException as error:
                if has_command(record):
                    self._server.rejected.report_exit(error, index, term)
                raise
            outcomes.append((result, problem))
            if _is_failure(problem) or self._at_mark or self._stopwatch() - began > THREAD_SECONDS:
                break
        if self._notes is not None:
            self._notes.end_batch()
        self._expires_at = self._next_expiry()
        return outcomes

    @trio.lowlevel.enable_ki_protection
    def _settle_batch(self, records: list[bytes], outcomes: list[_Outcome], applied: LogIndex, term: Term) -> None:
        """Tell the callers what the thread has found, and note how far it came."""
        server = self._server
        leadership = server.leadership
        if outcomes and not server.is_alone:
            self._stop_before_last(outcomes, applied, term)
        for index, (record, outcome) in enumerate(zip(records, outcomes, strict=False), start=applied + 1):
            ticket = leadership.tickets.get(LogIndex(index)) if leadership is not None else None
            if ticket is not None and ticket.term != term:
                raise _wrong_ticket(ticket, term)
            self._settle(ticket, LogIndex(index), term, record, *outcome)
        self._end_batch(records[: len(outcomes)])

    def _stop_before_last(self, outcomes: list[_Outcome], applied: LogIndex, term: Term) -> None:
        """A database rolls back a command that it must not apply.  A member of a cluster then goes on without it."""
        server = self._server
        _, problem = outcomes[-1]
        if isinstance(problem, CannotApply):
            del outcomes[-1]
            server.trust.halt(problem, server.rejected.command_for(applied + len(outcomes) + 1, term))
        elif isinstance(problem, ReplayDiffers) and self._host.notes_changes:
            del outcomes[-1]
            self._refuse(problem, can_resume=True)

    # ------------------------------------------------------------------------------------ what both loops share

    def _apply_no_command(self, index: LogIndex, term: Term, record: bytes, time: LogTime) -> bool:
        """False if the entry is a switch of the version, which the task must prepare first."""
        version = switch_in(record)
        if version:
            if self._notes is not None and format_in(record) > self._server.versions.format:
                self._notes.end_batch()  # The commit of the earlier format carries no outcomes.
            self._switches.take_format(format_in(record), index, term, self._seconds)
        if version <= self._switches.version:
            self._host.check_record(record)
            self._capture_at_mark(index, record, time)
            return True
        if not self._switches.apply(Committed(index, term, None, self._seconds, version, self._host.seed)):
            return False
        if self._expiry is not None and index > self._stored_through:
            self._expiry.note_restored(LogPosition(index, term))
            self._expiry.after_command(index, term, self._seconds)
        self._finish_stored(index, term)
        return True

    def _capture_at_mark(self, index: LogIndex, record: bytes, time: LogTime) -> None:
        """At a fresh mark, capture the state for a digest."""
        if (
            self._has_digest
            and no_op_data_in(record) == MARK
            and index > max(self._stored_through, self._checked_through)
        ):
            now = self._time_in_thread if self._server.machine_thread else sum(self._server.log_clock.last_known())
            if not now and index > self._server.start_index:
                now = seconds_of(self._server.log_clock.newest)  # The entry has overtaken the first heartbeat.
            if now and now - seconds_of(time) < FRESH_SECONDS:
                capture = begin_capture(self._server)
                capture.step()
                if capture.is_done:
                    self._keep_capture(index, capture)
                else:
                    self._at_mark = capture
                    self._server.digests.copying_at = index

    async def _finish_capture(self, capture: Capture[object]) -> None:
        digests = self._server.digests
        async with machines_turn(self._server):
            await capture.finish()
        displaced = list(digests.captured)
        self._keep_capture(digests.copying_at, capture)
        self._at_mark = None
        digests.copying_at = LogIndex(0)
        digests.lot.unpark_all()
        if displaced:  # To drop a large copy would stall the event loop.
            await self._server.environment.run_blocking(Worker.RESTORE, displaced.clear)

    def _keep_capture(self, index: LogIndex, capture: Capture[object]) -> None:
        digests = self._server.digests
        digests.capture_seconds = capture.seconds
        digests.captured.append((index, capture.result))

    def _learn_seed(self) -> None:
        """A server has entries or a snapshot only once its first configuration is settled."""
        if not self._host.seed:
            self._host.set_seed(Lineage.of(self._server.standing.bootstrap.incarnations).family)

    def _begin_batch(self, records: list[bytes], term: Term) -> None:
        self._learn_seed()
        state = self._server.state
        self._batch_began = self._stopwatch()
        _check_positions(records, state.last_applied, term)
        if self._server.rejected.has(state.last_applied + 1, term) != self._is_rejecting:
            self._choose_way(is_rejecting=not self._is_rejecting)
        if self._replay is not None:
            self._server.outcomes.begin_batch(state.last_applied + len(records))
        if self._expiry is not None:
            self._expiry.before_batch = LogPosition(state.last_applied, state.log.term_at(state.last_applied))

    def _end_batch(self, applied: list[bytes]) -> None:
        server = self._server
        seconds = self._stopwatch() - self._batch_began
        server.counts.apply.observe(seconds)
        if server.digests.captured:
            server.digests.lot.unpark_all()
        size = sum(map(len, applied))
        server.snapshots.note_applied(len(applied), size, seconds)
        if server.leadership is not None:
            server.leadership.pace.note_passed(size)
        index = LogIndex(server.state.last_applied + len(applied))
        if 0 < self._checks_at == index:
            self._is_check_due = True
        else:
            self._note_applied(index)

    def _note_applied(self, index: LogIndex) -> None:
        self._server.note_applied(index)
        if self._is_rejecting and self._server.snapshots.are_automatic:
            self._server.snapshots.want(index)
        if self._switches.is_just_applied:
            self._switches.follow_up()

    def _settle(
        self,
        ticket: Ticket[Any] | None,
        index: LogIndex,
        term: Term,
        record: bytes,
        result: Any,
        error: Exception | None,
    ) -> None:
        """Give the outcome of a command to whoever waits for it.  Raises if the error ends the node."""
        if not self._server.trust.may.serve and not _is_failure(error):
            error = _Refusal(OutcomeUnknown(self._server.trust.error().why))
        if error is not None:
            self._handle_exception(ticket, index, term, record, error)
        elif ticket is not None:
            ticket.resolve(result)
        else:
            for link in self._server.links.open:
                link.note_applied(index, term, result)
        if ticket is not None and (leadership := self._server.leadership) is not None:
            del leadership.tickets[index]
            leadership.pending_bytes -= len(record)

    def _is_slow(self, index: LogIndex, seconds: float, *, since_began: float) -> bool:
        """Report the entry if it took too long.  True if the batch must end."""
        timeouts = self._server.config.timeouts
        if seconds > timeouts.loop_blocked_threshold:
            self._server.note_blocked(f"apply of entry {index}", seconds)
            self._rest = min(seconds / 10, timeouts.heartbeat_interval / 4)
        return since_began > TURN_SECONDS

    def _apply_in_session(self, index: LogIndex, term: Term, record: bytes, *, wanted: bool) -> ResultT | None:
        """Apply a command of a session, unless that was done before (C1).  Return the first result if it is wanted.

        Raises _Refusal for an outcome that is an error, and what the machine raises.
        """
        sessions = self._server.sessions
        command_id, data = session_command_in(record)
        if not command_id[2]:
            sessions.open_or_close(LogPosition(index, term), command_id, data)
            self._history.has_sessions = True
            return None
        try:
            outcome = sessions.outcome(command_id, data)
        except SessionExpired as error:
            self._history.note_not_applied(index)
            raise _Refusal(error) from None
        if outcome is not None:
            self._history.note_not_applied(index)
        elif self._notes is not None and index <= self._stored_through:
            sessions.keep(command_id, data, self._notes.outcome(command_id))
            self._finish_stored(index, term)
            return None
        else:
            value: Any = data if self._decode is None else self._decode(data)
            result = None
            of_none = self._outcomes.of_none
            self._running = index, command_id[:3]
            try:
                result = self._apply(
                    Committed(index, term, value, self._seconds, self._switches.version, self._host.seed)
                )
            except Rejected as error:
                outcome = self._outcomes.encode_rejection(error)
            else:
                outcome = of_none if of_none and result is None else self._outcomes.encode(result)
            sessions.keep(command_id, data, outcome)
            if self._notes is not None:
                self._note_outcome(self._notes, command_id, outcome)
            if outcome is of_none or is_result(outcome):
                return result
        return self._result_of(outcome) if wanted else None

    def _note_outcome(self, notes: MachineNotes, command_id: tuple[int, int, int, int], outcome: bytes) -> None:
        self._running = 0, (0, 0, 0)
        if self._host.carries_outcomes():
            notes.carry_outcome(command_id[:3], outcome)
        else:
            notes.note_outcome(command_id, outcome)

    def _before_commit(self, notes: MachineNotes, index: int, result: Any, room: int) -> bytes:
        """A command may be committed before ``apply`` returns: for a deferred foreign key, or with an expiry."""
        running, key = self._running
        if 0 < running == index:
            notes.carry_outcome(key, self._outcomes.encode(result))
        return notes.before_commit(room)

    def _apply_and_collect(self, outcomes: list[bytes]) -> Callable[[Committed[CommandT]], ResultT]:
        """A function like ``_apply_in_session`` for the commands of a series.  It appends each outcome to the list."""
        apply = self._apply
        codec = self._outcomes
        of_none = self._outcomes.of_none

        def apply_one(entry: Committed[CommandT]) -> Any:
            try:
                result = apply(entry)
            except Rejected as error:
                outcomes.append(codec.encode_rejection(error))
            else:
                # At once, because the next command may change the result.
                outcome = of_none if of_none and result is None else codec.encode(result)
                outcomes.append(outcome)
                if outcome is of_none or is_result(outcome):
                    return result
            return self._result_of(outcomes[-1])

        return apply_one

    def _result_of(self, outcome: bytes) -> ResultT:
        """Raises _Refusal for an outcome that is an error."""
        try:
            return self._outcomes.decode(outcome)
        except Exception as error:
            raise _Refusal(error) from None

    def _reach(self, index: LogIndex, term: Term, record: bytes, time: LogTime) -> bool:
        """This entry has a later time than the last one.  Before it is applied, leases and sessions expire (C2).

        False if the entry must wait: the disk has no room for the note of an expiry, or it is a switch to be prepared.
        """
        if self._switches.must_prepare(index, switch_in(record)):
            return False  # Or the state after the entry before would include this one's expiry.
        if self._expiry is not None and index > self._stored_through:
            try:
                self._expiry.before_entry(index, term, record, seconds_of(time))
            except StorageFull:
                self._rest = self._server.config.timeouts.heartbeat_interval
                return False
        self._advance_log_time(index, term, time)
        return True

    def _advance_log_time(self, _index: LogIndex, _term: Term, time: LogTime) -> None:
        self._server.sessions.expire(time)
        self._seconds = seconds_of(time)

    def _apply_unless_stored(self, entry: Committed[CommandT]) -> Any:
        if entry.index <= self._stored_through:
            return self._finish_stored(entry.index, entry.term)
        return self._apply_new(entry)

    def _finish_stored(self, index: LogIndex, term: Term) -> None:
        """The machine may have crashed between its last command and an expiry which that command made due."""
        if self._expiry is not None and index == self._stored_through:
            self._expiry.after_command(index, term, self._seconds)

    def _next_expiry(self) -> float:
        """The log time at which a session or a part of the machine's state expires, in seconds since 1970."""
        expiry = seconds_of(self._server.sessions.next_expiry)
        if self._expiry is not None:
            try:
                return min(expiry, self._host.next_expiry_entry(self._seconds))
            except Exception:
                # At the next entry with a later time, it raises on every server, and that error names the entry.
                return math.nextafter(self._seconds, math.inf)
        return expiry

    def _handle_exception(
        self, ticket: Ticket[Any] | None, index: LogIndex, term: Term, record: bytes, error: Exception
    ) -> None:
        """The machine raised an exception.  ``Rejected`` is the result; for any other, raises StateMachineError."""
        if isinstance(error, Rejected | _Refusal):
            outcome = error.outcome if isinstance(error, _Refusal) else error
            if ticket is not None:
                ticket.fail(outcome)
            for link in self._server.links.open:
                link.note_applied(index, term, None, outcome)
            return
        if isinstance(error, StorageError) and self._is_disk_to_blame(error):
            raise error
        if isinstance(error, StateMachineError):
            failure = error
        elif self._replay is not None and (difference := self._replay.difference_before(index)):
            failure = difference
            failure.__cause__ = error
        else:
            command = self._server.rejected.command_for(index, term) if has_command(record) else ""
            failure = machine_failure(error, index, term, command=command)
        for link in self._server.links.open:
            link.note_applied(index, term, None, failure)
        leadership = self._server.leadership
        if ticket is not None and leadership is not None:
            # The client must know: if it proposed this command again, the next leader would stop too.
            ticket.fail(failure)
            del leadership.tickets[index]
        raise failure

    def _is_disk_to_blame(self, error: StorageError) -> bool:
        """Otherwise the program's own code has raised it."""
        return self._host.is_fault_of_storage(error) or (self._notes is not None and self._notes.has_failed)


def _is_failure(problem: Exception | None) -> bool:
    """Does it end the node?"""
    return problem is not None and not isinstance(problem, Rejected | _Refusal)


def _wrong_ticket(ticket: Ticket[Any], term: Term) -> RaftInternalError:
    return RaftInternalError(
        f"the ticket for index {ticket.index} is of term {ticket.term}, but the entry is of term {term}"
    )


def _check_positions(records: list[bytes], applied: LogIndex, term: Term) -> None:
    """Raise unless the records are the entries after ``applied``, without gaps, all of this term (C1, X4)."""
    for due, (index, found_term) in enumerate(map(index_and_term, records), applied + 1):
        if index != due or found_term != term:
            raise RaftInternalError(
                f"entry {index} of term {found_term} would be applied after entry {due - 1}; "
                f"entry {due} of term {term} must follow"
            )
