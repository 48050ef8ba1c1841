"""This module proposes the commands that a store needs and that no client sends.

It tells the store in which namespaces limited clients write, because a client of an earlier version would not.  As the
leader, it also corrects the calendar (``calendar_watch.py``).

If the leader refuses one, no caller is told of that, and this server tries again.
"""

from itertools import islice
from typing import TYPE_CHECKING

import trio

from trio_raft import RaftError
from trio_raft._guest import Propose, seconds_of
from trio_raft.store._format import commands_v4 as v4
from trio_raft.store._host.calendar_watch import CalendarReading, CalendarWatch, Dates
from trio_raft.store._machine.apply import PlainStore

if TYPE_CHECKING:
    from trio_raft._server.raft.core.leadership import Leadership
    from trio_raft._server.raft.core.server import Server

PAUSE_SECONDS = 2.0
"""Seconds to back off after a housekeeping command has failed."""

WAIT_SECONDS = 1.0
"""The most seconds that a client's request waits for the store to register its namespace."""

NAMES_AT_ONCE = 50
"""The most namespaces to register in one command, so that it fits a small ``limits.max_command_bytes``."""

MAX_NAMES = 10_000
"""The most namespaces that may be waiting to be registered with the store."""


class Housekeeping:
    """Proposes, on one member, the commands that register namespaces and correct the store's calendar.

    It reads the store's state on the event loop, even during an apply or a restore.
    """

    def __init__(self, store: PlainStore, server: "Server") -> None:
        self._store = store
        self._server = server
        self._clock = server.environment.clock
        self._names: dict[str, None] = {}
        """The namespaces that are waiting to be registered with the store, as an ordered set."""
        self._has_failed = False
        """Whether the last command to register namespaces has failed."""
        self._watch = CalendarWatch()
        self._watched_term = 0
        self._correction: object = None
        """The command to correct the calendar that is queued or in flight; None if there is none."""
        self._idle_lot = trio.lowlevel.ParkingLot()
        self._tried_lot = trio.lowlevel.ParkingLot()

    def note_writer(self, namespace: str) -> None:
        """Queue a namespace to be registered with the store, if it is new, because a client limited to it writes."""
        if namespace in self._store._state.namespaces.known:
            return
        if len(self._names) < MAX_NAMES:
            self._names[namespace] = None
            self._idle_lot.unpark_all()

    async def make_known(self, namespace: str) -> None:
        """Register a namespace with the store, waiting up to ``WAIT_SECONDS``.  No checkpoint if it is known."""
        self.note_writer(namespace)
        if namespace not in self._names:
            return
        with self._clock.move_on_after(WAIT_SECONDS):
            while namespace in self._names and not self._has_failed:
                await self._tried_lot.park()

    def check_calendar(self, leadership: "Leadership") -> None:
        """Queue a correction if the calendar is off the wall clocks.  The leader calls this each heartbeat interval."""
        server = self._server
        is_current = server.state.last_applied >= leadership.no_op_index
        if is_current and server.knows_log_time(leadership) and leadership.time and self._correction is None:
            self._compare(Dates(seconds_of(leadership.time), *server.log_clock.dates), leadership.term)

    def _compare(self, dates: Dates, term: int) -> None:
        if term != self._watched_term:
            self._watched_term = term
            self._watch = CalendarWatch()
        setting = self._watch.correction(self._read_calendar(dates.log_time, term), dates)
        if setting is None:
            return
        self._correction = v4.StoreCalendarV4(term, setting.offset, setting.rate)
        self._idle_lot.unpark_all()

    def _read_calendar(self, time: float, term: int) -> CalendarReading | None:
        """Return the calendar's state at the log time ``time``; None if it equals log time and no cron uses it."""
        schedules = self._store._state.schedules
        calendar = schedules.calendar
        if calendar.is_log_time and not schedules.has_cron:
            return None
        return CalendarReading(calendar.offset_at(time), calendar.rate, calendar.in_term(term, time).is_in_doubt)

    async def run(self, propose: Propose) -> None:
        """Propose the queued calendar corrections and namespace registrations, until cancelled."""
        while True:
            while not self._names and self._correction is None:
                await self._idle_lot.park()
            if self._correction is not None:
                await self._correct_calendar(propose)
            if self._names:
                await self._tell_names(propose)

    async def _correct_calendar(self, propose: Propose) -> None:
        try:
            await propose(self._correction)
        except RaftError:
            pass  # The next leader, or this one, looks again.
        except Exception:  # The ``check`` of a subclass may raise anything.
            await self._clock.sleep(PAUSE_SECONDS)
        self._correction = None

    async def _tell_names(self, propose: Propose) -> None:
        names = list(islice(self._names, NAMES_AT_ONCE))
        try:
            await propose(v4.StoreNamespacesV4(names))
        except Exception:  # The ``check`` of a subclass may raise anything.
            self._has_failed = True
            self._tried_lot.unpark_all()
            await self._clock.sleep(PAUSE_SECONDS)
            return
        self._has_failed = False
        for name in names:
            del self._names[name]
        self._tried_lot.unpark_all()
