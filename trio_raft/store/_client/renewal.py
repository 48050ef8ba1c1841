"""Holding a lease: asking for it, renewing it, and knowing when it may have ended.

The holder has its own deadline, counted from when it *sent* the last command that the store confirmed.  That is always
before the store ends the lease (``docs/leases.md``).  So it needs no message to stop in time.

House rules: a block begins only with its whole lease, confirmed after the grant and not due for renewal yet.  The lease
is released only after the store's earlier writes, and is renewed until then.
"""

import math
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager, suppress
from functools import partial
from typing import Any, Protocol, TypeVar, cast

import trio

from trio_raft import NoLeader, OutcomeUnknown, RaftError, Rejected
from trio_raft._errors import is_in_doubt, leaves
from trio_raft.store._client.calls import RETRY_SECONDS, Calls, Send
from trio_raft.store._client.fail_fast import Guard, no_guard
from trio_raft.store._client.leases import Job, Lease
from trio_raft.store._client.values import unpack
from trio_raft.store._errors import Conflict, LeaseLost
from trio_raft.store._format import commands_v1 as v1
from trio_raft.store._format import commands_v2 as v2
from trio_raft.store._format.outcomes import Outcome
from trio_raft.store._format.results import GrantResult, unpack_grant
from trio_raft.store._log import error_text, log_failure, logger

RELEASE_SECONDS = 1.0
"""Leaving a block waits this long for its release, which then goes on in the background."""

CLOSE_SECONDS = 2.0
"""Closing a store waits for its blocks, its releases and the writes before them, until none has ended for this long."""

MOST_REFRESHES = 3
"""Renewals before a block, if each takes so long that the next is due.  In so slow a cluster, more are of no use."""

WATCH_AFTER, MOST_WATCHED = 1.0, 1000
"""After so many seconds a holder waits for the end of its lease, to learn at once if an operator ends it.  In a store
with more leases than this, it learns that from its next renewal."""

LeaseT = TypeVar("LeaseT", bound=Lease)


class Renewer(Protocol):
    """Keeps leases: ``LeaseRenewer`` one, and a ``WorkerSession`` those of a worker."""

    is_left: bool

    @property
    def lease_ids(self) -> list[str]: ...
    def stop(self) -> None: ...


class Returned(Exception):
    """Ends the block of a job with an outcome and an error."""


class HeldLeases:
    """The leases of one store."""

    def __init__(self, calls: Calls) -> None:
        self.calls = calls
        self.renewers: dict[Renewer, None] = {}
        """Of the leases that the cluster may have, until they are released."""
        self.ended_lot = trio.lowlevel.ParkingLot()
        self.is_closed = False
        self.body = trio.CancelScope()
        """Around the block in which the store is open."""
        self.aborted_by: BaseException | None = None
        self.listen_after = 0.002
        """Seconds after which a worker asks for news again.  At once, that would delay the start of its new jobs."""

    @asynccontextmanager
    async def hold(
        self, kind: type[LeaseT], ttl: float, request: Callable[[str], v1.Request], guard: Guard = no_guard
    ) -> AsyncIterator[tuple[LeaseT, GrantResult]]:
        """Wait for what a request asks, and keep it during a block.  If the lease is lost, that raises LeaseLost."""
        patience = self.calls.patience
        gives_up, is_last_try = trio.current_time() + patience, False
        while True:
            lease, grant = kind(ttl), None
            command = request(lease.lease_id)
            command.validate()
            with guard(may_write=False):
                await trio.lowlevel.checkpoint_if_cancelled()
            self.check_open()
            renewer, ending = LeaseRenewer(self, lease, command), (Outcome.UNUSED, "")
            try:
                with renewer.block:
                    with guard(may_write=False):  # The release undoes the request.
                        grant = await renewer.acquire(gives_up)
                    if grant is not None:
                        try:
                            yield lease, unpack_grant(grant)
                            if (job := _as_job(lease)) is not None and not job.is_finished:
                                await renewer.acknowledge(job)
                        except BaseException as error:
                            ending = self._ending(lease, error)
                            raise
                if grant is not None:
                    if renewer.block.cancelled_caught or not _is_finished(lease):
                        lease.check()
                    return
            finally:
                fails_fast = guard is not no_guard and grant is None and self.calls.why_not_connected()
                await renewer.release(*ending, 0 if fails_fast else RELEASE_SECONDS)
            # The store did not answer, or the lease was lost while it waited.  It queues again, except in an outage.
            self.check_open()
            gives_up = max(gives_up, renewer.confirmed_at + patience + min(ttl, patience) / 3)
            is_last_try &= renewer.confirmed_at == -math.inf
            if trio.current_time() >= gives_up:
                if (why := self.calls.why_not_connected()) or is_last_try:
                    raise NoLeader(patience, why or "a leader is known, but it does not answer")
                # This process may have been paused.
                gives_up, is_last_try = trio.current_time() + patience / 3, True

    @asynccontextmanager
    async def hold_job(self, request: Callable[[str], v2.StoreTakeV2], guard: Guard = no_guard) -> AsyncIterator[Job]:
        """``hold`` for a job, whose value is plain."""
        async with self.hold(Job, request("any").ttl, request, guard) as (job, grant):
            job.id = v1.as_text(grant.stamp)
            job.value = unpack(grant.value)
            job.attempt = grant.attempt
            job.error = (grant.error or b"").decode(errors="replace")
            yield job

    def _ending(self, lease: Lease, error: BaseException) -> tuple[Outcome, str]:
        """How the work on a job has ended, and why."""
        if isinstance(error, Returned):
            return error.args[0], error.args[1].decode()
        causes = leaves(error)
        is_stopped = self.is_closed or any(isinstance(cause, KeyboardInterrupt) for cause in causes)
        if is_stopped or not lease._was_seen or not isinstance(lease, Job):  # noqa: SLF001
            return Outcome.UNUSED, ""
        for cause in causes:
            if isinstance(cause, Exception):
                return Outcome.FAILED, error_text(cause)
        if lease.lost.is_set():
            return Outcome.FAILED, "the worker lost its lease"
        if any(isinstance(cause, trio.Cancelled) and cause.source == "deadline" for cause in causes):
            return Outcome.FAILED, "the worker ran into a timeout"
        return Outcome.CANCELLED, "the worker was cancelled or stopped too often, perhaps by a timeout"

    def lose_all(self) -> None:
        """The cluster was restored.  A lease that it knows as a waiter may have got another job or token there."""
        self.calls.refuse_to_finish({lease for renewer in self.renewers for lease in renewer.lease_ids})
        for renewer in self.renewers:
            renewer.stop()

    def check_open(self) -> None:
        if self.is_closed:
            raise trio.ClosedResourceError("the store is closed")

    def abort(self, error: BaseException) -> None:
        """Cancel the store's block, which then closes in order and raises this."""
        if self.aborted_by is None:
            self.aborted_by = error
        self.body.cancel()

    async def close(self) -> None:
        """Cancel all blocks and waits, and let releases and batches finish.  A block that runs on keeps its lease."""
        self.is_closed = True
        batches, deadline = self.calls.end_batching(), trio.current_time() + CLOSE_SECONDS
        for renewer in self.renewers:
            renewer.stop()
        while self.renewers:
            ends = self.calls.writes.awaited_ends
            with trio.move_on_after(CLOSE_SECONDS, shield=True) as waiting:
                await self.ended_lot.park()
            if waiting.cancelled_caught and self.calls.writes.awaited_ends == ends:
                are_left = all(renewer.is_left for renewer in self.renewers)
                cause = "they wait behind the store's writes" if are_left else "their blocks have not ended"
                why = self.calls.why_not_connected() or cause
                logger.warning(
                    "the store closes with %d leases that remain until they expire: %s", len(self.renewers), why
                )
                break
        for ended in batches:
            with trio.move_on_at(deadline, shield=True):
                await ended.wait()
        self.calls.nursery.cancel_scope.cancel()


def error_bytes(error: str) -> bytes:
    return error.encode(errors="backslashreplace")[: v2.ERROR_BYTES].decode(errors="ignore").encode()


def _as_job(lease: Lease) -> Job | None:
    return cast("Job", lease) if issubclass(type(lease), Job) else None


def _is_finished(lease: Lease) -> bool:
    return isinstance(lease, Job) and lease.is_finished


def safe_seconds(ttl: float) -> float:
    return 0.9 * ttl - 0.5


class LeaseRenewer:
    """Asks for one lease, renews it, cancels its block when that fails, and releases it."""

    def __init__(self, holding: HeldLeases, lease: Lease, request: v1.Request) -> None:
        self._holding, self._calls = holding, holding.calls
        self._lease, self._request = lease, request
        self.lease_ids = [lease.lease_id]
        self._renewal = v1.StoreRenewV1(lease.lease_id)
        self._renewing, self._pause = trio.CancelScope(), trio.CancelScope()
        self._acknowledged: trio.Event | None = None
        self._renew_at = math.inf
        self._may_exist, self._is_granted, self._has_begun = True, False, False
        self.confirmed_at = -math.inf
        """When the last command was sent that the store has confirmed."""
        self.block = trio.CancelScope()
        self.is_left = False
        holding.renewers[self] = None

    async def acquire(self, gives_up: float) -> list[Any] | None:
        """Return the grant; None if the lease was lost first, or is in doubt."""
        try:
            grant: list[Any] | None = await self._confirm_by(gives_up, self._request)
        except (Rejected, NoLeader):
            self._may_exist = False
            raise
        except OutcomeUnknown:
            return None  # The release undoes it.
        except trio.Cancelled as cancelled:
            self._may_exist = self.confirmed_at > -math.inf or is_in_doubt(cancelled)
            raise
        self._calls.nursery.start_soon(self._renew)
        if grant is None and not getattr(self._request, "wait", True):
            raise Conflict("the queue has no job")  # Format 1 lets each worker wait.
        with suppress(LeaseLost, OutcomeUnknown):
            while not grant:
                grant = await self._calls.query(v1.StoreGrantV1(self._lease.lease_id))
                self._is_granted = bool(grant)
                await self._answer()
            for _ in range(MOST_REFRESHES):
                if trio.current_time() >= self._renew_at:
                    await self._answer()
            self._lease.check()
            self._has_begun = True
            return grant
        return None

    async def _answer(self) -> None:
        """Renew before the block.  The store shortens a waiter's lease until it shows life (``leases.py``)."""
        await self._confirm_by(trio.current_time() + self._calls.patience, self._renewal)
        self._pause.cancel()

    async def _confirm_by(self, deadline: float, command: v2.Command) -> Any:
        """``_confirm`` before the block.  Its outcome need not be awaited for long, because a release undoes it."""
        self.block.deadline = deadline
        result = await self._confirm(command)
        self.block.deadline = math.inf
        await trio.lowlevel.checkpoint_if_cancelled()
        return result

    async def _confirm(self, command: v2.Command) -> Any:
        """Propose a command that makes the lease last for its ttl."""
        lease, was_granted = self._lease, self._is_granted
        sent, sent_for_lease = trio.current_time(), lease._now()  # noqa: SLF001
        result = await self._calls.propose(command, urgent=True)
        if result:
            was_granted = self._is_granted = True
        # A later grant may shorten a lease that waits.
        safe = safe_seconds(lease.ttl if was_granted else v1.SHORTEST_LEASE)
        lease._safe_until = max(lease._safe_until, sent_for_lease + safe)  # noqa: SLF001
        if was_granted == self._is_granted and sent >= self.confirmed_at:
            self.confirmed_at, self._renew_at = sent, self._calls.renewal_time(sent, lease.ttl)
            self._renewing.deadline = sent + safe_seconds(lease.ttl)
        return result

    async def _renew(self) -> None:
        try:
            with self._renewing, suppress(trio.ClosedResourceError):
                while True:
                    with trio.move_on_at(self._renew_at) as self._pause:
                        await self._notice_end()
                    if trio.current_time() >= self._renew_at:
                        try:
                            await self._confirm(self._renewal)
                        except LeaseLost:
                            raise
                        except RaftError:
                            await trio.sleep(RETRY_SECONDS)
        except LeaseLost:
            self.note_end()
        finally:
            self.stop()

    async def _notice_end(self) -> None:
        """Raises LeaseLost, or waits for ever."""
        if self._is_granted and type(self._lease) is not Lease and len(self._holding.renewers) <= MOST_WATCHED:
            await trio.sleep(WATCH_AFTER)
            try:
                await self._calls.query(v2.StoreEndV2(self._lease.lease_id))
            except LeaseLost:
                raise
            except (RaftError, ValueError):
                pass  # The next renewal finds out.
        await trio.sleep_forever()

    async def acknowledge(self, job: Job) -> None:
        """Finish the job.  Cancelled: that goes on before the release, or work that is done would be done again."""
        errors: list[Exception] = []

        async def run(done: trio.Event) -> None:
            try:
                send = await self._calls.after_writes()
                await send(v1.StoreCommitV1([], {}, "", job.lease_id))
                job.is_finished = True
            except Exception as error:
                errors.append(error)
            finally:
                done.set()

        if self._calls.nursery.cancel_scope.cancel_called:
            raise trio.ClosedResourceError("the store is closed")
        self._acknowledged = trio.Event()
        self._calls.nursery.start_soon(run, self._acknowledged)
        await self._acknowledged.wait()
        if errors:
            raise errors.pop()

    def note_end(self) -> None:
        """The store has just said that the lease has ended."""
        self._lease._note_end()  # noqa: SLF001
        self.stop()

    def stop(self) -> None:
        """Renew no more, and cancel the block."""
        self._lease.lost.set()
        self._renewing.cancel()
        if not _is_finished(self._lease):
            self.block.cancel()

    async def release(self, outcome: Outcome, error: str, seconds: float) -> None:
        """Begin the release, and wait so long for it, also when cancelled."""
        self.is_left = True
        self._lease.lost.set()
        if not self._may_exist or self._calls.nursery.cancel_scope.cancel_called:
            self._forget()
            return
        with trio.move_on_after(seconds, shield=True) as waiting:
            command = v2.StoreReleaseV2(self._lease.lease_id, self._lease.ttl, int(outcome), error_bytes(error))
            self._calls.nursery.start_soon(self._release, command, waiting)
            await trio.sleep_forever()

    async def _release(self, command: v2.StoreReleaseV2, waiting: trio.CancelScope) -> None:
        try:
            send: Send = partial(self._calls.propose, urgent=True)
            if self._has_begun and not _is_finished(self._lease):
                send = await self._calls.after_writes()
            else:
                self.stop()  # No writes are due before a next holder's.
            # After that the lease expires by itself.
            with trio.move_on_after(self._lease.ttl + self._calls.patience), suppress(trio.ClosedResourceError):
                if self._acknowledged is not None and not self._acknowledged.is_set():
                    await self._acknowledged.wait()
                while True:
                    with suppress(RaftError):
                        if self._acknowledged is not None and not _is_finished(self._lease):
                            with suppress(LeaseLost):  # An outage has failed the acknowledgement.  The job is done.
                                await send(v1.StoreCommitV1([], {}, "", self._lease.lease_id))
                        if await send(command):
                            self._log_failure(command.error)
                        return
                    await trio.sleep(RETRY_SECONDS)
        finally:
            self._forget()
            waiting.cancel()

    def _log_failure(self, error: bytes) -> None:
        """A member's state machine logs it, too."""
        job = _as_job(self._lease)
        if job is not None and isinstance(self._request, v1.StoreTakeV1) and not self._calls.is_member:
            log_failure(job.id, self._request.queue, job.attempt, error)

    def _forget(self) -> None:
        self.stop()
        del self._holding.renewers[self]
        self._holding.ended_lot.unpark_all()
