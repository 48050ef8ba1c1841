"""Holding a lease: asking for it, renewing it, and knowing when it may have ended.

The holder has its own deadline, counted from when it *sent* the last command that the store confirmed.  That is always
before the store ends the lease (``docs/leases.md``).  So it needs no message to stop in time.
"""

import math
import os
import secrets
import threading
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager, suppress
from typing import Any, TypeVar, cast

import attrs
import trio

from trio_raft import RaftError, Rejected, lease_clock
from trio_raft.store import _commands as v1
from trio_raft.store._errors import LeaseLost

RELEASE_SECONDS = 1.0
"""Leaving a block waits this long for its release.  After that, the lease expires."""

RETRY_SECONDS = 0.1


@attrs.frozen
class Calls:
    """How a store reaches its cluster.  Each command is applied once."""

    propose: Callable[[v1.Command], Awaitable[Any]]
    query: Callable[[v1.Query], Awaitable[Any]]
    nursery: trio.Nursery
    """For renewals.  A nursery around the caller's block would wrap its exceptions in a group."""

    def check_open(self) -> None:
        if self.nursery.cancel_scope.cancel_called:
            raise trio.ClosedResourceError("the store is closed")


class Lease:
    """A lease that is renewed while its block runs.  Any thread may use it."""

    def __init__(self, ttl: float) -> None:
        self.lease_id = secrets.token_hex(16)
        self.ttl = ttl
        """Seconds."""
        self._lost = threading.Event()
        self._process = os.getpid()
        self._now = lease_clock()
        self._safe_until = -math.inf

    @property
    def lost(self) -> threading.Event:
        """Set when the lease has ended, or may have.  For code that cannot be cancelled."""
        if os.getpid() != self._process:
            self._lost.set()  # A forked child does not learn when its parent releases the lease.
        return self._lost

    def check(self) -> None:
        """Raise LeaseLost if the lease may have ended.  Never waits.  It also notices a pause of this process."""
        if self.lost.is_set() or self._now() >= self._safe_until:
            raise LeaseLost(f"the lease has ended, or was not renewed within its ttl of {self.ttl:g} s")


class Lock(Lease):
    """A lock that is held while its block runs."""

    token = ""
    """A fencing token: higher than that of each earlier holder."""


class Job(Lease):
    """A job that is being worked on while its block runs."""

    id = ""
    """As ``push`` returned it."""
    value: Any = None
    attempt = 0
    """1 at the first delivery."""
    is_finished = False
    """Has a commit acknowledged it?"""


LeaseT = TypeVar("LeaseT", bound=Lease)


@asynccontextmanager
async def hold(
    calls: Calls, kind: type[LeaseT], ttl: float, request: Callable[[str], v1.Request]
) -> AsyncIterator[tuple[LeaseT, v1.Grant]]:
    """Wait for what a request asks, and keep it during a block.  If the lease is lost, that raises LeaseLost."""
    while True:
        lease, was_used = kind(ttl), False
        command = request(lease.lease_id)
        command.validate()
        await trio.lowlevel.checkpoint_if_cancelled()
        calls.check_open()
        keeper, must_release = _Keeper(calls, lease), True
        try:
            try:
                grant = await keeper.confirm(command)
            except Rejected:
                must_release = False
                raise
            calls.check_open()
            calls.nursery.start_soon(keeper.renew)
            with keeper.block:
                with suppress(LeaseLost):
                    grant = grant or await calls.query(v1.StoreGrantV1(lease.lease_id))
                    lease.check()
                    was_used = True
                if was_used:
                    yield lease, cast("v1.Grant", grant)
            # Otherwise it was lost while it only waited, so it queues again.
            if was_used:
                if keeper.block.cancelled_caught or not _is_finished(lease):
                    lease.check()
                return
        finally:
            keeper.stop()
            if must_release:
                with trio.move_on_after(RELEASE_SECONDS, shield=True), suppress(RaftError, trio.ClosedResourceError):
                    await calls.propose(v1.StoreReleaseV1(lease.lease_id, ttl, was_used))


def _is_finished(lease: Lease) -> bool:
    return isinstance(lease, Job) and lease.is_finished


class _Keeper:
    """Renews one lease, and cancels its block when that fails."""

    def __init__(self, calls: Calls, lease: Lease) -> None:
        self._calls = calls
        self._lease = lease
        self._renewing = trio.CancelScope()
        self._renew_at = 0.0
        self.block = trio.CancelScope()

    async def confirm(self, command: v1.Command) -> Any:
        """Propose a command that makes the lease last for its ttl."""
        lease = self._lease
        sent, sent_for_lease = trio.current_time(), lease._now()  # noqa: SLF001
        result = await self._calls.propose(command)
        safe_seconds = 0.9 * lease.ttl - 0.5
        lease._safe_until = sent_for_lease + safe_seconds  # noqa: SLF001
        self._renewing.deadline, self._renew_at = sent + safe_seconds, sent + lease.ttl / 3
        return result

    async def renew(self) -> None:
        try:
            with self._renewing, suppress(LeaseLost, trio.ClosedResourceError):
                while True:
                    await trio.sleep_until(self._renew_at)
                    try:
                        await self.confirm(v1.StoreRenewV1(self._lease.lease_id))
                    except LeaseLost:
                        raise
                    except RaftError:
                        await trio.sleep(RETRY_SECONDS)
        finally:
            self._lease.lost.set()
            if not _is_finished(self._lease):
                self.block.cancel()

    def stop(self) -> None:
        self._lease.lost.set()
        self._renewing.cancel()
