"""The machine's time is the log time of the last applied entry.  This module advances it, and so lets things expire.

No clock is read here.  Sessions and leases end when an entry with a later time is applied, so they end at the same
place in the log on every member, and in every replay (C2).  An idle cluster has no such entry.  So the leader asks
when something expires next, and appends one then.
"""

import math

import trio

from trio_raft._calls.versions import switch_in
from trio_raft._errors import StorageFull
from trio_raft._server.applying.expiry import Expiry
from trio_raft._server.applying.history import MachineHistory
from trio_raft._server.applying.rest import Rest
from trio_raft._server.applying.switches import Switches
from trio_raft._server.machine.host import MachineHost
from trio_raft._server.raft.core.server import Server
from trio_raft._types.entry import LogIndex, LogPosition, LogTime, Term, seconds_of


class MachineTime:
    """This class keeps the time that commands see, and expires what is due.  It runs where the machine is called."""

    def __init__(
        self,
        server: Server,
        host: MachineHost,
        history: MachineHistory,
        expiry: Expiry | None,
        switches: Switches,
        rest: Rest,
        stored_through: LogIndex,
    ) -> None:
        self._server = server
        self._host = host
        self._history = history
        self._switches = switches
        self._rest = rest
        self.expiry = expiry
        """None if the machine has no ``expire``."""
        self.stored_through = stored_through
        """The machine had applied the entries up to this one before the start.  They only rebuild the table of sessions
        (S8)."""
        self.seconds = 0.0
        """The log time of the last applied entry, in seconds since 1970."""
        self._expires_at = math.inf
        """What ``_next_expiry`` returned last in the machine's thread.  The event loop must not ask such a machine."""
        in_thread = server.machine_thread is not None
        server.log_clock.next_expiry = (lambda: self._expires_at) if in_thread else self._next_expiry
        server.log_clock.machine_expires = expiry is not None

    def reach(self, index: LogIndex, term: Term, record: bytes, time: LogTime) -> bool:
        """This entry has a later time than the last one.  Before it is applied, leases and sessions expire (C2).

        False if the entry must wait: the disk has no room for the note of an expiry, or it is a switch to be prepared.
        """
        if self._switches.must_prepare(index, switch_in(record)):
            return False  # Or the state after the entry before would include this one's expiry.
        if self.expiry is not None and index > self.stored_through:
            try:
                self.expiry.before_entry(index, term, record, seconds_of(time))
            except StorageFull:
                self._rest.for_disk_space()
                return False
        self._advance_log_time(index, term, time)
        return True

    def _advance_log_time(self, _index: LogIndex, _term: Term, time: LogTime) -> None:
        self._server.sessions.expire(time)
        self.seconds = seconds_of(time)

    def finish_stored(self, index: LogIndex, term: Term) -> None:
        """The machine may have crashed between its last command and an expiry which that command made due."""
        if self.expiry is not None and index == self.stored_through:
            self.expiry.after_command(index, term, self.seconds)

    @trio.lowlevel.enable_ki_protection
    def continue_at(self, snapshot: LogPosition) -> None:
        """This snapshot was restored.  Its table of sessions has the time."""
        sessions = self._server.sessions
        self.seconds = seconds_of(sessions.time)
        self._history.note_restored(snapshot.index, has_sessions=bool(sessions))
        if self.expiry is not None and snapshot.index > self.stored_through:
            self.expiry.note_restored(snapshot)
        self.finish_stored(snapshot.index, snapshot.term)
        self._expires_at = self._next_expiry()

    def note_next_expiry(self) -> None:
        """After a batch in the machine's thread: leave the answer for the event loop."""
        self._expires_at = self._next_expiry()

    def _next_expiry(self) -> float:
        """The log time at which a session or a part of the machine's state expires, in seconds since 1970."""
        expiry = seconds_of(self._server.sessions.next_expiry)
        if self.expiry is not None:
            try:
                return min(expiry, self._host.next_expiry_entry(self.seconds))
            except Exception:
                # At the next entry with a later time, it raises on every server, and that error names the entry.
                return math.nextafter(self.seconds, math.inf)
        return expiry
