"""This task of a leader decides when a batch runs, and appends its entries.

A batch runs when commands are accepted, and when something is due to expire.  Without commands it has one entry.

No entry but that of an expiry removes what is overdue.  So reads wait while ``gate.awaits_expiry``: after an election
or a migration, and after a batch that had to end before it could look (L8).

House rule: a batch is appended only directly after the entry on whose state it has run, and in the same term (L1).
Otherwise it is *void*, and its commands stay accepted.
"""

import trio

from trio_raft._calls.tickets import AcceptedTicket
from trio_raft._errors import MethodFailed, NotDeployed
from trio_raft._formats import rules_of
from trio_raft._server.evaluation.batch import BatchRun, name_of
from trio_raft._server.evaluation.stalls import StallWatch
from trio_raft._server.evaluation.suspects import Suspects
from trio_raft._server.machine.evaluator import Evaluator
from trio_raft._server.machine.machine_thread import MachineThread
from trio_raft._server.raft.core.leadership import Leadership
from trio_raft._server.raft.core.server import Server
from trio_raft._types.entry import EntryKind, LogIndex, LogTime, record_size, seconds_of, split_session_command


class EvaluationTask:
    """Runs and appends the accepted commands of each leadership of one server."""

    def __init__(self, server: Server, evaluator: Evaluator, thread: MachineThread, suspects: Suspects) -> None:
        self._server = server
        self._evaluator = evaluator
        self._thread = thread
        self._suspects = suspects
        self._stalls = StallWatch(server, evaluator)
        self._expiry_rests_until = 0.0

    async def run(self, leadership: Leadership) -> None:
        """Run batches until the end of ``leadership`` cancels this.  Raises StorageError and StateMachineError."""
        has_awaited_switch = False
        async with trio.open_nursery() as nursery:
            nursery.start_soon(self._stalls.run, leadership, name="evaluation watch")
            while True:
                if not self._is_batch_due(leadership):
                    self._refuse_in_tie(leadership)
                    self._release_reads(leadership)
                    await leadership.evaluation.lot.park()
                elif self._server.host.records_effects:
                    await self._take_turn(leadership)
                elif not has_awaited_switch and self._can_all_apply_effects(leadership):
                    has_awaited_switch = True
                    await self._await_switch()
                else:
                    self._append_calls(leadership)

    # ------------------------------------------------------------------------------------ deciding

    def _is_batch_due(self, leadership: Leadership) -> bool:
        has_work = bool(leadership.evaluation.accepted) or self._is_expiry_due(leadership)
        return has_work and self._is_log_applied() and self._may_run(leadership)

    def _is_log_applied(self) -> bool:
        server = self._server
        return server.state.last_applied == server.state.log.last_index and not server.snapshots.restore_due

    def _may_run(self, leadership: Leadership) -> bool:
        gate = leadership.gate
        is_held = gate.is_in_trial or gate.awaits_log_check or gate.awaits_build
        return self._server.may_evaluate(leadership) and not is_held

    def _is_expiry_due(self, leadership: Leadership) -> bool:
        """Has a session or a part of the state expired?  Known only if the log is applied."""
        server = self._server
        is_due = server.log_clock.next_expiry() <= seconds_of(_present(leadership))
        return is_due and server.host.records_effects and leadership.transfer is None

    def _can_all_apply_effects(self, leadership: Leadership) -> bool:
        return rules_of(self._server.common_format(leadership.followers)).records_effects

    async def _await_switch(self) -> None:
        """Wait briefly for the format with effects, which follows the last member's upgrade unless one is down.

        That member may complete the deploy of a new command, which is written to run only on the leader.
        """
        server = self._server
        with server.environment.clock.move_on_after(server.config.timeouts.heartbeat_timeout):
            while not server.host.records_effects:
                await server.change_lot.park()

    def _refuse_in_tie(self, leadership: Leadership) -> None:
        """Refuse the accepted commands if no majority shares a state, because that lasts until the operator acts."""
        trust = self._server.trust
        accepted = leadership.evaluation.accepted
        if accepted and trust.is_tied and self._server.leadership is leadership:
            error = trust.error()
            while accepted:
                _refuse(leadership, accepted[0], error)

    def _release_reads(self, leadership: Leadership) -> None:
        """Let reads go on if no expiry is due, or if this leader may not run one."""
        server = self._server
        gate = leadership.gate
        if not gate.awaits_expiry or server.leadership is not leadership:
            return
        # In an earlier format, each member runs ``expire`` itself, and a busy leader's log is never all applied.
        logs_calls = server.state.last_applied >= leadership.no_op_index and not server.host.records_effects
        is_known = self._is_log_applied() and not gate.awaits_build
        if is_known or logs_calls or gate.is_in_trial or not server.may_evaluate(leadership):
            gate.awaits_expiry = False
            leadership.read_lot.unpark_all()
            _note_idle(leadership)

    # ------------------------------------------------------------------------------------ running

    async def _take_turn(self, leadership: Leadership) -> None:
        lock = self._thread.lock
        self._stalls.note_waiting()
        try:
            if lock.locked():
                await lock.acquire()
            else:
                lock.acquire_nowait()  # This saves each batch a turn of the event loop.
            try:
                if self._is_batch_due(leadership):
                    await self._run_batch(leadership)
            finally:
                lock.release()
        finally:
            self._stalls.note_done()

    async def _run_batch(self, leadership: Leadership) -> None:
        server = self._server
        evaluation = leadership.evaluation
        time = _present(leadership)
        batch = BatchRun(server, leadership, self._evaluator, self._suspects, time, self._expiry_rests_until)
        self._stalls.batch = batch
        evaluation.is_running = True
        try:
            await self._thread.run_as_it_is("apply", batch.run)
        except BaseException as error:
            if not isinstance(error, Exception | trio.Cancelled) and batch.running is not None:
                self._fail(leadership, batch.running, error)
            raise
        finally:
            evaluation.is_running = False
        self._expiry_rests_until = batch.expiry_rests_until
        if server.state.log.last_index == batch.after and self._may_run(leadership):
            self._append(leadership, batch)
        server.change_lot.unpark_all()

    def _fail(self, leadership: Leadership, command: AcceptedTicket, error: BaseException) -> None:
        """Tell the caller of a command that has raised SystemExit or the like, so that no next leader gets it (L7)."""
        if command in leadership.evaluation.accepted and self._server.leadership is leadership:
            text = f"it has stopped {self._server.node_id}, and had no effect"
            _refuse(leadership, command, MethodFailed(_method_of(command), type(error).__name__, text))

    # ------------------------------------------------------------------------------------ appending

    @trio.lowlevel.enable_ki_protection
    def _append(self, leadership: Leadership, batch: BatchRun) -> None:
        server = self._server
        gate = leadership.gate
        leadership.evaluation.seconds = batch.seconds
        self._evaluator.note_appended(LogIndex(batch.after + 1), len(batch.entries), leadership.term)
        if len(batch.entries) == 1 and server.journal.quick.expects_one and not server.is_alone:
            server.journal.write_lone(self._append_entries, leadership, batch)
        else:
            self._append_entries(leadership, batch)
        if server.leadership is not leadership:
            return
        if batch.has_met_suspect:
            server.hand_over("it has died once while it ran the next command", urgent=True)
        if gate.awaits_expiry:
            gate.awaits_expiry = False
            gate.reads_after = max(gate.reads_after, server.state.log.last_index)
        _note_idle(leadership)
        gate.awaits_expiry |= batch.may_leave_overdue

    def _append_entries(self, leadership: Leadership, batch: BatchRun) -> None:
        for entry, command in batch.entries:
            self._server.append_entry(leadership, entry, entry.time)
            if command is not None:
                leadership.note_logged(entry)

    @trio.lowlevel.enable_ki_protection
    def _append_calls(self, leadership: Leadership) -> None:
        """Append the accepted commands without running them, because the cluster is still in an earlier format."""
        for command in [*leadership.evaluation.accepted]:
            if reason := self._why_unfit_as_call(command):
                _refuse(leadership, command, NotDeployed(reason))
            else:
                leadership.note_logged(self._server.append(leadership, command.kind, command.data, command.time))
        self._server.proposals.admit_waiting(leadership)  # After refusals alone, no entry would be applied.
        self._server.change_lot.unpark_all()

    def _why_unfit_as_call(self, command: AcceptedTicket) -> str:
        if command.kind is not EntryKind.COMMAND:
            command_id, _ = split_session_command(command.data)
            if not command_id.sequence or not self._server.sessions.is_new(command_id):
                return ""  # No member runs it (C1).
        return self._server.host.unfit_as_calls.get(_method_of(command), "")


def _method_of(command: AcceptedTicket) -> str:
    return name_of(command.call).decode(errors="replace")


def _refuse(leadership: Leadership, command: AcceptedTicket, error: Exception) -> None:
    leadership.evaluation.accepted.remove(command)
    leadership.pending_bytes -= record_size(len(command.data))
    command.refuse(error)


def _present(leadership: Leadership) -> LogTime:
    """The log time of the next entry, at which nothing expires that a waiting command may renew."""
    return leadership.time_for(leadership.first_held_at)


def _note_idle(leadership: Leadership) -> None:
    evaluation = leadership.evaluation
    callback = evaluation.when_idle
    if callback is not None:
        evaluation.when_idle = None
        callback()
