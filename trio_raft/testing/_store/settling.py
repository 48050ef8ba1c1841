"""Waiting until the application has done what it can do now.

Nothing tells a function that is slow from one that waits for ever, so each wait has a bound.  The bounds count ticks,
not seconds: a machine that stalls makes no ticks.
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
"""Real seconds, at least."""

PATIENCE, LATER_PATIENCE = 200, 20
"""Ticks.  A function gets the first when it begins and when it is told to stop, and the second in each later call of
the test, which may have released it.  One that is meant to run for ever begins with the second."""

LIMITED_FACTOR = 5
"""A function with a ``time_limit`` begins with so many times the patience: being run over would fail it."""

LOOP_PATIENCE, MOST_TICKS = 600, 6000
"""Ticks for which an event loop may be blocked, and for which functions may keep following each other."""

LONGEST_GRACE = 30.0
"""Seconds.  At the end of its block, a function gets its grace period in real time, up to this."""

MOST_ROUNDS = 1000
"""Turns of the store and the application in which no function ends."""

Ping = Callable[[Callable[[], None]], bool]
"""Lets an event loop call a function when its ready tasks have run.  False if the loop does not run."""


@attrs.define(eq=False)
class Grace:
    """Of a block that is ending."""

    source: UserFunction
    awaited_until: float
    """On the real clock."""
    seconds: float
    is_extended: bool = False
    """By the time that a function has after its cancel."""

    @property
    def sleep_seconds(self) -> float:
        """For how long its functions may sleep, on the clock of a Trio test."""
        return self.seconds + LAST_SECONDS if self.is_extended else self.seconds


@attrs.define(eq=False)
class _Function:
    source: UserFunction
    awaited_until: int
    """A tick."""
    lease: Lease | None
    """Until its end was noticed."""


class Settling:
    """Use it in the store's thread.  Other threads only read and assign single attributes."""

    def __init__(self, pings: Callable[[], set[Ping]]) -> None:
        """``pings``: one for each connection that has an event loop."""
        self._pings = pings
        self.ticks = 0
        self.has_news = False
        """Has the application made a call, or finished a function, in this round?"""
        self.functions: dict[object, _Function] = {}
        """Those that run now."""
        self.graces: tuple[Grace, ...] = ()
        self._unanswered: dict[Ping, int] = {}
        """The tick until which each ping is awaited."""
        self._changed = trio.lowlevel.ParkingLot()
        self._rounds, self._is_restless = 0, False

    async def tick(self) -> None:
        await trio.to_thread.run_sync(time.sleep, TICK, abandon_on_cancel=True)
        self.ticks += 1
        self._changed.unpark_all()

    def watched(self, source: UserFunction, *, should_end: bool, has_limit: bool) -> UserFunction:
        """The same function, which ``settle`` waits for."""

        def start(call: Any, finish: Finish) -> Callable[[], object] | None:
            patience = PATIENCE * (LIMITED_FACTOR if has_limit else 1)
            function = _Function(source, self.ticks + patience, call.args[0])
            token = trio.lowlevel.current_trio_token()

            def run() -> object:
                if not should_end and function.lease is not None:
                    function.awaited_until = self.ticks + LATER_PATIENCE
                return call()

            def note_end(ending: Ending, error: BaseException | None) -> None:
                finish(ending, error)
                _soon(token, lambda: self._end(call))

            def note_cancel() -> None:
                function.awaited_until = self.ticks + PATIENCE
                cast("Callable[[], object]", cancel)()
                # Only now, or the test's clock could let the function end before the cancel reaches it.
                for grace in self.graces:
                    grace.is_extended |= grace.source is source

            cancel = source.start(run, note_end)
            self.functions[call] = function
            return None if cancel is None else note_cancel

        return attrs.evolve(source, start=start)

    @contextmanager
    def grace(self, source: UserFunction, seconds: float) -> Iterator[None]:
        """Around the end of this function's block.  Its calls get their grace period in real time."""
        grace = Grace(source, real_seconds() + min(seconds, LONGEST_GRACE), seconds)
        self.graces += (grace,)
        try:
            yield
        finally:
            self.graces = tuple(each for each in self.graces if each is not grace)

    def begin(self) -> None:
        """The test makes a new call."""
        self._is_restless = False
        for function in self.functions.values():
            function.awaited_until = max(function.awaited_until, self.ticks + LATER_PATIENCE)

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
            self._is_restless |= self._rounds > MOST_ROUNDS
            if self._is_tired(began) or not (self._is_awaited() or (self.has_news and not self._is_restless)):
                return

    def _is_tired(self, began: int) -> bool:
        return self.ticks > began + MOST_TICKS

    def _is_awaited(self) -> bool:
        for function in self.functions.values():
            if function.lease is not None and function.lease.lost.is_set():
                function.lease, function.awaited_until = None, self.ticks + PATIENCE
        # A loop may end without an answer, but only after its connection.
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
            self._unanswered[ping] = self.ticks + LOOP_PATIENCE

    def _end(self, call: object) -> None:
        del self.functions[call]
        self.has_news, self._rounds = True, 0
        self._changed.unpark_all()


def _soon(token: trio.lowlevel.TrioToken, function: Callable[[], None]) -> None:
    with suppress(trio.RunFinishedError):
        token.run_sync_soon(function)
