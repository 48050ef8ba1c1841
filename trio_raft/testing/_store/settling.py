"""Waits until the application under test has *settled*: it has done all that it can do before time advances.

A *function* here is a user's function that a worker or singleton runs.  A slow one cannot be told from one that waits
for ever, so each wait has a bound.  The bounds count *ticks* (short real sleeps), not seconds, so that they do not run
out while the computer stalls.
"""

import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from functools import partial
from typing import Any, cast

import attrs
import trio
import trio.testing

from trio_raft._runtime.real_time import real_seconds
from trio_raft._types.ending import Ending, Finish
from trio_raft.store import Lease
from trio_raft.store._background.function import UserFunction
from trio_raft.store._background.shutdown import LAST_SECONDS

TICK = 0.005
"""The minimum length, in real seconds, of a tick: the unit in which waits for the application are bounded."""

WAIT_TICKS, LATER_WAIT_TICKS = 200, 20
"""How many ticks the store waits for a worker's or singleton's function to end.

``WAIT_TICKS`` applies when the function begins and when it is told to stop.  ``LATER_WAIT_TICKS`` applies in each later
call of the test, which may have unblocked it, and when a function that is meant to run for ever begins.
"""

LIMITED_FACTOR = 5
"""The factor by which the store waits longer for a newly started function that has a ``time_limit``.

Advancing the clock while such a function still runs would make it fail.
"""

LOOP_WAIT_TICKS, MAX_TICKS = 600, 6000
"""Bounds, in ticks of ``TICK`` seconds, on the wait for the application to become idle.

``LOOP_WAIT_TICKS`` bounds the wait for a blocked event loop.  ``MAX_TICKS`` bounds a whole call of ``settle``, in which
user functions may keep starting one after another.
"""

MAX_GRACE_SECONDS = 30.0
"""The longest grace period, in real seconds, that a running function gets when its worker or singleton stops."""

MAX_ROUNDS = 1000
"""The most rounds that ``settle`` waits for an application that keeps calling the store, if no user function ends."""

Ping = Callable[[Callable[[], None]], bool]
"""A function that asks an event loop to call back once its ready tasks have run; False if the loop does not run."""


@attrs.define(eq=False)
class Grace:
    """The grace period in which the running calls of a stopping worker or singleton may finish."""

    source: UserFunction
    awaited_until: float
    """When the store stops waiting for the running calls, on the real clock."""
    seconds: float
    is_extended: bool = False
    """Whether a call was cancelled, which extends the grace period by ``LAST_SECONDS`` for its cleanup."""

    @property
    def sleep_seconds(self) -> float:
        """How long the running calls may sleep during this grace period, on the clock of a Trio test."""
        return self.seconds + LAST_SECONDS if self.is_extended else self.seconds


@attrs.define(eq=False)
class _Function:
    source: UserFunction
    awaited_until: int
    """The value of ``Settling.ticks`` at which the store stops waiting for this call to end."""
    lease: Lease | None
    """The lease under which this call runs; None once the loss of the lease has been noticed."""


class Settling:
    """Tracks the application's event loops and running worker and singleton functions, to wait until all are idle.

    Use it in the store's thread.  Other threads only read and assign single attributes.
    """

    def __init__(self, pings: Callable[[], set[Ping]]) -> None:
        """``pings`` returns, for each connection with an event loop, a function that asks that loop to report idle."""
        self._pings = pings
        self.ticks = 0
        self.has_news = False
        """Whether the application has made a call, or finished a function, in this iteration of ``settle``."""
        self.functions: dict[object, _Function] = {}
        """The calls of worker and singleton functions that are running now."""
        self.graces: tuple[Grace, ...] = ()
        self._unanswered: dict[Ping, int] = {}
        """For each event loop that has yet to report being idle: the value of ``ticks`` at which the wait ends."""
        self._changed = trio.lowlevel.ParkingLot()
        self._rounds, self._is_restless = 0, False

    async def tick(self) -> None:
        await trio.to_thread.run_sync(time.sleep, TICK, abandon_on_cancel=True)
        self.ticks += 1
        self._changed.unpark_all()

    def watched(self, source: UserFunction, *, should_end: bool, has_limit: bool) -> UserFunction:
        """Wrap a worker's or singleton's function, so that ``settle`` waits for its calls to end."""

        def start(call: Any, finish: Finish) -> Callable[[], object] | None:
            patience = WAIT_TICKS * (LIMITED_FACTOR if has_limit else 1)
            function = _Function(source, self.ticks + patience, call.args[0])
            token = trio.lowlevel.current_trio_token()

            def run() -> object:
                if not should_end and function.lease is not None:
                    function.awaited_until = self.ticks + LATER_WAIT_TICKS
                return call()

            def note_end(ending: Ending, error: BaseException | None) -> None:
                finish(ending, error)
                _soon(token, lambda: self._end(call))

            def note_cancel() -> None:
                function.awaited_until = self.ticks + WAIT_TICKS
                cast("Callable[[], object]", cancel)()
                # Extend the grace period only now, or the test's clock could let the function end before the
                # cancellation reaches it.
                for grace in self.graces:
                    grace.is_extended |= grace.source is source

            cancel = source.start(run, note_end)
            self.functions[call] = function
            return None if cancel is None else note_cancel

        return attrs.evolve(source, start=start)

    @contextmanager
    def grace(self, source: UserFunction, seconds: float) -> Iterator[None]:
        """While a worker or singleton stops, give the running calls of ``source`` their grace period in real time."""
        grace = Grace(source, real_seconds() + min(seconds, MAX_GRACE_SECONDS), seconds)
        self.graces += (grace,)
        try:
            yield
        finally:
            self.graces = tuple(each for each in self.graces if each is not grace)

    def begin(self) -> None:
        """Give the running functions a little more time to end, when the test makes a new call such as ``advance``."""
        self._is_restless = False
        for function in self.functions.values():
            function.awaited_until = max(function.awaited_until, self.ticks + LATER_WAIT_TICKS)

    async def settle(self) -> None:
        """Let the store and the application take turns, until neither has anything left to do."""
        began, self._rounds = self.ticks, 0
        await trio.testing.wait_all_tasks_blocked()
        while True:
            self.has_news, self._rounds = False, self._rounds + 1
            for ping in self._pings() - self._unanswered.keys():
                self._ping(ping)
            while self._is_awaited() and not self._is_tired(began):
                await self._changed.park()
            await trio.testing.wait_all_tasks_blocked()
            # A task that calls the store in an endless loop delays only one step of an advance.
            self._is_restless |= self._rounds > MAX_ROUNDS
            if self._is_tired(began) or not (self._is_awaited() or (self.has_news and not self._is_restless)):
                return

    def _is_tired(self, began: int) -> bool:
        return self.ticks > began + MAX_TICKS

    def _is_awaited(self) -> bool:
        for function in self.functions.values():
            if function.lease is not None and function.lease.lost.is_set():
                function.lease, function.awaited_until = None, self.ticks + WAIT_TICKS
        # An event loop may end without answering, but only after its connection has closed.
        ticks = [self._unanswered.get(ping, 0) for ping in self._pings()]
        ticks += [function.awaited_until for function in self.functions.values()]
        return self.ticks < max(ticks, default=0) or any(map(self._is_in_grace, self.graces))

    def _is_in_grace(self, grace: Grace) -> bool:
        has_calls = any(function.source is grace.source for function in self.functions.values())
        return has_calls and real_seconds() < grace.awaited_until

    def _ping(self, ping: Ping) -> None:
        def note_answer() -> None:
            del self._unanswered[ping]
            self._changed.unpark_all()

        if ping(partial(_soon, trio.lowlevel.current_trio_token(), note_answer)):
            self._unanswered[ping] = self.ticks + LOOP_WAIT_TICKS

    def _end(self, call: object) -> None:
        del self.functions[call]
        self.has_news, self._rounds = True, 0
        self._changed.unpark_all()


def _soon(token: trio.lowlevel.TrioToken, function: Callable[[], None]) -> None:
    with suppress(trio.RunFinishedError):
        token.run_sync_soon(function)
