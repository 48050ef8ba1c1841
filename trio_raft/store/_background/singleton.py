"""``Store.singleton``: a function that runs in one process at a time.

House rules: the process keeps the lock between two runs, and gives it up after one that went wrong.  It never releases
the lock while the function runs, except at its time limit.
"""

import math
import traceback
from collections.abc import Awaitable
from contextlib import AbstractAsyncContextManager, suppress
from datetime import UTC, datetime
from typing import Any, Protocol

import attrs
import trio

from trio_raft._errors import leaves
from trio_raft.store._background.call import ABANDON_SECONDS, FEWEST_ABANDONED, FunctionCall
from trio_raft.store._background.period_keys import KeyCalls, PeriodKey
from trio_raft.store._background.process import this_process
from trio_raft.store._background.tasks import Background, UserFunction
from trio_raft.store._background.timetable import Rule, Timetable
from trio_raft.store._client.calls import Calls
from trio_raft.store._client.leases import Lock
from trio_raft.store._errors import LeaseLost, StoreFull, UpgradeNeeded
from trio_raft.store._format import commands_v3 as v3
from trio_raft.store._format.outcomes import Outcome
from trio_raft.store._log import logger

FIRST_PAUSE, LONGEST_PAUSE = 1.0, 60.0
"""Seconds before a function without a schedule starts again.  The pause doubles while its runs are shorter."""


class _Store(KeyCalls, Protocol):
    """The calls of ``Store`` that a singleton makes."""

    def lock(self, name: str, *, ttl: float, value: Any) -> AbstractAsyncContextManager[Lock]: ...
    def holders(self, name: str) -> Awaitable[object]: ...


class _GiveUp(Exception):
    """Ends the block of the lock, after a call that went wrong."""


@attrs.define
class _Run:
    """What became of a call.  A cancel keeps it from being returned."""

    outcome: Outcome = Outcome.UNUSED
    error: str = ""
    began: float | None = None
    outlook: str = ""
    """Ends each line of the log."""


@attrs.define
class Singleton:
    """See the top of this module."""

    _store: _Store
    _calls: Calls
    _background: Background
    _name: str
    _function: UserFunction
    _rule: Rule | None
    _ttl: float
    _time_limit: float
    _timetable: Timetable | None = attrs.field(default=None, init=False)
    _key: PeriodKey | None = attrs.field(default=None, init=False)
    _abandoned: list[FunctionCall] = attrs.field(factory=list[FunctionCall], init=False)
    _pause: float = attrs.field(default=0.0, init=False)

    async def run(self) -> None:
        if self._rule is not None:
            self._timetable = Timetable(self._calls, self._name, self._rule, self._background.name)
        await self._background.keep_trying(self._lead, lambda: self._store.holders(self._name))

    async def _lead(self) -> None:
        await self._outwait_abandoned()
        run = _Run()
        with suppress(_GiveUp):
            async with self._store.lock(self._name, ttl=self._ttl, value=this_process()) as lock:
                while self._timetable is not None:
                    await self._take_turn(lock, self._timetable)
                self._background.end_trouble()
                await self._call(lock, run)
        if run.began is None:
            return
        # Without the lock, so that a process in which the function works takes over.
        is_short = trio.current_time() - run.began < LONGEST_PAUSE
        self._pause = min(max(2 * self._pause * is_short, FIRST_PAUSE), LONGEST_PAUSE)
        if run.outcome == Outcome.DONE:
            text = (
                "%s: its function has returned, and starts again in %g s at the earliest. Did you mean to pass every?"
            )
            logger.warning(text, self._background.name, self._pause)
        await trio.sleep(self._pause)

    # ------------------------------------------------------------------------------------ periodic runs

    async def _take_turn(self, lock: Lock, timetable: Timetable) -> None:
        """Make the run that is due, if one is, and wait for the next."""
        await timetable.wait_for_report()
        try:
            await self._run_if_due(lock, timetable)
        except (UpgradeNeeded, StoreFull):
            if not isinstance(timetable.rule, float):
                raise
            self._key = self._key or PeriodKey(self._store, v3.STARTED + self._name, timetable.rule)
            await self._run_by_key(lock, self._key)
        else:
            await timetable.wait()

    async def _run_if_due(self, lock: Lock, timetable: Timetable) -> None:
        run = _Run()
        # Busy from here on, so that a stop waits for the answer, and can give the claim back.
        with self._background.busy():
            try:
                due = await timetable.claim(lock)
                self._background.end_trouble()
                if due is not None and not self._background.is_stopping:
                    run.outlook = f". The next run is due at {timetable.next_text}"
                    await self._call(lock._for_run(due), run, timetable)  # noqa: SLF001
            finally:
                await timetable.report(run.outcome, run.error, run.began)

    async def _run_by_key(self, lock: Lock, key: PeriodKey) -> None:
        run = _Run(outlook=". The next run is due a period after its start")
        self._background.end_trouble()
        await key.wait(lock)
        with self._background.busy():
            await key.claim(lock)
            try:
                # Log time is not known here.
                await self._call(lock._for_run(datetime.now(UTC)), run)  # noqa: SLF001
            finally:
                key.note_start(trio.current_time() if run.began is None else run.began)

    # ------------------------------------------------------------------------------------ one call

    async def _call(self, lock: Lock, run: _Run, timetable: Timetable | None = None) -> None:
        """Raises LeaseLost and _GiveUp.  Cancelled: so is the function, and it has ended or was abandoned."""
        await trio.lowlevel.checkpoint_if_cancelled()
        lock.check()
        call, stopped = FunctionCall(self._function, lock), None
        try:
            await self._watch(call, timetable)
            if not call.ended.is_set():
                stopped = Outcome.FAILED, f"has exceeded its time limit of {self._time_limit:g} s"
        except trio.Cancelled:
            if not (call.ended.is_set() and call.was_in_time):
                is_lost = lock.lost.is_set() and not self._background.is_stopping
                stopped = (
                    (Outcome.LOST, "has lost its lock") if is_lost else (Outcome.CANCELLED, "was cancelled by a stop")
                )
            raise
        finally:
            if stopped is not None:
                self._log_stop(call, run, *stopped)
                await self._interrupt(lock, call)
            self._judge(call, run, stopped)
        await trio.lowlevel.checkpoint_if_cancelled()
        if stopped is None:
            lock.check()  # The function may have noticed that first.
        if run.outcome != Outcome.DONE:
            raise _GiveUp

    async def _watch(self, call: FunctionCall, timetable: Timetable | None) -> None:
        """Wait for its end or its time limit.  A run that delays the next is logged, at growing intervals."""
        warn_at = math.inf if timetable is None else timetable.next_at
        while not (call.ended.is_set() or call.has_lasted(self._time_limit)):
            with trio.move_on_at(min(call.began + self._time_limit, warn_at)):
                await call.ended.wait()
            if timetable is not None and not call.ended.is_set() and (now := trio.current_time()) >= warn_at:
                text = f"its run has lasted {now - call.began:.0f} s, and delays the one due at {timetable.next_text}"
                advice = ". To end such runs, pass time_limit" if self._time_limit == math.inf else ""
                timetable.warn("long", text + advice)
                warn_at = now + max(now - call.began, 1.0)

    def _log_stop(self, call: FunctionCall, run: _Run, outcome: Outcome, why: str) -> None:
        if outcome == Outcome.FAILED:
            logger.error("%s: its run %s%s", self._background.name, why, run.outlook)
        elif run.outlook and call.has_begun:
            logger.warning("%s: its run %s%s", self._background.name, why, run.outlook)

    async def _interrupt(self, lock: Lock, call: FunctionCall) -> None:
        """Wait for the call's end, until its time limit has passed or the store has closed."""

        async def wait(done: trio.Event) -> None:
            try:
                with trio.move_on_at(max(call.began + self._time_limit, trio.current_time()) + ABANDON_SECONDS):
                    await call.ended.wait()
            finally:
                done.set()

        if call.cancel is None or call.has_lasted(self._time_limit):
            lock.lost.set()  # A thread has no other sign that it must stop.
        if call.cancel is not None:
            call.cancel()
        if not self._calls.nursery.cancel_scope.cancel_called:
            self._calls.nursery.start_soon(wait, done := trio.Event())
            with trio.CancelScope(shield=True):
                await done.wait()
        if not call.ended.is_set():
            lock.lost.set()  # So a call that has not begun never will.
            call.abandon(self._background.name)
            self._abandoned.append(call)
            if not self._background.is_stopping:
                text = "%s abandons its call, which has not ended, and may overlap with the next run"
                logger.warning(text, self._background.name)

    def _judge(self, call: FunctionCall, run: _Run, stopped: tuple[Outcome, str] | None) -> None:
        if not call.has_begun:
            return
        name, error, run.began = self._background.name, call.error if call.ended.is_set() else None, call.began
        if isinstance(error, LeaseLost) and not call.was_in_time:
            if stopped is None:
                self._log_stop(call, run, *(stopped := (Outcome.LOST, "has lost its lock")))
        elif error is not None and not call.was_interrupted:
            logger.error("%s: its function has raised an exception%s", name, run.outlook, exc_info=error)
            run.outcome, run.error = Outcome.FAILED, "".join(traceback.format_exception_only(leaves(error)[0])).strip()
        elif error is not None and stopped is None:
            stopped = Outcome.CANCELLED, f"was ended by {type(error).__name__}"
            logger.warning("%s: its run %s%s", name, stopped[1], run.outlook)
        elif stopped is None:
            run.outcome = Outcome.DONE
        if stopped is not None:
            run.outcome, run.error = stopped[0], f"the run {stopped[1]}"

    async def _outwait_abandoned(self) -> None:
        self._abandoned = [call for call in self._abandoned if not call.ended.is_set()]
        if len(self._abandoned) >= FEWEST_ABANDONED:
            text = "%s leaves its work to other processes, because %d of its calls never ended. Restart this process"
            logger.critical(text, self._background.name, len(self._abandoned))
            async with trio.open_nursery() as nursery:
                for call in self._abandoned:
                    nursery.start_soon(_cancel_at_end, call, nursery.cancel_scope)


async def _cancel_at_end(call: FunctionCall, scope: trio.CancelScope) -> None:
    await call.ended.wait()
    scope.cancel()
