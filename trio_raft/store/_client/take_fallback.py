"""How a worker gets jobs from a cluster that lacks store format 3: a task for each free slot takes one job.

a task is  shown by                    until
waiting    its scope is in _waiting    it gets a job: *holding*; or ``adjust`` cancels it
holding    its scope is not there      the worker reports the delivery, also if the lease is lost before
releasing  -                           the store has the outcome, or ``RELEASE_SECONDS`` have passed
"""

from contextlib import suppress

import attrs
import trio

from trio_raft import RaftError, Rejected
from trio_raft.store._client.calls import OUTAGE_PAUSE, REFUSAL_PAUSE
from trio_raft.store._client.deliveries import Delivery, Receiver, Report
from trio_raft.store._client.renewal import HeldLeases, Returned
from trio_raft.store._errors import LeaseLost
from trio_raft.store._format import commands_v1 as v1
from trio_raft.store._format import commands_v2 as v2
from trio_raft.store._format.outcomes import JobOutcome


class Takers:
    """The tasks that fetch a worker's jobs, one job each, from a cluster that lacks store format 3."""

    def __init__(self, holding: HeldLeases, receiver: Receiver, request: v2.StoreTakeV2) -> None:
        self._holding = holding
        self._receiver = receiver
        self._request = request
        self.are_used = False
        self.tasks = 0
        """How many tasks are waiting for, holding or releasing a job."""
        self._waiting: list[trio.CancelScope] = []

    def use(self, *, are_used: bool) -> None:
        if are_used != self.are_used:
            self.are_used = are_used
            self.adjust()

    def adjust(self) -> None:
        """Start or cancel tasks, so that one is waiting for each further job that the worker can take."""
        room = self._receiver.demand().room if self.are_used else 0
        while len(self._waiting) > room:
            self._waiting.pop().cancel()
        while len(self._waiting) < room:
            scope = trio.CancelScope()
            self._waiting.append(scope)
            self.tasks += 1
            self._holding.calls.nursery.start_soon(self._run, scope)

    @trio.lowlevel.enable_ki_protection
    async def _run(self, scope: trio.CancelScope) -> None:
        try:
            with scope, suppress(Returned, LeaseLost, trio.ClosedResourceError):
                while scope in self._waiting:
                    try:
                        await self._take(scope)
                    except (RaftError, ValueError, TypeError) as error:
                        if scope in self._waiting:
                            await self._recover(error)
        finally:
            self.tasks -= 1
            self._receiver.note_exchange()

    async def _take(self, scope: trio.CancelScope) -> None:
        async with self._holding.hold_job(lambda lease: attrs.evolve(self._request, lease=lease)) as job:
            if scope not in self._waiting:
                raise Returned(JobOutcome.UNUSED, b"")
            self._waiting.remove(scope)
            self._receiver.note_answer()
            to_taker, reports = trio.open_memory_channel[Report](1)
            delivery = Delivery(job, to_taker=to_taker)
            self._receiver.receive(delivery)
            report = await _wait_for_report(delivery, reports)
            if report.outcome == JobOutcome.LOST:  # Formats 1 and 2 lack the outcome LOST.
                raise Returned(JobOutcome.FAILED, report.error)
            if report.outcome != JobOutcome.DONE:
                raise Returned(report.outcome, report.error)

    async def _recover(self, error: Exception) -> None:
        """Report a failed ``take`` to the worker, and back off.  In an outage, poll until the store answers again.

        The next ``take`` may wait for ever, so it could not show that the store is back.
        """
        self._receiver.note_trouble(error)
        if isinstance(error, Rejected) or not isinstance(error, RaftError):
            await trio.sleep(REFUSAL_PAUSE)
            return
        while True:
            await trio.sleep(OUTAGE_PAUSE)
            with suppress(RaftError):
                await self._holding.calls.query(v1.StoreLengthV1(self._request.queue))
                self._receiver.note_answer()
                return


async def _wait_for_report(delivery: Delivery, reports: trio.MemoryReceiveChannel[Report]) -> Report:
    """Wait for the worker to report the job's outcome.

    A cancellation means that the lease is lost.  The worker is told so, and still decides the outcome.
    """
    try:
        report = await reports.receive()
    except trio.Cancelled:
        delivery.lose()
        with trio.CancelScope(shield=True):
            report = await reports.receive()
    return report  # pyright: ignore[reportPossiblyUnboundVariable]  # Nothing cancels the shielded scope.
