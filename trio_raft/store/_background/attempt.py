"""One job in a worker: calling the function, and deciding what the call's end means.

The first line that is true gives the outcome:

    the call                                                    outcome
    has finished the job, or has returned within its lease      DONE
    has never begun, or was stopped with its worker             UNUSED
    has lost its lease, because its process stood still         LOST
    has lost its lease otherwise, or exceeded its time limit    FAILED
    has raised an exception                                     FAILED
    has met Ctrl-C, or was cancelled as its worker stops        UNUSED
    was cancelled by other code, or has ended the program       CANCELLED

A call that must stop is interrupted.  Its attempt is then over, and its concurrency slot free, when the call has ended
or is abandoned (no longer waited for):

    why it must stop   its outcome is reported                  it is abandoned
    SHUTDOWN           when the attempt is over                 a thread at once, a task after its time limit
    TIME_LIMIT         when the attempt is over                 after a second
    TAKEN_AWAY         when the attempt is over                 after a second
    any other          when it has ended, or after a second     after its time limit

House rule: a process runs no job twice at once, unless an operator has requeued it (X14).  A failed job keeps its id,
but in its new queue it counts as another job.
"""

import math
import threading
from enum import Enum, auto
from typing import Any, NamedTuple, Protocol

import trio

from trio_raft._types.ending import Ending
from trio_raft.store._background.call import ABANDON_SECONDS, Caller, FunctionCall
from trio_raft.store._background.process import Process
from trio_raft.store._client.calls import REFUSAL_PAUSE
from trio_raft.store._client.deliveries import Delivery
from trio_raft.store._client.renewal import HeldLeases
from trio_raft.store._errors import LeaseLost
from trio_raft.store._format.commands_v1 import FAILED
from trio_raft.store._format.commands_v2 import StoreTakeV2
from trio_raft.store._format.outcomes import Isolation, JobOutcome
from trio_raft.store._log import error_text, log_error, log_failure, logger
from trio_raft.store._typed.values import from_plain

BLOCKED_SECONDS = 0.25
"""If a lease's end is noticed more than this many seconds late, this process was suspended or blocked."""

STOPPING_SECONDS = 0.25
"""How long to wait, after a job's call was cancelled, to see whether its worker is stopping too.

The end of ``asyncio.run`` cancels both within this time.
"""


class Report(NamedTuple):
    outcome: JobOutcome
    error: str = ""


DONE = Report(JobOutcome.DONE)
UNUSED = Report(JobOutcome.UNUSED)
_CANCELLED = Report(
    JobOutcome.CANCELLED, "the worker was cancelled or stopped too often, perhaps by a timeout or sys.exit"
)


class Stop(Enum):
    """Why a running call of the worker's function must be stopped."""

    SHUTDOWN = auto()
    TIME_LIMIT = auto()
    TAKEN_AWAY = auto()
    """An operator has deleted or requeued the job, or ended its namespace's leases."""
    OBSOLETE = auto()
    """The store has ended the lease of a retried job early.

    Either an operator has intervened, or an earlier attempt has reported its success late, after an outage.
    """
    EXPIRED = auto()
    """The lease was not renewed in time, or the store was restored."""
    PAUSED = auto()
    """The job's lease ran out because this process was suspended or blocked."""


class Workplace(Protocol):
    """The interface of a worker that an ``Attempt`` uses."""

    holding: HeldLeases
    process: Process
    caller: Caller
    request: StoreTakeV2
    value_type: Any
    stopping: trio.Event

    @property
    def may_begin(self) -> bool: ...
    def now(self) -> float:
        """Return the current time on the clock that measures leases."""
        ...

    def note_trouble(self, error: Exception) -> None: ...
    def note_no_thread(self, error: Exception) -> None: ...


class Attempt:
    """A worker's attempt at one job.  Await ``run``, ``wait_for_release`` and ``wait_for_end``, in that order."""

    def __init__(self, worker: Workplace, delivery: Delivery) -> None:
        self._worker = worker
        self._process = worker.process
        self._name = worker.caller.name
        self._time_limit = worker.caller.time_limit
        self.delivery = delivery
        self.job = delivery.job
        self._key = (worker.request.queue, self.job.id)
        self._is_last = self.job.attempt >= worker.request.attempts
        self.came = trio.current_time()
        self._call: FunctionCall | None = None
        self._is_cut_off = False
        self._after_finish: trio.CancelScope | None = None
        """The cancel scope for awaiting a function that has acknowledged its job, and so needs no lease any more."""
        self._stop: Stop | None = None

    @property
    def is_running(self) -> bool:
        """Is the job's function running, and still counting towards the worker's concurrency?"""
        return self._call is not None and not self._call.released.is_set()

    @property
    def was_abandoned(self) -> bool:
        return self._call is not None and self._call.was_abandoned

    @property
    def is_overdue(self) -> bool:
        """Has the process's ``Supervisor`` marked this job as out of time?"""
        return self.job._overdue is not None  # noqa: SLF001

    def last_report(self) -> Report:
        """Return the outcome to report for this job when the supervisor is about to end the process."""
        error = self.job._overdue  # noqa: SLF001
        if not isinstance(error, TimeoutError) or self.job.is_finished:
            return UNUSED
        report = self._failure(error)
        queue = self._worker.request.queue
        if self._is_last and not queue.endswith(FAILED):
            log_failure(self.job.id, queue, self.job.attempt, report.error.encode())
        return report

    def cut_off(self) -> None:
        """Stop this attempt, because the worker's grace period has ended or the store is closing."""
        self._is_cut_off = True
        self.delivery.scope.cancel()
        if self._after_finish is not None:
            self._after_finish.cancel()
        if self._call is None:
            return
        if self._call.is_thread:
            self._call.abandon_after(0)
        elif self._worker.holding.is_closed:
            self._call.abandon_after(ABANDON_SECONDS)

    async def run(self) -> Report:
        """Call the worker's function on the job, and return the outcome once it is known.  The call may run on."""
        try:
            if self._worker.value_type is not object:
                self.job.value = from_plain(self.job.value, self._worker.value_type, f"the job {self.job.id}")
        except BaseException as error:  # The value's class may raise anything.  No cancel arrives here.
            if _may_be_a_signal(error):
                self._worker.holding.abort(error)
                return _CANCELLED
            return self._failure(error)
        with self.delivery.scope:
            if self._key in self._process.calls and not await self._wait_for_earlier_call():
                return self._give_up_waiting()
            await self._start()
            if self._call is not None:
                await self._call.wait()
        if self._call is None:
            return UNUSED
        if self._call.has_succeeded:
            return DONE
        if self.job.is_finished and not self._is_cut_off:
            with trio.CancelScope() as self._after_finish:
                await self._call.wait()
        return await self._conclude(self._call)

    async def wait_for_release(self) -> None:
        """Wait until the function has ended or is abandoned.  Log an error that it raised after ``run`` returned."""
        if self._call is None:
            return
        if self.is_running:
            await self._call.released.wait()
        if self._call.error is not None and not self._call.was_abandoned:
            self._call.log_late_error()

    async def wait_for_end(self) -> None:
        """Wait until the job's function has ended, if it ever does.  Then this process may run the job again."""
        if self._call is None:
            return
        if not self._call.ended.is_set():
            has_failed_for_good = self._stop is Stop.TIME_LIMIT and self._is_last
            if has_failed_for_good or self._stop is Stop.TAKEN_AWAY:
                self._forget_call()  # Only an operator can bring the job back.
            await self._call.ended.wait()
        self._forget_call()

    def _forget_call(self) -> None:
        if self._process.calls.get(self._key) is self._call:
            del self._process.calls[self._key]
            self._process.note_change()

    # ------------------------------------------------------------------------------------ before the call

    async def _wait_for_earlier_call(self) -> bool:
        """Wait until this process no longer runs an earlier attempt at the same job.

        Returns False on a timeout: the worker's time limit, or the job's ttl if there is no limit.
        """

        def is_over() -> bool:
            return self._key not in self._process.calls or not self._worker.may_begin

        if is_over():
            return True
        earlier = self._process.calls[self._key]
        if not earlier.ended.is_set() and not earlier.is_awaited:
            earlier.is_awaited = True
            text = "%s: attempt %d at the job %s waits for an earlier call, which still runs in this process"
            logger.warning(text, self._name, self.job.attempt, self.job.id)
        with trio.move_on_after(self.job.ttl if self._time_limit == math.inf else self._time_limit):
            await self._process.wait_until(is_over)
        return is_over()

    def _give_up_waiting(self) -> Report:
        if self._time_limit == math.inf:
            return UNUSED  # Another process may be able to run it.
        if self._is_last:
            del self._process.calls[self._key]  # Only an operator can bring the job back.
        why = f"has exceeded its time limit of {self._time_limit:g} s, because an earlier call still runs"
        logger.error("%s: attempt %d at the job %s %s", self._name, self.job.attempt, self.job.id, why)
        return Report(JobOutcome.FAILED, f"the job {why}")

    async def _start(self) -> None:
        """Start the call of the worker's function, unless the job must return to its queue."""
        worker = self._worker
        if self.delivery.isolation == Isolation.ALONE:
            await self._process.isolator.run_alone(self._wait_for_others)
        if not worker.may_begin or self.delivery.scope.cancel_called or self._key in self._process.calls:
            return
        try:
            self._call = FunctionCall(worker.caller, self.job, self.delivery.note_begin)
        except (RuntimeError, MemoryError) as error:
            worker.note_no_thread(error)
            with trio.move_on_after(REFUSAL_PAUSE):  # Or the job would come back at once.
                await worker.stopping.wait()
        else:
            self._process.calls[self._key] = self._call

    async def _wait_for_others(self) -> None:
        await self._process.wait_until(lambda: self._process.leases <= 1 or not self._worker.may_begin)

    # ------------------------------------------------------------------------------------ after the call

    async def _conclude(self, call: FunctionCall) -> Report:
        """Interrupt the call if it still runs, and decide the attempt's outcome."""
        stopped = None
        if not (call.ended.is_set() and (call.was_in_time or self.job.is_finished)):
            self._stop = self._why_stopped(call)
            stopped = self._note_stop(self._stop)
            await self._interrupt(call, self._stop)
        ending = call.ending if call.released.is_set() and not call.was_abandoned else None
        failure = None
        if ending is Ending.RAISED and call.error is not None:
            is_answer_to_stop = stopped is not None and isinstance(call.error, LeaseLost)
            if not is_answer_to_stop:
                failure = self._failure(call.error)
        is_ctrl_c = ending is Ending.EXITED and isinstance(call.error, KeyboardInterrupt)
        if ending is not None:
            call.forget_error()

        # These checks follow the first table at the top of this module.
        if self.job.is_finished or (ending is Ending.RETURNED and call.was_in_time):
            return DONE
        if stopped is not None:
            return stopped if self.delivery.has_begun else UNUSED
        if failure is not None:
            return failure
        if is_ctrl_c or (ending is Ending.CANCELLED and await self._is_worker_stopping()):
            return UNUSED
        return _CANCELLED if call.has_begun else UNUSED

    def _why_stopped(self, call: FunctionCall) -> Stop:
        late = self._worker.now() - self.job._safe_until  # noqa: SLF001
        if self.job.is_finished:
            return Stop.TIME_LIMIT if call.is_overdue else Stop.SHUTDOWN
        if self._is_cut_off and late < 0:
            return Stop.SHUTDOWN
        if late > BLOCKED_SECONDS:
            return Stop.PAUSED
        if self.delivery.was_taken_away:
            return Stop.TAKEN_AWAY if self.job.attempt == 1 else Stop.OBSOLETE
        if late >= 0 or self.job.lost.is_set() or self.delivery.scope.cancel_called:
            return Stop.EXPIRED
        return Stop.TIME_LIMIT

    def _note_stop(self, stop: Stop) -> Report:
        job = self.job
        match stop:
            case Stop.SHUTDOWN:
                return UNUSED
            case Stop.TIME_LIMIT:
                why = f"has exceeded its time limit of {self._time_limit:g} s"
                hint = ""
                if self._worker.holding.calls.why_not_connected():
                    hint = ". It may be waiting for the store, which does not answer"
                logger.error("%s: attempt %d at the job %s %s%s", self._name, job.attempt, job.id, why, hint)
                return Report(JobOutcome.FAILED, f"the job {why}")
            case Stop.TAKEN_AWAY:
                why = "it was deleted or requeued, or an operator has ended its namespace's leases"
                self._worker.note_trouble(LeaseLost(f"the job {job.id} is stopped: {why}"))
                return Report(JobOutcome.FAILED, "the worker lost its lease")
            case Stop.OBSOLETE:
                why = "an earlier attempt has succeeded after all, or an operator has ended this one"
                self._worker.note_trouble(LeaseLost(f"the job {job.id} is stopped: {why}"))
                return Report(JobOutcome.FAILED, "the worker lost its lease")
            case Stop.EXPIRED:
                why = "its lease was not renewed in time, or was lost in a restore"
                self._worker.note_trouble(LeaseLost(f"the job {job.id} is stopped: {why}"))
                return Report(JobOutcome.FAILED, "the worker lost its lease")
            case Stop.PAUSED:
                text = (
                    "%s has lost the job %s, because this process was paused or blocked beyond its ttl of %g s. "
                    "A call that keeps the GIL, or blocks Trio's event loop, stops the renewals. "
                    "Raise ttl, or use a subprocess"
                )
                logger.warning(text, self._name, job.id, job.ttl)
                return Report(JobOutcome.LOST, "the worker lost its lease, because its process was paused or blocked")

    async def _interrupt(self, call: FunctionCall, stop: Stop) -> None:
        """Interrupt the call, and wait until it ends or is abandoned, or its outcome must be reported anyway."""
        if stop is not Stop.SHUTDOWN:
            self.job.lost.set()
        call.interrupt()
        if stop is Stop.TAKEN_AWAY:
            call.abandon_after(ABANDON_SECONDS)
        if stop in (Stop.OBSOLETE, Stop.EXPIRED, Stop.PAUSED):
            with trio.move_on_after(ABANDON_SECONDS):
                await call.released.wait()
        else:
            await call.released.wait()

    async def _is_worker_stopping(self) -> bool:
        with trio.move_on_after(STOPPING_SECONDS):
            await self._worker.stopping.wait()
        return not self._worker.may_begin

    def _failure(self, error: BaseException) -> Report:
        log_error(error, "%s: attempt %d at the job %s has failed", self._name, self.job.attempt, self.job.id)
        return Report(JobOutcome.FAILED, error_text(error))


def _may_be_a_signal(error: BaseException) -> bool:
    """Might a signal handler have raised ``error``?  Handlers raise in whatever task runs in the main thread."""
    is_exit = isinstance(error, (KeyboardInterrupt, SystemExit))
    return is_exit and threading.current_thread() is threading.main_thread()
