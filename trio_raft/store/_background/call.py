"""Calls of a user's function: their time limit, interruption and abandonment, for workers and singletons alike.

Each call has a task or thread of its own, so its caller can *abandon* it: stop waiting for its end.

    state         is left by                                                     for
    running       the function's end                                             ended
                  ``interrupt``                                                  interrupted
    interrupted   the function's end                                             ended
                  a second beyond its time limit, ``abandon_after``, or          abandoned
                  the end of the store
    abandoned     the function's end, which may never come                       ended

House rule: nothing that the function raises or returns is raised here.
"""

import inspect
import math
import threading
from collections.abc import Callable
from contextlib import suppress
from functools import cached_property, partial

import attrs
import trio

from trio_raft._errors import forget_tracebacks
from trio_raft._types.ending import Ending
from trio_raft.store._background.function import NO_GENERATOR, UserFunction
from trio_raft.store._client.leases import Lease
from trio_raft.store._errors import LeaseLost
from trio_raft.store._log import log_error

ABANDON_SECONDS = 1.0
"""How long an interrupted call may run beyond its time limit before it is abandoned (no longer waited for)."""

MIN_ABANDONED_CALLS = 16
"""The number of hung (abandoned) calls at which a singleton or worker stops calling its function.

A worker's limit is twice its concurrency, if that is more.
"""


@attrs.define(eq=False)
class Caller:
    """The settings and state that all function calls of one worker or singleton share."""

    name: str
    """The name of the worker or singleton, which begins each log message."""
    function: UserFunction
    time_limit: float
    """The time limit of one call, in seconds; infinite if there is none."""
    most_abandoned: int
    nursery: trio.Nursery
    """The store's nursery."""
    abandoned: set["FunctionCall"] = attrs.field(factory=set["FunctionCall"], init=False)
    """The calls that still run after being interrupted, and are no longer waited for."""

    @property
    def is_at_bound(self) -> bool:
        """Are there so many hung (abandoned) calls that no further call may start?"""
        return len(self.abandoned) >= self.most_abandoned


class FunctionCall:
    """One call of a user's function, started at once.  Raises RuntimeError if its thread cannot be started."""

    def __init__(self, caller: Caller, lease: Lease, note_begin: Callable[[], object] | None = None) -> None:
        self._caller = caller
        self._lease = lease
        self._note_begin = note_begin
        self._token = trio.lowlevel.current_trio_token()
        self._trio_thread = threading.get_ident()
        self._now = trio.lowlevel.current_clock().current_time  # Works in any thread.
        self.has_begun = False
        self.began = self._now()
        """When the function began; until then, when this call was created.  A busy event loop starts it late."""
        self.ending: Ending | None = None
        """How the function ended.  Like ``error`` and ``was_in_time``, it is final once ``ended`` is set."""
        self.error: BaseException | None = None
        self.was_in_time = False
        """Did the function end while its lease was certainly valid, and before ``lease.lost`` was set?"""
        self.ended = trio.Event()
        self.is_awaited = False
        """Has a later attempt at the same job waited for this call to end?"""
        self.was_abandoned = False
        self.released = trio.Event()
        """Set when the call has ended, or was abandoned and so is no longer waited for."""
        self._last_word = threading.Lock()
        """A lock that settles the race between the function's end and the decision to abandon the call."""
        self._cancel = caller.function.start(partial(self._run, lease), self._finish)

    @property
    def is_thread(self) -> bool:
        return self._cancel is None

    @property
    def deadline(self) -> float:
        """When the call's time limit runs out, on Trio's clock."""
        return self.began + self._caller.time_limit

    @property
    def is_overdue(self) -> bool:
        return self._now() >= self.deadline

    @property
    def has_succeeded(self) -> bool:
        """Did the function return while its lease was still valid?"""
        return self.ended.is_set() and self.was_in_time and self.ending is Ending.RETURNED

    async def wait(self) -> None:
        """Wait until the call has ended or has exceeded its time limit."""
        if self._caller.time_limit == math.inf:  # A cancel scope costs a tenth of an empty job.
            await self.ended.wait()
        while not self.ended.is_set() and not self.is_overdue:  # The deadline moves when the function begins.
            with trio.move_on_at(self.deadline):
                await self.ended.wait()

    # ------------------------------------------------------------------------------------ interruption

    @cached_property
    def _patience(self) -> trio.CancelScope:
        """The cancel scope that limits the wait for an interrupted call.  Lazy, because most calls never need it."""
        return trio.CancelScope()

    def interrupt(self) -> None:
        """Tell the function to stop.  Within its time limit, a task may still use its lease to clean up."""
        if self.is_thread or self.is_overdue:
            self._lease.lost.set()  # A thread has no other sign that it must stop.
        if self._cancel is not None:
            self._cancel()
        self.abandon_after(max(self.deadline - self._now(), 0) + ABANDON_SECONDS)
        self._caller.nursery.start_soon(self._abandon_unless_it_ends)

    def abandon_after(self, seconds: float) -> None:
        """Stop waiting for the call at most ``seconds`` from now.  Takes effect only once it is interrupted."""
        self._patience.deadline = min(self._patience.deadline, self._now() + seconds)

    @trio.lowlevel.enable_ki_protection
    async def _abandon_unless_it_ends(self) -> None:
        try:
            with self._patience:
                await self.ended.wait()
        finally:  # Also when the store ends.
            with self._last_word:
                self.was_abandoned = self.ending is None
            if self.was_abandoned:
                self._lease.lost.set()  # So a function that has not begun never will.
                self._caller.abandoned.add(self)
                self.released.set()
            else:
                self._note_end()  # The thread's own notification may not have arrived yet.

    # ------------------------------------------------------------------------------------ in the function's thread

    def _run(self, lease: Lease) -> object:
        lease.check()
        self.began = self._now()
        self.has_begun = True
        if self._note_begin is not None:
            self._note_begin()
        result = self._caller.function.function(lease)
        if inspect.isgenerator(result) or inspect.isasyncgen(result):
            raise TypeError(NO_GENERATOR)
        return result

    def _finish(self, ending: Ending, error: BaseException | None) -> None:
        self.error = error
        self.was_in_time = self._lease._is_safe()  # noqa: SLF001
        with self._last_word:
            self.ending = ending
            is_late = self.was_abandoned
        if is_late:
            self.log_late_error()  # The store may be closed by now.
        if threading.get_ident() == self._trio_thread:
            self._note_end()
            return
        with suppress(trio.RunFinishedError):
            self._token.run_sync_soon(self._note_end)

    # ------------------------------------------------------------------------------------ after its end

    def _note_end(self) -> None:
        self._caller.abandoned.discard(self)
        self.ended.set()
        self.released.set()

    def log_late_error(self) -> None:
        """Log the exception, if any, of a call that ended after its outcome was decided."""
        has_failed = self.ending is Ending.RAISED and not isinstance(self.error, LeaseLost)
        if has_failed and self.error is not None:
            log_error(self.error, "%s: its function has raised an exception after it was stopped", self._caller.name)
        self.forget_error()

    def forget_error(self) -> None:
        """Drop the call's exception and its traceback, whose variables may be large and often form a cycle."""
        if self.ending is Ending.RAISED and self.error is not None:
            forget_tracebacks(self.error)
        self.error = None
