"""What the classes that renew leases have in common.

A holder has its own deadline, counted from when it *sent* the last command that the store confirmed.  That is always
before the store ends the lease (``docs/leases.md``).  So it needs no message to stop in time.
"""

from collections.abc import Iterator
from typing import Protocol

import trio

MAX_REFRESHES = 3
"""The most renewals of a new lease before its work starts, if each is so slow that the next is already due.

In so slow a cluster, more are of no use.
"""


def safe_seconds(ttl: float) -> float:
    """For how long a holder relies on a lease, from when it sent the command that granted or renewed it."""
    return 0.9 * ttl - 0.5


class Renewer(Protocol):
    """An object that keeps leases alive: a ``LeaseRenewer``, a ``WorkerSession`` or a ``LockGroup``."""

    is_left: bool
    """Whether the caller has left its ``with`` block, so that only the release of the leases remains."""

    @property
    def lease_ids(self) -> list[str]: ...

    def stop(self) -> None:
        """Give up the leases and cancel the work under them, because the store closes or its cluster was restored."""


class Renewers:
    """The lease renewers of one store, oldest first.  Each is listed while the cluster may have one of its leases."""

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
