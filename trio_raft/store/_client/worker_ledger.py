"""The deliveries of one worker, as far as the store may know them.  Nothing here waits or sends.

    a delivery is  after                    in ``held``  a command names it as
    offered        the store has chosen it  no           nothing, so the store offers it again
    running        ``accept``               yes          ``renewed``
    reported       ``report``               yes          ``done`` or ``returned``; ``renewed`` until it fits into one
    gone           ``confirm``              no           nothing

House rule: a report stays until the store has confirmed it.
"""

import secrets
from collections import deque
from itertools import islice

from trio_raft.store._client.deliveries import Delivery, Demand, Report
from trio_raft.store._client.leases import Job
from trio_raft.store._client.values import unpack
from trio_raft.store._format import commands_v1 as v1
from trio_raft.store._format import commands_v2 as v2
from trio_raft.store._format import commands_v3 as v3
from trio_raft.store._format.outcomes import JobOutcome
from trio_raft.store._format.results import Offer

REPORT_BYTES = 10
"""Bytes that one job's outcome takes in a worker's command, not counting its error text."""


class WorkerLedger:
    """Tracks a worker's jobs and unconfirmed outcomes, and builds its commands.  Each ledger has a new worker id."""

    def __init__(self, request: v2.StoreTakeV2, process: str, holder: bytes) -> None:
        self._request = request
        self._holder = holder
        self.id = f"{process}-{secrets.token_hex(4)}"
        """The id of the worker, which is also that of its own lease."""
        self._seen = 0
        """The serial number of the last job delivery that the worker has accepted."""
        self.held: dict[int, Delivery] = {}
        """The worker's jobs by delivery number, each until the store has confirmed its outcome."""
        self.reports = deque[Report]()
        """The job outcomes that the store has not confirmed yet, oldest first."""

    @property
    def running(self) -> int:
        return len(self.held) - len(self.reports)

    def accept(self, offer: Offer) -> Delivery:
        job: Job = Job(self._request.ttl)
        job.lease_id = v3.lease_of(self.id, offer.number)
        job.id = v1.as_text(offer.job_id)
        job.value = unpack(offer.value)
        job.attempt = offer.attempt
        job.error = offer.error.decode(errors="replace")
        delivery = Delivery(job, offer.number, offer.isolation)
        self.held[offer.number] = delivery
        self._seen = offer.number
        return delivery

    def report(self, report: Report) -> None:
        """Queue a job's outcome for sending.  Ignores a job from before a restore, whose number may be reused."""
        if self.held.get(report.delivery.number) is report.delivery:
            self.reports.append(report)

    def next_reports(self) -> list[Report]:
        """Return the oldest unconfirmed job outcomes, as many as fit into one command."""
        reports: list[Report] = []
        size = 0
        for report in islice(self.reports, v1.MAX_ITEMS):
            size += REPORT_BYTES + len(report.error)
            if size > v2.BATCH_BYTES:
                break
            reports.append(report)
        return reports

    def command(self, reports: list[Report], demand: Demand, *, renews_all: bool) -> v3.StoreWorkV3:
        done: list[int] = []
        returned: list[tuple[int, int, bytes]] = []
        for delivery, outcome, error in reports:
            if outcome == JobOutcome.DONE:
                done.append(delivery.number)
            else:
                returned.append((delivery.number, int(outcome), error))
        renewed: list[int] = []
        if renews_all:
            reported = {report.delivery.number for report in reports}
            renewed = [number for number in self.held if number not in reported]
        return v3.StoreWorkV3(
            worker=self.id,
            queue=self._request.queue,
            ttl=self._request.ttl,
            attempts=self._request.attempts,
            backoff=self._request.backoff,
            holder=self._holder,
            seen=self._seen,
            room=demand.room,
            takes_isolated=demand.takes_isolated,
            renewed=renewed,
            done=done,
            returned=returned,
        )

    def confirm(self, reports: list[Report]) -> None:
        """Forget the jobs whose outcomes the store has confirmed.  ``reports`` must come from ``next_reports``."""
        for report in reports:
            self.reports.popleft()
            del self.held[report.delivery.number]
