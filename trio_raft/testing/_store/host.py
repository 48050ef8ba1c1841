"""The thread in which the state machine and all connections of a ``MemoryStore`` run, and its mock clock.

House rule: the clock moves in ``advance``, and while the end of a block waits for a timer.  Otherwise it stands still.
"""

import asyncio
import math
import weakref
from collections.abc import AsyncIterator, Callable, Iterator, Sequence
from contextlib import ExitStack, asynccontextmanager, contextmanager, suppress
from datetime import datetime
from functools import partial
from typing import Any, cast

import trio
import trio.testing

from trio_raft._bridge.blocking import real_timeout
from trio_raft._bridge.thread import Bridge, BridgedCall
from trio_raft._errors import NoLeader, TimedOutUnsent
from trio_raft._types.dates import utc_of
from trio_raft.store import Store, Timeouts, use_store
from trio_raft.store._background.function import UserFunction
from trio_raft.store._background.shutdown import GAP_SECONDS
from trio_raft.store._client.blocks import AsyncBlocks
from trio_raft.store._client.values import as_seconds
from trio_raft.testing._store.connection import Connection
from trio_raft.testing._store.server import Server
from trio_raft.testing._store.settling import TICK, Ping, Settling
from trio_raft.testing._store.skipping import ROUNDING, hold_mirrors, next_event, shutdowns, skip

MAX_TURNS = 50
"""The most iterations that the store waits for an application's asyncio loop to run out of ready tasks."""


class Host(Bridge):
    """The thread that runs a ``MemoryStore`` on a mock clock.  Call its async methods through a ``BridgedCall``."""

    def __init__(self, server: Server) -> None:
        self.server = server
        self.guests: list[Guest] = []
        self.settling = Settling(lambda: {guest.ping for guest in self.guests if guest.ping is not None})
        self._clock = trio.testing.MockClock()
        self._moving = trio.Lock()
        self._timeouts = weakref.WeakKeyDictionary[trio.CancelScope, float]()
        """Maps cancel scopes with a real-time timeout to the value of ``settling.ticks`` at which they expire."""
        super().__init__()

    def _run_trio(self) -> None:
        trio.run(self._main, clock=self._clock)

    async def _main(self) -> None:
        real_timeout.set(cast("Any", self._real_timeout))
        async with trio.open_nursery() as nursery:
            nursery.start_soon(self._keep_ticking, nursery)
            await self._serve()
            nursery.cancel_scope.cancel()

    @asynccontextmanager
    async def connect(
        self, timeouts: Timeouts | None, machine: type[Any] | None, fail_fast: bool, namespace: str | None
    ) -> AsyncIterator[Store]:
        """Open a connection to the in-memory store; this replaces ``connect_store`` during a test."""
        connection, server = Connection(self.server, timeouts or Timeouts(), machine), self.server
        try:
            async with use_store(connection, timeouts=timeouts, fail_fast=fail_fast, namespace=namespace) as store:
                connection.holding, connection.process = store._holding, store._process  # noqa: SLF001
                connection.holding.listen_after = 0  # A delay would never pass, because the store's clock stands still.
                server.connections.append(connection)
                vars(store).update(singleton=partial(self._watched, store.singleton))
                vars(store).update(worker=partial(self._watched, store.worker))
                yield store
        finally:
            server.connections = [each for each in server.connections if each is not connection]
            connection.is_closed = True
            server.wake_all()

    def _watched(
        self, method: Callable[..., AsyncBlocks[None]], name: str, function: UserFunction, **options: Any
    ) -> AsyncBlocks[None]:
        should_end = options.get("every", "a job") is not None or options["cron"] is not None
        watched = self.settling.watched(function, should_end=should_end, has_limit=options["time_limit"] is not None)
        inner = method(name, watched, **options)

        @asynccontextmanager
        async def run() -> AsyncIterator[None]:
            with ExitStack() as ending:
                async with inner:
                    try:
                        yield
                    finally:
                        ending.enter_context(self.settling.grace(function, as_seconds(options["grace"])))

        blocks = AsyncBlocks(run, trio.lowlevel.current_task)
        blocks.note_entered = inner.note_entered
        return blocks

    # ------------------------------------------------------------------------------------ the store's time

    @property
    def date(self) -> datetime:
        """The current time on the store's clock, in UTC.  Any thread may read it."""
        return utc_of(self.server.began + self._clock.current_time())

    async def advance(self, goal: float | datetime, *first: Callable[[], object]) -> datetime:
        """Move the store's clock forward, running each timer and expiry on the way, and return the new time.

        ``goal`` is a number of seconds, or the time to reach.  Before the clock moves, waits until the application is
        idle, and calls each of ``first``.
        """
        async with self._moving:
            self.settling.begin()
            for shutdown in shutdowns(self.server):
                # The test goes on, so no enclosing block is ending, and its workers may take jobs again.
                shutdown.resume()
            await self.settling.settle()
            for action in first:
                action()
                await self.settling.settle()
            seconds = self.server.seconds_until(goal.timestamp()) if isinstance(goal, datetime) else goal
            if seconds < -ROUNDING:
                raise ValueError(
                    f"the store's clock shows {self.date}, and cannot go back to {goal}. To begin at that time, "
                    f"advance to it before anything writes to the store or starts a singleton or worker"
                )
            end = trio.current_time() + seconds
            try:
                while trio.current_time() < end or next_event(self.server) <= end + ROUNDING:
                    if not self.server.outages:
                        await skip(self.server, self._clock, end)
                    due = next_event(self.server)
                    await self._move_to(due if due <= end + ROUNDING else end)
            finally:
                hold_mirrors(self.server, are_held=False)
            await self.settling.settle()
            return self.date

    async def _move_to(self, moment: float) -> None:
        self._clock.jump(max(moment - trio.current_time(), 0))
        self.server.expire()
        await self.settling.settle()

    async def _let_blocks_end(self) -> None:
        """Advance the clock for as long as the application is exiting one of the store's context managers.

        Such an exit may wait for a grace period, or in an outage, and its test cannot advance the time meanwhile.
        """
        async with self._moving:
            self.settling.begin()
            while self._is_leaving():
                await self.settling.settle()
                if not self._is_leaving() or (due := next_event(self.server)) == math.inf:
                    return
                await self._move_to(due)

    def _is_leaving(self) -> bool:
        return any(block.left.is_set() for guest in self.guests for block in guest.blocks)

    # ------------------------------------------------------------------------------------ real time

    async def _keep_ticking(self, nursery: trio.Nursery) -> None:
        while True:
            await self.settling.tick()
            for shutdown in shutdowns(self.server):
                if shutdown.gap is not None:  # The test may wait for a paused worker, and never advance.
                    self._timeouts.setdefault(shutdown.gap, self.settling.ticks + GAP_SECONDS / TICK)
            for scope, tick in self._timeouts.items():
                if tick < self.settling.ticks:
                    scope.cancel()
            if self._is_leaving() and not self._moving.locked():
                nursery.start_soon(self._let_blocks_end)

    @contextmanager
    def _real_timeout(self, seconds: float) -> Iterator[None]:
        """Enforce the ``timeout`` of a blocking call in real time, as ``asyncio.timeout`` does.

        A call that begins in an outage gets at once the error that it would get if the outage lasted.
        """

        async def cancel_if_waiting() -> None:
            await trio.testing.wait_all_tasks_blocked()
            scope.cancel()

        self._timeouts[scope := trio.CancelScope()] = self.settling.ticks + seconds / TICK + 1
        if not seconds:
            scope.cancel()
        if is_hopeless := self.server.outages and seconds < math.inf:
            trio.lowlevel.spawn_system_task(cancel_if_waiting)
        try:
            with scope:
                yield
        except NoLeader as error:
            if is_hopeless and seconds < error.waited:
                raise TimedOutUnsent(seconds, error.why) from None
            raise


class Guest(Bridge):
    """Carries one connection's calls to the store's thread, where they run.  Its own thread only waits for them."""

    def __init__(self, host: Host, note_end: Callable[[], object] = bool, ping: Ping | None = None) -> None:
        self.host, self.ping = host, ping or _ping_of_asyncio()
        super().__init__(note_end)

    def submit(self, calls: Sequence[BridgedCall]) -> None:
        super().submit(calls)
        self.host.settling.has_news = True

    def cancel(self, call: BridgedCall) -> None:
        super().cancel(call)
        self.host.settling.has_news = True

    def _run_trio(self) -> None:
        trio.from_thread.run(self._visit, trio_token=self.host._token)  # noqa: SLF001

    async def _visit(self) -> None:
        self.host.guests.append(self)
        try:
            await self._serve()
        finally:
            self.host.guests.remove(self)


def _ping_of_asyncio() -> Ping | None:
    """Make a function that has this thread's asyncio loop call back once it is idle; None if no loop runs."""
    try:
        loop = asyncio.get_running_loop()
    except RuntimeError:
        return None

    def turn(left: int, answer: Callable[[], None]) -> None:
        # Other loops than the standard one do not show their ready tasks.
        if left and getattr(loop, "_ready", True):
            loop.call_soon(turn, left - 1, answer)
        else:
            answer()

    def ping(answer: Callable[[], None]) -> bool:
        with suppress(RuntimeError):  # The loop is closed.
            return loop.is_running() and bool(loop.call_soon_threadsafe(turn, MAX_TURNS, answer))
        return False

    return ping
