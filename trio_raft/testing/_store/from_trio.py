"""Carries a Trio application's calls to the thread of the ``MemoryStore``, which has a clock of its own.

``TrioPortal`` has the methods of asyncio's ``Portal``, so the ``Store`` of ``trio_raft.aio`` can carry the calls.

House rule: the application's Trio run blocks while the store's thread works.  Otherwise ``autojump_clock`` would take
the wait for idleness, and jump to the test's next deadline.
"""

import contextvars
import math
import threading
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import AbstractAsyncContextManager, asynccontextmanager, suppress
from functools import partial
from typing import Any, TypeVar, cast

import trio
import trio.testing

from trio_raft import aio
from trio_raft._bridge.thread import Block, Bridge, BridgedCall
from trio_raft._types.ending import Finish
from trio_raft.store import Store
from trio_raft.store._background.function import run_on_trio
from trio_raft.store._client.blocks import AsyncBlocks
from trio_raft.testing._store.host import Guest, Host
from trio_raft.testing._store.settling import TICK
from trio_raft.testing._store.skipping import ROUNDING

T = TypeVar("T")


def run_now(bridge: Bridge, function: Callable[[], Awaitable[T]]) -> T:
    """Run a quick async function in the store's thread, blocking the caller's thread even if it has an event loop."""
    ended = threading.Event()
    bridge.submit([call := BridgedCall(function, (), lambda _: ended.set())])
    ended.wait()
    return cast("T", call.outcome())


class TrioPortal:
    """Carries calls from the tasks of one Trio run to the store's thread."""

    abort: Callable[[BaseException], object]
    """Ends the application's ``connect_store`` block with an error.  Call it in the store's thread."""

    def __init__(self, host: Host) -> None:
        self._token = trio.lowlevel.current_trio_token()
        self._host, self._ended = host, trio.Event()
        self._bridge = Guest(host, lambda: self.on_loop(self._ended.set), self._ping)

    async def call(self, function: Callable[..., Awaitable[T]], /, *arguments: object, leaves: bool = False) -> T:
        """Await ``function(*arguments)`` in the store's thread, and return its result.

        If cancelled, waits until the call has ended, and still returns a result that it produced.  ``leaves`` marks a
        call that exits a context manager, and so must begin even if cancelled.
        """
        if not leaves:
            await trio.lowlevel.checkpoint_if_cancelled()
        ended = trio.Event()
        call = BridgedCall(function, arguments, lambda _: self.on_loop(ended.set), must_begin=leaves)
        self._bridge.submit([call])
        self._let_host_work()
        try:
            await (wait_for_host(self._host, ended) if leaves else ended.wait())
        except trio.Cancelled:
            self._bridge.cancel(call)
            self._let_host_work()
            with trio.CancelScope(shield=True):
                await wait_for_host(self._host, ended)
            if call.was_cancelled:
                raise
        return cast("T", call.outcome())

    write = call
    """Only ``aio.Middleware`` counts writes, and it does not run on Trio."""

    async def checkpoint(self) -> None:
        await trio.lowlevel.checkpoint()

    def call_now(self, function: Callable[[], T]) -> T:
        async def run() -> T:
            return function()

        return run_now(self._bridge, run)

    def on_loop(self, function: Callable[..., object], *arguments: object) -> bool:
        with suppress(trio.RunFinishedError):
            self._token.run_sync_soon(function, *arguments)
            return True
        return False

    def owner(self) -> object:
        return trio.lowlevel.current_task()

    def start_task(
        self, context: contextvars.Context, call: Callable[[], object], finish: Finish
    ) -> Callable[[], object]:
        scope = trio.CancelScope()

        async def run() -> None:
            await run_on_trio(call, scope, finish, partial(self._bridge.soon, self.abort))
            self._let_host_work()

        self.on_loop(partial(trio.lowlevel.spawn_system_task, run, context=context.copy()))
        return lambda: self.on_loop(scope.cancel)

    @asynccontextmanager
    async def enter(self, open_one: Callable[[], AbstractAsyncContextManager[T]]) -> AsyncIterator[T]:
        """``async with open_one()`` in the store's thread.  If that cancels its body, this block is cancelled."""
        body = trio.CancelScope()
        block = Block(self._bridge, open_one, lambda: self.on_loop(body.cancel))

        async def leave_cancelled(cancelled: trio.Cancelled) -> None:
            block.cancel()
            await block.leave(cancelled)  # A queue counts an attempt if a deadline caused the cancellation.

        value = await self.call(block.enter)
        try:
            with body:
                yield value
        except BaseException as error:
            with trio.CancelScope(shield=True):
                await self.call(
                    leave_cancelled if isinstance(error, trio.Cancelled) else block.leave, error, leaves=True
                )
            raise
        await self.call(block.leave, leaves=True)

    async def aclose(self) -> None:
        self._bridge.stop()
        self._let_host_work()
        with trio.CancelScope(shield=True):
            await wait_for_host(self._host, self._ended)

    def _ping(self, answer: Callable[[], None]) -> bool:
        async def run() -> None:
            await trio.testing.wait_all_tasks_blocked()
            answer()

        return self.on_loop(trio.lowlevel.spawn_system_task, run)

    def _let_host_work(self) -> None:
        with suppress(trio.ClosedResourceError):
            run_now(self._host, trio.testing.wait_all_tasks_blocked)


class _Calls:
    """A proxy for a store's internal ``Calls`` object that runs each method in the thread of the ``MemoryStore``."""

    def __init__(self, call: Callable[..., Awaitable[Any]], store: Store) -> None:
        self._call, self._inner = call, store._calls  # noqa: SLF001
        self.prefix, self.inside = self._inner.prefix, self._inner.inside

    def __getattr__(self, name: str) -> Callable[..., Awaitable[Any]]:
        return lambda *arguments, **options: self._call(partial(getattr(self._inner, name), *arguments, **options))


class _Store(aio.Store):
    """The store that a Trio application gets from a ``MemoryStore``.

    Like a mock, it poses as an instance of the Trio ``Store`` class, so that ``RawStore`` accepts it.
    """

    @property  # type: ignore[misc]
    def __class__(self) -> type[Any]:  # pyright: ignore[reportIncompatibleMethodOverride]
        return Store

    @property
    def _calls(self) -> _Calls:
        return _Calls(self._call, self._inner)

    def mirror(self, *arguments: Any, **options: Any) -> AsyncBlocks[Any]:
        return _for_trio(super().mirror(*arguments, **options))

    def _blocks(self, inner: AsyncBlocks[T]) -> AsyncBlocks[T]:
        return _for_trio(super()._blocks(inner))


def _for_trio(blocks: AsyncBlocks[T]) -> AsyncBlocks[T]:
    return AsyncBlocks(blocks._make, trio.lowlevel.current_task)


@asynccontextmanager
async def connect(host: Host, open_one: Callable[[], AbstractAsyncContextManager[Store]]) -> AsyncIterator[Store]:
    """Enter ``open_one()`` in the thread ``host``, and yield a proxy of its store for the calling Trio run."""
    portal = TrioPortal(host)
    try:
        async with portal.enter(open_one) as store:
            portal.abort = store._holding.abort  # noqa: SLF001
            yield cast("Store", _Store(cast("Any", portal), store))
    finally:
        await portal.aclose()


async def wait_for_host(host: Host, event: trio.Event, seconds: float = 0) -> None:
    """Wait for ``event``, which the store's thread triggers, and limit the test's ``autojump_clock`` meanwhile.

    That clock jumps only while functions of workers or singletons run, for their sleeps.  In all it jumps by at most
    ``seconds``, or by the grace period of a stopping worker or singleton if that is longer.
    """
    clock = trio.lowlevel.current_clock()
    began = trio.current_time()
    deadline = trio.current_effective_deadline() - ROUNDING

    async def keep_clock(clock: trio.testing.MockClock) -> None:
        while True:
            # Read the grace periods before the wait below, so that a cancellation that has extended one is delivered
            # before the jump.
            graces = host.settling.graces
            longest = max([seconds, *(grace.sleep_seconds for grace in graces)])
            await trio.testing.wait_all_tasks_blocked(TICK)  # Trio does not jump while a task waits here.
            jump = trio.lowlevel.current_statistics().seconds_to_next_deadline
            limit = min(began + longest, deadline)
            if host.settling.functions and trio.current_time() + jump <= limit:
                clock.jump(max(jump, 0))
                continue
            for grace in graces:
                grace.awaited_until = 0  # On the test's clock, the grace period is over.

    if not isinstance(clock, trio.testing.MockClock) or clock.autojump_threshold == math.inf:
        await event.wait()
        return
    async with trio.open_nursery() as nursery:
        nursery.start_soon(keep_clock, clock)
        with suppress(trio.Cancelled):  # Cancelled is raised below, so that it is in no exception group.
            await event.wait()
        nursery.cancel_scope.cancel()
        nursery.cancel_scope.shield = True
    await trio.lowlevel.checkpoint_if_cancelled()
