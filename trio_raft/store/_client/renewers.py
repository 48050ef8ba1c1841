"""What all that renew leases have in common.

A holder has its own deadline, counted from when it *sent* the last command that the store confirmed.  That is always
before the store ends the lease (``docs/leases.md``).  So it needs no message to stop in time.
"""

from collections.abc import Iterator
from typing import Protocol

import trio

MOST_REFRESHES = 3
"""Renewals before a block, if each takes so long that the next is due.  In so slow a cluster, more are of no use."""


def safe_seconds(ttl: float) -> float:
    """For how long a holder relies on a lease, from when it sent the command that granted or renewed it."""
    return 0.9 * ttl - 0.5


class Renewer(Protocol):
    """Keeps leases: ``LeaseRenewer`` one, a ``WorkerSession`` those of a worker, and a ``LockGroup`` a shared one."""

    is_left: bool
    """Has its block ended, so that only the release remains?"""

    @property
    def lease_ids(self) -> list[str]: ...

    def stop(self) -> None:
        """The store closes, or its cluster was restored."""


class Renewers:
    """Those of one store, oldest first.  Each is here while the cluster may have one of its leases."""

    def __init__(self) -> None:
        self._all: dict[Renewer, None] = {}
        self._removed = trio.lowlevel.ParkingLot()

    def __iter__(self) -> Iterator[Renewer]:
        return iter(self._all)

    def __len__(self) -> int:
        return len(self._all)

    def add(self, renewer: Renewer) -> None:
        self._all[renewer] = None

    def remove(self, renewer: Renewer) -> None:
        del self._all[renewer]
        self._removed.unpark_all()

    async def wait_for_removal(self) -> None:
        await self._removed.park()
