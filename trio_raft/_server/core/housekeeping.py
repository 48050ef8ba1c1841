"""The commands that a store's member proposes by itself.

It tells the namespaces in which limited clients write, because a client of an earlier version would not.  As the
leader, it also corrects the calendar (``calendar_watch.py``).

The leader refuses both while a member runs an earlier version.  No caller is told of that, and this server tries again.
"""

from collections.abc import Awaitable, Callable
from itertools import islice
from typing import Any

import trio

from trio_raft._calls.machine_types import StoreHooks
from trio_raft._errors import RaftError
from trio_raft._runtime.environment import Clock
from trio_raft._server.core.calendar_watch import CalendarWatch, Dates

PAUSE_SECONDS = 2.0
"""After a command has failed."""

WAIT_SECONDS = 1.0
"""So long at most, a client's request waits until its namespace is known."""

NAMES_AT_ONCE = 50
"""They fit into a small ``limits.max_command_bytes``."""

MOST_NAMES = 10_000
"""That wait to be told."""

Propose = Callable[[Any], Awaitable[object]]


class Housekeeping:
    """Does nothing for any other machine."""

    def __init__(self, clock: Clock) -> None:
        self._clock = clock
        self._store: StoreHooks | None = None
        self._names: dict[str, None] = {}
        """Those to tell, as an ordered set."""
        self._has_failed = False
        """Has the last command?"""
        self._correction: object = None
        """The command for the calendar that waits or is under way."""
        self.is_calendar_wrong = False
        """Has the last such command failed?"""
        self._idle_lot = trio.lowlevel.ParkingLot()
        self._tried_lot = trio.lowlevel.ParkingLot()

    def use(self, store: StoreHooks) -> None:
        self._store = store

    @property
    def has_store(self) -> bool:
        return self._store is not None

    def note_writer(self, namespace: str) -> None:
        """A client that is limited to this namespace writes."""
        if self._store is None or self._store._knows_namespace(namespace):  # noqa: SLF001
            return
        if len(self._names) < MOST_NAMES:
            self._names[namespace] = None
            self._idle_lot.unpark_all()

    async def make_known(self, namespace: str) -> None:
        """As ``note_writer``, and waits a little for the store to learn the name.  No checkpoint if it knows it."""
        self.note_writer(namespace)
        if namespace not in self._names:
            return
        with self._clock.move_on_after(WAIT_SECONDS):
            while namespace in self._names and not self._has_failed:
                await self._tried_lot.park()

    def check_calendar(self, watch: CalendarWatch, dates: Dates, term: int) -> None:
        """For a leader whose machine has applied the entries of earlier terms."""
        if self._store is None or self._correction is not None:
            return
        setting = watch.correction(self._store._read_calendar(dates.log_time, term), dates)  # noqa: SLF001
        if setting is None:
            self.is_calendar_wrong = False
            return
        self._correction = self._store._calendar_command(term, setting.offset, setting.rate)  # noqa: SLF001
        self._idle_lot.unpark_all()

    async def run(self, store: StoreHooks, propose: Propose) -> None:
        """Until cancelled."""
        while True:
            while not self._names and self._correction is None:
                await self._idle_lot.park()
            if self._correction is not None:
                await self._correct_calendar(propose)
            if self._names:
                await self._tell_names(store, propose)

    async def _correct_calendar(self, propose: Propose) -> None:
        try:
            await propose(self._correction)
            self.is_calendar_wrong = False
        except RaftError:
            pass  # The next leader, or this one, looks again.
        except Exception:  # The ``check`` of a subclass may raise anything.
            self.is_calendar_wrong = True
            await self._clock.sleep(PAUSE_SECONDS)
        self._correction = None

    async def _tell_names(self, store: StoreHooks, propose: Propose) -> None:
        names = list(islice(self._names, NAMES_AT_ONCE))
        try:
            await propose(store._housekeeping_command(names))  # noqa: SLF001
        except Exception:  # The ``check`` of a subclass may raise anything.
            self._has_failed = True
            self._tried_lot.unpark_all()
            await self._clock.sleep(PAUSE_SECONDS)
            return
        self._has_failed = False
        for name in names:
            del self._names[name]
        self._tried_lot.unpark_all()
