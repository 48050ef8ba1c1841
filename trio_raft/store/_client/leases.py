"""What a block holds: a lease, a lock or a job.  ``lease_renewer.py`` or ``worker_session.py`` keeps it.

a lease is   shown by                              ``check``          until
safe         ``_now()`` is before ``_safe_until``  returns            that time, which each renewal puts off
unsafe       ``_safe_until`` has passed            raises LeaseLost   a grant or renewal: *safe*; or its end: *lost*
lost         ``lost`` is set                       raises LeaseLost   for good
"""

import copy
import math
import os
import secrets
import threading
from datetime import datetime
from functools import cached_property
from typing import TYPE_CHECKING, Any, Generic, Protocol, TypeVar, cast

from trio_raft import lease_clock
from trio_raft.store._errors import LeaseLost

if TYPE_CHECKING:
    import typing_extensions

    ValueT = typing_extensions.TypeVar("ValueT", default=Any)
else:
    ValueT = TypeVar("ValueT")


class Lease:
    """A lease that is renewed while its block runs.  Any thread may use it."""

    def __init__(self, ttl: float) -> None:
        self.ttl = ttl
        """Seconds."""
        self._lost = threading.Event()
        self._process = os.getpid()
        """The id of the process that renews it."""
        self._now = lease_clock()
        self._safe_until = -math.inf
        """The holder's deadline, on the clock ``_now``."""
        self._was_seen = True
        """False if the caller was cancelled just when it got this from another thread."""
        self._was_taken_away = False
        """Has the store said that it has ended, at a time when it cannot have expired?"""
        self._overdue: TimeoutError | InterruptedError | None = None
        """Set by a worker's ``Supervisor``.  The lease then only keeps others from the job, and permits no write."""

    @cached_property
    def lease_id(self) -> str:
        """The lease's name in the store."""
        return secrets.token_hex(16)  # Not for a worker's job, which gets its id from the store.

    @property
    def lost(self) -> threading.Event:
        """Set when the lease has ended, or may have.  For code that cannot be cancelled."""
        if os.getpid() != self._process:
            self._lost.set()  # A forked child does not learn when its parent releases the lease.
        return self._lost

    def check(self) -> None:
        """Raise LeaseLost if the lease may have ended.  Never waits.  It also notices a pause of this process."""
        if not self._is_safe():
            raise LeaseLost(f"the lease has ended, or was not renewed within its ttl of {self.ttl:g} s")

    def _is_safe(self) -> bool:
        return not self.lost.is_set() and self._now() < self._safe_until

    def _note_end(self) -> None:
        """The store has just said that this lease has ended."""
        if not self._lost.is_set() and self._now() < self._safe_until:
            self._was_taken_away = True


class _Group(Protocol):
    safe_until: float


class Lock(Lease):
    """A lock that is held while its block runs."""

    token = ""
    """A fencing token: higher than that of each earlier holder."""
    due: datetime | None = None
    """In a singleton with ``cron`` or ``every``: the instant that this run is for, in the schedule's zone.

    For a run that you start by hand, this is its start time; after a failed run of ``cron``, the instant of the failed
    run.
    """
    _group: _Group | None = None
    """If it shares a lease, that has the holder's deadline.  So a renewal need not visit thousands of locks."""

    def _is_safe(self) -> bool:
        safe_until = self._safe_until if self._group is None else self._group.safe_until
        return not self.lost.is_set() and self._now() < safe_until

    def _for_run(self, due: datetime) -> "Lock":
        """The same lock.  A function may keep it, and must not see the instant of a later run."""
        lock = copy.copy(self)
        lock.due = due
        # Renewals move only the deadline of the original.
        lock.check = self.check  # type: ignore[method-assign]
        return lock


class Job(Lease, Generic[ValueT]):
    """A job that is being worked on while its block runs.

    ``error`` has the first 1,000 bytes of the last exception's text.  Escape it before you display it.
    """

    id = ""
    """As ``push`` returned it."""
    value: ValueT = cast("Any", None)
    attempt = 0
    """1 at the first delivery."""
    error = ""
    """Why its last attempt failed; empty if none has."""
    is_finished = False
    """Has a commit acknowledged it?"""
