"""The asyncio side of the bridge.

Calls cross in batches, once for each turn of either event loop: waking a thread costs more than a write.

A cancel means what it does on Trio.  CancelledError is raised only when the Trio call has ended by the cancel.  If its
outcome came first, the caller gets that, and is cancelled at its next wait.

House rule: no wait here ends before Trio's side has.
"""

import asyncio
import re
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import AbstractAsyncContextManager, asynccontextmanager, suppress
from typing import Any, TypeVar, TypeVarTuple, cast

import trio

from trio_raft._bridge.blocking import call_now
from trio_raft._bridge.thread import Block, Bridge, Call

T = TypeVar("T")
Ts = TypeVarTuple("Ts")


class Portal:
    """Calls from the tasks of one asyncio event loop to a thread that runs Trio."""

    def __init__(self) -> None:
        self._loop = asyncio.get_running_loop()
        self._outgoing: list[Call] = []
        self._finished: list[Call] = []
        """Filled by Trio's thread."""
        self._ended = asyncio.Event()
        self._bridge = Bridge(lambda: self._on_loop(self._ended.set))

    async def call(self, function: Callable[[*Ts], Awaitable[T]], /, *arguments: *Ts, must_begin: bool = False) -> T:
        """Await ``function(*arguments)`` on Trio.  ``must_begin``: see ``Call``."""
        loop = self._loop
        if asyncio.get_running_loop() is not loop:
            raise RuntimeError("a node or client of trio_raft.aio belongs to the event loop that opened it")
        call = Call(function, arguments, self._finish, waiter := loop.create_future(), must_begin)
        cancels_before = _current_task().cancelling()
        if not self._outgoing:
            loop.call_soon(self._hand_over)
        self._outgoing.append(call)
        try:
            await waiter
        except asyncio.CancelledError as cancelled:
            self._bridge.cancel(call)
            cancels = [cancelled]
            while call.waiter is not None:
                call.waiter = loop.create_future()
                try:
                    await call.waiter
                except asyncio.CancelledError as another:
                    cancels.append(another)
            if call.was_cancelled:
                raise _plain_cancel(cancels) or cancelled from None
            _cancel_at_next_wait(cancels, cancels_before)
        return cast("T", call.outcome())

    def call_now(self, function: Callable[[], T]) -> T:
        """Call a quick, synchronous function in Trio's thread.  Blocks for one turn of Trio's event loop."""
        return call_now(self._bridge, function)

    def soon(self, function: Callable[[], None]) -> None:
        """Let Trio's thread call a function, without waiting for it.  Raises ``trio.ClosedResourceError``."""
        if not self._bridge.soon(function):
            raise trio.ClosedResourceError

    @asynccontextmanager
    async def enter(self, open_one: Callable[[], AbstractAsyncContextManager[T]]) -> AsyncIterator[T]:
        """``async with open_one()`` on Trio.  If that cancels its body, this task is cancelled."""
        body = _Body()
        block = Block(self._bridge, open_one, lambda: self._on_loop(body.interrupt))
        value = await self.call(block.enter)
        body.begin()
        try:
            yield value
        except BaseException as error:
            is_cancel, is_own = isinstance(error, asyncio.CancelledError), body.end()
            from_outside = is_cancel and not is_own
            if from_outside:
                self._bridge.soon(block.cancel)
            try:
                await self.call(block.leave, None if is_cancel else error, must_begin=True)
            except Exception:
                # The caller may catch this error, as ``run_while_leading`` does, and must still be cancelled.
                body.keep_cancel(error)
                raise
            if from_outside:
                raise
        else:
            body.end()
            await self.call(block.leave, None, must_begin=True)

    async def aclose(self) -> None:
        """End the thread, and the calls that other tasks still make."""
        self._bridge.stop()
        cancels: list[asyncio.CancelledError] = []
        cancels_before = _current_task().cancelling()
        while not self._ended.is_set():
            try:
                await self._ended.wait()
            except asyncio.CancelledError as cancelled:
                cancels.append(cancelled)
        _cancel_at_next_wait(cancels, cancels_before)
        self._bridge.join()

    def _hand_over(self) -> None:
        calls, self._outgoing = self._outgoing, []
        if len(calls) == 1:
            self._submit(calls)
        else:
            # A cancel that was due before one of the later calls is still in the loop's queue.
            self._loop.call_soon(self._submit, calls)

    def _submit(self, calls: list[Call]) -> None:
        # As on Trio, a call of a cancelled task does not begin.  Otherwise quick calls could outrun a cancel for ever.
        for call in calls:
            if call.waiter.cancelled():
                call.must_end = True
        self._bridge.submit(calls)

    def _finish(self, call: Call) -> None:
        self._finished.append(call)
        if len(self._finished) == 1 or not self._bridge.is_serving:
            self._bridge.after_turn(self._hand_back)

    def _hand_back(self) -> None:
        # Once the bridge has stopped, both threads come here.
        calls: list[Call] = []
        with suppress(IndexError):
            while True:
                calls.append(self._finished.pop())
        self._on_loop(_wake, calls[::-1])

    def _on_loop(self, function: Callable[[*Ts], object], *arguments: *Ts) -> None:
        with suppress(RuntimeError):  # The loop is closed.
            self._loop.call_soon_threadsafe(function, *arguments)


@asynccontextmanager
async def in_own_thread(
    open_one: Callable[[], AbstractAsyncContextManager[T]],
) -> AsyncIterator[tuple[Portal, T]]:
    """``async with open_one()`` in a new thread that runs Trio."""
    portal = Portal()
    try:
        async with portal.enter(open_one) as value:
            yield portal, value
    finally:
        await portal.aclose()


class _Body:
    """The body of a block, which Trio's side may cancel, as ``asyncio.timeout`` does."""

    def __init__(self) -> None:
        self._task = _current_task()
        self._cancels_before = self._task.cancelling()
        self._runs = self._must_end = self._is_cancelled = False

    def begin(self) -> None:
        self._runs = True
        if self._must_end:
            self._task.get_loop().call_soon(self.interrupt)

    def interrupt(self) -> None:
        self._must_end = True
        if self._runs and not self._is_cancelled:
            self._is_cancelled = self._task.cancel()

    def end(self) -> bool:
        """True if ``interrupt``, and nothing else, has cancelled the task."""
        self._runs = False
        return self._is_cancelled and self._task.uncancel() <= self._cancels_before

    def keep_cancel(self, error: BaseException) -> None:
        """If the body has ended by a cancel from outside, or by an error in its place, deliver that cancel again."""
        cancels = [each for each in (error, error.__context__) if isinstance(each, asyncio.CancelledError)]
        if self._task.cancelling() > self._cancels_before:
            _cancel_at_next_wait(cancels, self._cancels_before)


def _wake(calls: list[Call]) -> None:
    for call in calls:
        waiter, call.waiter = call.waiter, None
        if not waiter.done():
            waiter.set_result(None)


def _current_task() -> "asyncio.Task[Any]":
    return cast("asyncio.Task[Any]", asyncio.current_task())


def _plain_cancel(cancels: list[asyncio.CancelledError]) -> asyncio.CancelledError | None:
    """One that is not from a scope of AnyIO, which repeats its cancels itself, and knows them by this message."""
    return next((each for each in cancels if not re.match(r"Cancelled \w+ cancel scope ", str(each))), None)


def _cancel_at_next_wait(cancels: list[asyncio.CancelledError], cancels_before: int) -> None:
    """Deliver a cancel again, unless all sources have withdrawn theirs by then, as a timeout does at its end."""
    task, cancelled = _current_task(), _plain_cancel(cancels)
    if cancelled is None:
        return
    # A cancel that is delivered again was counted before.
    least = max(1, min(task.cancelling(), cancels_before + 1))

    def again() -> None:
        if task.cancelling() >= least and task.cancel(*cancelled.args[:1]):
            task.uncancel()  # It is the same cancel, so it counts once.

    task.get_loop().call_soon(again)
