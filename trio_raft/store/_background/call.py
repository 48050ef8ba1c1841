"""One call of a user's function, in a task or thread of its own.  So its worker or singleton can go on without it."""

import contextvars
import inspect
import threading
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from typing import Any, cast

import trio

from trio_raft._errors import leaves
from trio_raft.store._background.tasks import NO_GENERATOR, Finish, UserFunction
from trio_raft.store._client.leases import Lease
from trio_raft.store._client.renewal import HeldLeases
from trio_raft.store._errors import LeaseLost
from trio_raft.store._log import logger

ABANDON_SECONDS = 1.0
"""A call that was told to stop keeps its place for so long."""
FEWEST_ABANDONED = 16
"""A singleton stops while it has so many abandoned calls.  So does a worker, or at twice its concurrency."""


class FunctionCall:
    """It starts at once."""

    def __init__(self, function: UserFunction, lease: Lease, note_begin: Callable[[], object] = bool) -> None:
        self._function, self._lease, self._note_begin = function.function, lease, note_begin
        self.has_begun = False
        self._token, self._thread = trio.lowlevel.current_trio_token(), threading.get_ident()
        self._now = trio.lowlevel.current_clock().current_time  # For any thread.
        self.began = self._now()
        """When the function did, if it has.  A busy event loop starts it late."""
        self.ended = trio.Event()
        self.error: BaseException | None = None
        self.was_in_time = False
        """Has it ended while its lease certainly lasted, and before ``lease.lost`` was set?"""
        self._first, self._name = threading.Lock(), ""
        """Taken once: by the function when it ends, or by ``abandon``."""
        self.cancel = function.start(partial(self._run, lease), self._finish)
        """None for a thread."""

    def _run(self, lease: Lease) -> object:
        lease.check()
        self.began, self.has_begun = self._now(), True
        self._note_begin()
        if inspect.isgenerator(result := self._function(lease)) or inspect.isasyncgen(result):
            raise TypeError(NO_GENERATOR)
        return result

    def _finish(self, error: BaseException | None) -> None:
        self.error = error
        with suppress(LeaseLost):
            self._lease.check()
            self.was_in_time = True
        if not self._first.acquire(blocking=False):
            self._log_late_error()
        if threading.get_ident() == self._thread:
            self.ended.set()
        else:
            with suppress(trio.RunFinishedError):
                self._token.run_sync_soon(self.ended.set)

    def has_lasted(self, seconds: float) -> bool:
        return self._now() >= self.began + seconds

    async def wait(self, seconds: float) -> None:
        with trio.move_on_after(seconds):
            await self.ended.wait()

    def abandon(self, name: str) -> None:
        """Nobody waits for it any more.  It logs its own error, because the store may be closed by then."""
        self._name = name
        if not self._first.acquire(blocking=False):
            self._log_late_error()

    def _log_late_error(self) -> None:
        if isinstance(self.error, Exception) and not isinstance(self.error, LeaseLost):
            text = "%s: its function has raised an exception after it was stopped"
            logger.error(text, self._name, exc_info=self.error)
        self.free()

    @property
    def was_interrupted(self) -> bool:
        """Has a task ended by a cancel, Ctrl-C or ``sys.exit``?  In a thread, only the function itself raises these."""
        is_stop = isinstance(self.error, trio.Cancelled | KeyboardInterrupt | SystemExit)
        return self.cancel is not None and (is_stop or type(self.error).__name__ == "CancelledError")

    def free(self) -> None:
        """Let go of the error's traceback.  Its variables may be large, and often refer to the error."""
        errors, seen, self.error = [self.error], set[int](), None
        while errors:
            if (error := errors.pop()) is not None and id(error) not in seen:
                seen.add(id(error))
                error.__traceback__ = None
                errors += [error.__cause__, error.__context__, *getattr(error, "exceptions", ())]


def as_user_function(function: Callable[[Any], object] | UserFunction, holding: HeldLeases) -> UserFunction:
    """On Trio, each call gets a new task of the store, with a copy of the present context."""
    if isinstance(function, UserFunction):
        return function
    context, nursery = contextvars.copy_context(), holding.calls.nursery

    def start(call: Callable[[], object], finish: Finish) -> Callable[[], object]:
        context.run(nursery.start_soon, run_on_trio, call, scope := trio.CancelScope(), finish, holding.abort)
        return scope.cancel

    return UserFunction(function, start, trio.lowlevel.current_task() if trio.lowlevel.in_trio_task() else None)


async def run_on_trio(
    call: Callable[[], object], scope: trio.CancelScope, finish: Finish, abort: Callable[[BaseException], object]
) -> None:
    """The task of one call.  It raises nothing.  ``abort`` ends the block of the store."""
    with scope:
        try:
            if inspect.isawaitable(result := call()):
                await result
        except BaseException as error:
            causes = [each for each in leaves(error) if not isinstance(each, trio.Cancelled)]
            if exits := [each for each in causes if isinstance(each, KeyboardInterrupt | SystemExit)]:
                abort(exits[0])  # Ctrl-C and a signal handler's exit arrive in whatever task runs.
            if exits or not causes:
                finish((exits or leaves(error))[0])
            elif isinstance(error, BaseExceptionGroup):
                finish(cast("BaseExceptionGroup[BaseException]", error).split(trio.Cancelled)[1])
            else:
                finish(error)
        else:
            finish(None)
