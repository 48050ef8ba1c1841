"""One run of a singleton: calling the function, and deciding what the call's end means.

The first line that is true gives the outcome:

    the call                                            outcome
    has never begun                                     UNUSED
    has exceeded its time limit                         FAILED
    has lost its lock                                   LOST
    was stopped with its block                          CANCELLED
    has raised an exception                             FAILED
    was cancelled by other code, or ends the program    CANCELLED
    has returned                                        DONE
"""

import math
from typing import NamedTuple

import trio

from trio_raft._types.ending import Ending
from trio_raft.store._background.call import Caller, FunctionCall
from trio_raft.store._background.tasks import Background
from trio_raft.store._background.timetable import Timetable
from trio_raft.store._client.leases import Lock
from trio_raft.store._errors import LeaseLost
from trio_raft.store._format.outcomes import JobOutcome
from trio_raft.store._log import error_text, log_error, logger


class _Stop(NamedTuple):
    """The outcome and the reason for a singleton's run that did not end by itself."""

    outcome: JobOutcome
    why: str
    """Why the run was stopped, worded to follow "the run", as in "has lost its lock"."""


_LOST = _Stop(JobOutcome.LOST, "has lost its lock")
_SHUTDOWN = _Stop(JobOutcome.CANCELLED, "was cancelled by a stop")


class Run:
    """One run of a singleton's function.  The outcome is in attributes, since a cancel would lose a return value."""

    def __init__(self, caller: Caller, background: Background, timetable: Timetable | None = None) -> None:
        self._caller = caller
        self._background = background
        self._timetable = timetable
        self.outlook = ""
        """A suffix for log messages that says when the next run is due.  Empty without a schedule."""
        self.outcome = JobOutcome.UNUSED
        self.error = ""
        self.began: float | None = None
        """When the function began, on Trio's clock; None if it never did."""

    async def make(self, lock: Lock) -> None:
        """Call the singleton's function once, and record the outcome.  Raises LeaseLost if the lock is lost.

        If cancelled, this cancels the function too, and waits until it has ended or is abandoned.
        """
        await trio.lowlevel.checkpoint_if_cancelled()
        lock.check()
        call = FunctionCall(self._caller, lock)
        stop = None
        try:
            await self._watch(call)
            if not call.ended.is_set():
                stop = _Stop(JobOutcome.FAILED, f"has exceeded its time limit of {self._caller.time_limit:g} s")
        except trio.Cancelled:
            if not (call.ended.is_set() and call.was_in_time):
                is_lost = lock.lost.is_set() and not self._background.is_stopping
                stop = _LOST if is_lost else _SHUTDOWN
            raise
        finally:
            if stop is not None:
                self._log_stop(call, stop)
                await self._interrupt(call)
            self._judge(call, stop)
        await trio.lowlevel.checkpoint_if_cancelled()
        if stop is None:
            lock.check()  # The function may have been the first to notice that the lock is lost.

    async def _watch(self, call: FunctionCall) -> None:
        """Wait for the call's end or time limit.  Warn, at growing intervals, while it delays the next run."""
        if self._timetable is None:
            await call.wait()
            return
        warn_at = self._timetable.next_at
        while True:
            with trio.move_on_at(warn_at):
                await call.wait()
                return
            if call.ended.is_set():
                return
            age = trio.current_time() - call.began
            text = f"its run has lasted {age:.0f} s, and delays the one due at {self._timetable.next_text}"
            if self._caller.time_limit == math.inf:
                text += ". To end such runs, pass time_limit"
            self._timetable.warn("long", text)
            warn_at = trio.current_time() + max(age, 1.0)

    async def _interrupt(self, call: FunctionCall) -> None:
        call.interrupt()
        with trio.CancelScope(shield=True):  # The end of the store abandons the call, and so ends this wait.
            await call.released.wait()
        if call.was_abandoned and not self._background.is_stopping:
            text = "%s abandons its call, which has not ended, and may overlap with the next run"
            logger.warning(text, self._caller.name)

    def _log_stop(self, call: FunctionCall, stop: _Stop) -> None:
        if stop.outcome is JobOutcome.FAILED:
            logger.error("%s: its run %s%s", self._caller.name, stop.why, self.outlook)
        elif self.outlook and call.has_begun:
            logger.warning("%s: its run %s%s", self._caller.name, stop.why, self.outlook)

    def _judge(self, call: FunctionCall, stop: _Stop | None) -> None:
        if not call.has_begun:
            return
        self.began = call.began
        ending = None if call.was_abandoned else call.ending
        if ending is Ending.RAISED and isinstance(call.error, LeaseLost) and not call.was_in_time:
            if stop is None:
                stop = _LOST
                self._log_stop(call, stop)
        elif ending is Ending.RAISED and call.error is not None:
            log_error(call.error, "%s: its function has raised an exception%s", self._caller.name, self.outlook)
            self.outcome = JobOutcome.FAILED
            self.error = error_text(call.error)
        elif ending is Ending.RETURNED:
            self.outcome = JobOutcome.DONE
        elif stop is None:
            cause = "a cancel" if ending is Ending.CANCELLED else type(call.error).__name__
            stop = _Stop(JobOutcome.CANCELLED, f"was ended by {cause}")
            logger.warning("%s: its run %s%s", self._caller.name, stop.why, self.outlook)
        if stop is not None:
            self.outcome = stop.outcome
            self.error = f"the run {stop.why}"
