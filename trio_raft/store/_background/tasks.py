"""The tasks behind ``mirror`` and ``singleton``: they try again for ever, and stop in order.

They run in the store's nursery, not in one around the caller's block.  So a cancel of the block leaves running work its
grace period, and a function that ignores its cancel keeps its lock, but does not keep the block from ending.

House rule: every error is logged.  Trouble with the store takes one line when it begins, and one when it ends.
"""

import inspect
import math
import textwrap
from collections.abc import AsyncIterator, Awaitable, Callable, Iterator
from contextlib import asynccontextmanager, contextmanager, nullcontext
from typing import Any

import attrs
import trio

from trio_raft import NoLeader, OutcomeUnknown, RaftError, Rejected
from trio_raft._values.annotations import signature_of
from trio_raft.store._background.shutdown import Shutdown
from trio_raft.store._client.calls import OUTAGE_PAUSE, REFUSAL_PAUSE
from trio_raft.store._client.renewal import HeldLeases
from trio_raft.store._errors import LeaseLost
from trio_raft.store._log import logger

ECHO_SECONDS = 2.0
"""For so long after the end of an outage, an error is still about that outage."""

REASON_CHARACTERS = 500
"""In the log.  Enough for the first cause, even behind a long host name.  The whole reason may name every member."""

LAST_SECONDS = 2.0
"""After the grace period, leaving waits so long for cancelled functions and for the release of their leases."""

NO_GENERATOR = "the function is a generator, so a call would not run its code. Remove its yield"

Finish = Callable[[BaseException | None], object]


@attrs.frozen
class UserFunction:
    """Stands for a function that runs outside Trio: in an asyncio task, or in a thread."""

    function: Callable[[Any], object]
    start: Callable[[Callable[[], object], Finish], Callable[[], object] | None]
    """Begins a call, and returns what cancels it, if anything can.  Any thread may report its end."""
    owner: object = None
    """The task or thread that has passed the function."""


class Background:
    """The task of one block.  ``name`` begins each line of its log."""

    def __init__(self, holding: HeldLeases, name: str) -> None:
        self.name = name
        self._holding = holding
        self._scope, self._ended = trio.CancelScope(), trio.Event()
        self._busy_since: float | None = None
        self.is_stopping = False
        self._trouble_began: float | None = None
        self._trouble_ended = -math.inf
        self._errors = 0

    # ------------------------------------------------------------------------------------ tasks

    @asynccontextmanager
    async def run(
        self, function: Callable[[], Awaitable[object]], *, grace: float, shutdown: Shutdown | None = None
    ) -> AsyncIterator[None]:
        """Run the function in a task during a block."""
        await trio.lowlevel.checkpoint_if_cancelled()
        self._holding.check_open()
        self._holding.calls.nursery.start_soon(self._task, function, name=self.name)
        try:
            yield
        finally:
            with nullcontext(trio.current_time()) if shutdown is None else shutdown.ending() as began:
                await self._stop(grace, max(began, self._busy_since or began))

    async def _task(self, function: Callable[[], Awaitable[object]]) -> None:
        try:
            with self._scope:
                if not self.is_stopping:
                    await function()
        except trio.ClosedResourceError:
            pass  # The store was closed before the block ended.
        except BaseException as error:  # Such as Ctrl-C, which arrives in whatever task runs.
            if self._holding.calls.nursery.cancel_scope.cancel_called:
                raise
            self._holding.abort(error)
        finally:
            self._ended.set()

    @contextmanager
    def busy(self) -> Iterator[None]:
        """The task gets the grace period to finish the block."""
        self._busy_since = trio.current_time()
        try:
            yield
        finally:
            self._busy_since = None
            if self.is_stopping:
                self._scope.cancel()

    async def _stop(self, grace: float, began: float) -> None:
        self.is_stopping = True
        if self._busy_since is None:
            self._scope.cancel()
        try:
            with trio.move_on_at(began + grace, shield=True):
                await self._ended.wait()
        finally:  # Also after Ctrl-C.
            self._scope.cancel()
        with trio.move_on_after(LAST_SECONDS, shield=True):
            await self._ended.wait()
        if not self._ended.is_set():
            logger.warning("%s was stopped, but its function still runs, and keeps its lease", self.name)

    # ------------------------------------------------------------------------------------ trouble

    async def keep_trying(
        self, attempt: Callable[[], Awaitable[object]], probe: Callable[[], Awaitable[object]]
    ) -> None:
        """Repeat an attempt that may wait for ever.  After an error, a quick ``probe`` shows that the store is back."""
        step = attempt
        while True:
            try:
                await step()
            except Exception as error:
                self._holding.check_open()
                if trio.current_time() > self._trouble_ended + ECHO_SECONDS or not _is_outage(error):
                    self.begin_trouble(error)
                self._errors += 1
                if _is_outage(error):
                    step, pause = probe, OUTAGE_PAUSE
                else:
                    step, pause = attempt, REFUSAL_PAUSE
                    self._holding.calls.nursery.start_soon(self._end_unless_refused_again, self._errors)
                await trio.sleep(pause)
            else:
                if step is probe:
                    self.end_trouble()
                step = attempt

    async def _end_unless_refused_again(self, errors: int) -> None:
        """No probe shows that a refusal has ended, and an attempt that is accepted may wait for ever."""
        await trio.sleep(2 * REFUSAL_PAUSE)
        if self._errors == errors and not self.is_stopping:
            self.end_trouble()

    @property
    def has_trouble(self) -> bool:
        return self._trouble_began is not None

    def begin_trouble(self, error: Exception, why: str = "") -> None:
        if self._trouble_began is None:
            self._trouble_began = trio.current_time()
            text, is_bug = "%s is interrupted, and keeps trying. %s: %s", not isinstance(error, RaftError)
            logger.warning(text, self.name, type(error).__name__, why or _reason(error), exc_info=is_bug)

    def begin_outage(self, consequence: str) -> None:
        """Before a call has failed."""
        error = NoLeader(0, self._holding.calls.why_not_connected() or "the store has not answered yet")
        self.begin_trouble(error, f"{consequence}: {_reason(error)}")

    def end_trouble(self) -> None:
        if self._trouble_began is not None:
            self._trouble_ended = now = trio.current_time()
            logger.warning("%s has resumed, %.1f s after it was interrupted", self.name, now - self._trouble_began)
            self._trouble_began = None


def _reason(error: Exception) -> str:
    """Without the advice for a caller: there is none."""
    text = error.why if isinstance(error, NoLeader) else error.reason if isinstance(error, OutcomeUnknown) else error
    return textwrap.shorten(str(text), REASON_CHARACTERS, placeholder=" ...")


def _is_outage(error: Exception) -> bool:
    """Has it ended when the store answers again?  A refusal, such as StoreFull, may last."""
    return isinstance(error, LeaseLost) or (isinstance(error, RaftError) and not isinstance(error, Rejected))


def check_function(function: object) -> None:
    """Raises TypeError unless it can be called with one argument."""
    inner = function.function if isinstance(function, UserFunction) else function
    if not callable(inner):
        raise TypeError(f"the function must be callable, not {type(inner).__name__}: pass it without calling it")
    for each in inner, type(inner).__call__:
        if inspect.isgeneratorfunction(each) or inspect.isasyncgenfunction(each):
            raise TypeError(NO_GENERATOR)
    try:
        signature = signature_of(inner, follow_wrapped=False)
    except (TypeError, ValueError):
        return  # Some built-in functions and mocks have none.
    try:
        signature.bind(None)
    except TypeError as error:
        raise TypeError(f"the function must take one argument, the lock or job: {error}") from None
