"""Leases with integer ids, as in etcd, for holders that do not stop themselves when a renewal fails.

Such a holder would share its lock with the next one if its lease ended during an outage.  So these leases run on
*uptime*: log time without the outages.  And the end of an outage counts as a renewal, because the holder needs time to
come back; but never as one later than ``GRACE_SECONDS`` after its last true one, so that no series of elections keeps
the lease of a dead holder.

The machine learns the time and the term only from entries.  So while there are such leases, it asks for an entry every
``TICK_SECONDS``: a *tick*.  An outage is a new term, or a long gap between two ticks.

An id begins with the hash of its namespace, or else is random.  A lease is charged as follows::

    its hash                            for
    is that of a known namespace        that namespace
    is also that of another lease       ``#`` and the hash: probably a namespace that is not known yet
    is 0, or that of no other lease     no namespace
"""

import math
from collections.abc import Iterator
from contextlib import contextmanager
from operator import attrgetter
from typing import Any, TypeVar

import attrs
from sortedcontainers import SortedList

from trio_raft.store._errors import Conflict, LeaseLost, StoreFull
from trio_raft.store._format.namespaces import OUTSIDE, RANDOM_BITS, hash_of
from trio_raft.store._format.rules import FIRST_RULES
from trio_raft.store._machine.tally import Tally

MAX_NUMBERED_LEASES = 20_000
"""The most numbered leases in a store.  They have a limit of their own, because some clients never revoke theirs."""

TICK_SECONDS = 1.0
OUTAGE_SECONDS = 3.0
"""A gap between two expiry checks longer than this many seconds is an outage.  Only the excess counts as downtime."""
GRACE_SECONDS = 60.0

T = TypeVar("T")


@attrs.frozen
class NumberedLease:
    """A lease with an integer id, as etcd's clients use.  Its fields are part of the snapshot format."""

    id: bytes
    """The lease's integer id as eight bytes.  The type tells it apart from the other kinds of a key's ``Owner``."""
    ttl: int
    """The lease's time to live, in seconds."""
    renewed: float
    """When the lease was granted or last renewed, in uptime (log time minus outages)."""


_FIELDS = attrgetter(*attrs.fields_dict(NumberedLease))


def owner_id(number: int) -> bytes:
    return number.to_bytes(8, signed=True)


def _hash_in(lease_id: bytes) -> int:
    return int.from_bytes(lease_id) >> RANDOM_BITS


class NumberedLeases:
    """The store's table of leases with integer ids, whose ttls do not run down during an outage."""

    def __init__(self) -> None:
        self.by_id: dict[bytes, NumberedLease] = {}
        self.rules = FIRST_RULES
        """The rules of the store's present format."""
        self._ticked = 0.0
        """The log time of the last expiry check (``tick``)."""
        self._term = 0
        """The Raft term of the last expiry check (``tick``)."""
        self._downtime = 0.0
        """The total seconds of outages.  Log time minus this is the uptime on which the leases run."""
        self._resumed = 0.0
        """When the last outage ended, in uptime (log time minus outages)."""
        # The remaining attributes are derived from those above, and from the known namespaces.
        self.tally = Tally()
        self._of_hash: dict[int, set[bytes]] = {}
        """Maps each namespace hash to the lease ids that begin with it."""
        self._known: dict[int, set[str]] = {}
        """Maps each namespace hash to the known namespaces that have it: hardly ever more than one."""
        self._by_end = SortedList[tuple[float, bytes]]()
        """``(end, id)`` of each lease, sorted.  The end is in uptime (log time minus outages)."""

    def get(self, number: int) -> NumberedLease:
        """Return the lease with the id ``number``, or raise LeaseLost."""
        lease = self.by_id.get(owner_id(number))
        if lease is None:
            raise LeaseLost(f"there is no lease {number}: it has expired or was revoked")
        return lease

    def grant(self, number: int, ttl: int, time: float, term: int) -> None:
        """Create a lease with the id ``number``.  Raises Conflict if it exists, and StoreFull if too many do."""
        if owner_id(number) in self.by_id:
            raise Conflict(f"the lease {number} exists")
        if len(self.by_id) >= MAX_NUMBERED_LEASES and not self._fits_reserve(owner_id(number)):
            raise StoreFull(f"the store has {MAX_NUMBERED_LEASES} numbered leases. Revoke those that you no longer use")
        if not self.by_id:  # There were no ticks, so uptime begins anew.
            self._ticked = time
            self._term = term
            self._downtime = 0.0
            self._resumed = time
        self.add(NumberedLease(owner_id(number), ttl, time - self._downtime))

    def renew(self, lease: NumberedLease, time: float) -> None:
        self._unlist(lease)
        self._list(NumberedLease(lease.id, lease.ttl, time - self._downtime))

    def add(self, lease: NumberedLease) -> None:
        self._list(lease)
        hashed = _hash_in(lease.id)
        with self._recounting(hashed):
            self._of_hash.setdefault(hashed, set()).add(lease.id)

    def remove(self, lease: NumberedLease) -> None:
        self._unlist(lease)
        hashed = _hash_in(lease.id)
        with self._recounting(hashed):
            _discard(self._of_hash, hashed, lease.id)

    def _list(self, lease: NumberedLease) -> None:
        self.by_id[lease.id] = lease
        self._by_end.add(self._place_of(lease))

    def _unlist(self, lease: NumberedLease) -> None:
        del self.by_id[lease.id]
        self._by_end.remove(self._place_of(lease))

    def remaining(self, lease: NumberedLease) -> int:
        """Return the whole seconds that the lease has left.

        A query does not know the time, so this allows for the last ``tick`` being a second old.
        """
        now = max(self._ticked - self._downtime, lease.renewed)
        return max(round(self._end_of(lease) - now - TICK_SECONDS), 0)

    def _end_of(self, lease: NumberedLease) -> float:
        """Return when the lease expires, in uptime (log time minus outages)."""
        renewed_or_resumed = max(lease.renewed, self._resumed)
        return min(renewed_or_resumed, lease.renewed + GRACE_SECONDS) + lease.ttl

    def _place_of(self, lease: NumberedLease) -> tuple[float, bytes]:
        """Return the lease's entry in the sorted list ``_by_end``: its end time and its id."""
        return self._end_of(lease), lease.id

    # ------------------------------------------------------------------------------------ namespaces

    def of_namespace(self, namespace: str) -> list[bytes]:
        """Return the sorted ids of the namespace's leases."""
        return sorted(self._of_hash.get(hash_of(namespace), ()))

    def know(self, namespace: str) -> None:
        hashed = hash_of(namespace)
        with self._recounting(hashed):
            self._known.setdefault(hashed, set()).add(namespace)

    def forget(self, namespace: str) -> None:
        hashed = hash_of(namespace)
        with self._recounting(hashed):
            _discard(self._known, hashed, namespace)

    def _fits_reserve(self, lease_id: bytes) -> bool:
        if not self.rules.has_reserves:
            return False
        hashed = _hash_in(lease_id)
        user = self._user_of(hashed, self._count(hashed) + 1)
        return self.tally.admits(user, 1, total=len(self.by_id), limit=MAX_NUMBERED_LEASES)

    @contextmanager
    def _recounting(self, hashed: int) -> Iterator[None]:
        """Keep the counts per namespace right while the ``with`` block changes leases or namespaces with this hash."""
        count = self._count(hashed)
        self.tally.add(self._user_of(hashed, count), -count)
        yield
        count = self._count(hashed)
        self.tally.add(self._user_of(hashed, count), count)

    def _count(self, hashed: int) -> int:
        return len(self._of_hash.get(hashed, ()))

    def _user_of(self, hashed: int, count: int) -> str:
        """Return the namespace to charge for the ``count`` leases whose ids begin with ``hashed``.

        If no known namespace has that hash, the result is a placeholder, as in the module's table.
        """
        if hashed in self._known:
            return min(self._known[hashed])
        return f"#{hashed:08x}" if hashed and count > 1 else OUTSIDE

    # ------------------------------------------------------------------------------------ expiry

    def next_expiry(self) -> float:
        if not self.by_id:
            return math.inf
        first_end, _ = self._by_end[0]
        return min(self._ticked + TICK_SECONDS, first_end + self._downtime)

    def tick(self, time: float, term: int) -> list[NumberedLease]:
        """Advance the leases' clock to ``time``, allowing for any outage, and return the leases that must end now."""
        if not self.by_id:
            return []
        missed = time - self._ticked - OUTAGE_SECONDS
        if missed > 0 or term > self._term:
            self._downtime += max(missed, 0)
            self._resumed = time - self._downtime
            self._by_end = SortedList(map(self._place_of, self.by_id.values()))
        self._ticked = time
        self._term = max(term, self._term)
        overdue: list[NumberedLease] = []
        for ends, lease_id in self._by_end:
            if ends + self._downtime > time:
                break
            overdue.append(self.by_id[lease_id])
        return overdue

    # ------------------------------------------------------------------------------------ snapshots

    def capture(self) -> dict[str, list[Any]]:
        """Return the snapshot sections for the numbered leases and their clock; none if there are no leases."""
        if not self.by_id:
            return {}
        clock = self._ticked, self._term, self._downtime, self._resumed
        return {"uptime": [clock], "numbered leases": list(map(_FIELDS, self.by_id.values()))}

    def restore_uptime(self, item: Any) -> None:
        """Restore the leases' clock from a snapshot.  Call this before adding the leases."""
        self._ticked, self._term, self._downtime, self._resumed = item


def _discard(sets: dict[int, set[T]], key: int, item: T) -> None:
    sets[key].remove(item)
    if not sets[key]:
        del sets[key]
