"""What format 3 adds to the commands and queries of ``commands_v2.py``.

The first of these commands changes a store to format 3.  The leader refuses them while a member knows only format 2.

House rule: once released, the names of these classes and fields never change.
"""

import attrs

from trio_raft.store._errors import InvalidArgument
from trio_raft.store._format import commands_v1 as v1
from trio_raft.store._format import commands_v2 as v2
from trio_raft.store._format.outcomes import JobOutcome

HOLDER_BYTES, CRON_BYTES, RUN_ERROR_BYTES = 400, 400, 300
LATEST_TIME = 2e11
"""Of an instant: before the year 9999, so that it has a date."""
STARTED = "trio_raft/started/"
"""Followed by the name of a schedule.  0.4.0 knows only this key, which has the period as its value and as its ttl."""
STATES = "waiting", "delayed", "running", "failed"
SEPARATORS = "/:"
"""Each ends a prefix in ``StoreSharesV3``."""

# ---------------------------------------------------------------------------------------------- commands


@attrs.frozen
class StoreRestoredV3:
    """Begins a restored cluster, so that its first revision already has format 3: see ``records.py``."""

    def validate(self) -> None:
        pass


@attrs.define
class StoreWorkV3:
    """All that a worker has to say at one moment: see ``_machine/workers.py``.  Repeating it does no harm.

    A *delivery* is a job with a lease of its own, and is known by a number that grows with each.

    The result has whether the store lacked room for a lease; the count and the numbers of the ``renewed`` deliveries
    that have ended; the count and the numbers of the ``returned`` ones that have moved to the failed queue; and then
    number, job id, value, attempt, isolation and last error of each delivery after ``seen``.
    """

    worker: str
    """The id of its lease: that of its process, a dash, and one of its own."""
    queue: str
    ttl: float
    attempts: int
    backoff: float
    holder: bytes
    """A packed value that says where it runs."""
    seen: int
    """The last delivery that it has received.  No later one has reached its function."""
    room: int
    """How many more it wants; -1 if it leaves."""
    takes_isolated: bool
    renewed: list[int]
    done: list[int]
    returned: list[tuple[int, int, bytes]]
    """Number, outcome and error."""

    def validate(self) -> None:
        v2.StoreTakeV2(self.worker, self.ttl, self.queue, True, self.attempts, self.backoff).validate()
        v1.check_size("id of a worker", len(self.worker), 100)
        v1.check_size("holder", len(self.holder), HOLDER_BYTES)
        if self.room < -1 or max(self.room, len(self.done), len(self.returned), len(self.renewed) // 2) > v1.MOST_ITEMS:
            raise InvalidArgument(f"a worker has at most {v1.MOST_ITEMS} jobs")
        for _, outcome, error in self.returned:
            v1.check_size("error", len(error), v2.ERROR_BYTES)
            if outcome not in (JobOutcome.UNUSED, JobOutcome.CANCELLED, JobOutcome.FAILED, JobOutcome.LOST):
                raise InvalidArgument(f"the outcome {outcome} is unknown")


def lease_of(worker: str, delivery: int) -> str:
    """The id of a delivery's lease."""
    return f"{worker}.{delivery}"


def process_of(worker: str) -> str:
    """The id of a worker's process.  Its namespace may have dashes, too."""
    return worker.rpartition("-")[0] or worker


@attrs.frozen
class StoreRepairJobV3:
    """As ``StoreRepairJobV2``, in the namespace with this prefix.  A job outside counts as absent."""

    job: bytes
    delete: bool
    prefix: str

    def validate(self) -> None:
        v2.StoreRepairJobV2(self.job, self.delete).validate()
        v1.check_name("prefix", self.prefix)


@attrs.frozen
class StoreClaimV3:
    """Say what a schedule is, and ask for its run: see ``_machine/schedules.py``.  The result is a packed ``Claim``."""

    name: str
    lease: str
    """It must hold the lock of that name.  Empty from the shell, which claims first."""
    run: str
    """An id for ``StoreEndRunV3``."""
    holder: bytes
    period: float = 0.0
    lead: float = 0.0
    """The run may start so many seconds early."""
    cron: str = ""
    """In place of a period.  The store only shows it."""
    instant: float = 0.0
    following: float = 0.0
    """The instants of ``cron`` before and after the log time that the caller has last seen."""
    last: float = 0.0
    """What the caller's last run was for.  A restored store may not know of it."""

    def validate(self) -> None:
        v1.check_size("name", v1.check_name("name", self.name), v1.KEY_BYTES - len(STARTED))
        v1.check_size("id of a run", v1.check_name("id of a run", self.run), 100)
        v1.check_size("id of a lease", v1.check_name("lease", self.lease or "any"), 100)
        v1.check_size("holder", len(self.holder), HOLDER_BYTES)
        v1.check_size("cron expression", v1.check_name("cron expression", self.cron or "any"), CRON_BYTES)
        v1.check_seconds("period", self.period, 0 if self.cron else 0.001)
        if (self.cron and self.period) or not 0 <= self.lead <= self.period:
            raise InvalidArgument("a schedule has either a cron expression, or a period that is longer than its lead")
        if not all(0 <= each <= LATEST_TIME for each in (self.instant, self.following, self.last)):
            raise InvalidArgument(f"an instant must be from 0 to {LATEST_TIME:g} seconds")


@attrs.frozen
class StoreEndRunV3:
    """The outcome of a claim.  UNUSED gives the run back.  After a later claim, this has no effect."""

    name: str
    run: str
    outcome: int
    error: bytes
    delay: float
    """Seconds from sending the claim to the start of the function."""
    seconds: float
    """From then to sending this."""

    def validate(self) -> None:
        v1.check_name("name", self.name)
        v1.check_name("id of a run", self.run)
        v1.check_size("error", len(self.error), RUN_ERROR_BYTES)
        v1.check_seconds("delay", self.delay, 0)
        v1.check_seconds("duration", self.seconds, 0)
        if self.outcome not in tuple(JobOutcome):
            raise InvalidArgument(f"the outcome {self.outcome} is unknown")


@attrs.frozen
class StoreRepairScheduleV3:
    """Ask for a run now, or remove the schedule."""

    name: str
    remove: bool

    def validate(self) -> None:
        v1.check_name("name", self.name)


NewCommand = StoreWorkV3 | StoreRepairJobV3 | StoreClaimV3 | StoreEndRunV3 | StoreRepairScheduleV3 | StoreRestoredV3
Command = v2.Command | NewCommand

# ---------------------------------------------------------------------------------------------- queries


@attrs.frozen
class StoreJobV3:
    """The answer has queue, place in ``STATES``, value, attempts, due time, holder, since and error; or nothing.

    A query has no time.  So a job counts as delayed if it was not due at the last command.
    """

    job: bytes
    prefix: str = ""
    """Of the caller's namespace.  A job outside counts as absent."""

    def validate(self) -> None:
        v2.StoreRepairJobV2(self.job, delete=False).validate()


@attrs.frozen
class StoreDueV3:
    """Waits until the schedule is due, or absent.  The answer has the packed log time of the last command or expiry."""

    name: str

    def validate(self) -> None:
        v1.check_name("name", self.name)


@attrs.frozen
class StoreSchedulesV3(v1.StoreListV1):
    """A page.  Each row packs a ``Schedule``, whether its lock is held, the holder's value, and the log time."""


@attrs.frozen
class StoreSizesV3(v1.StoreListV1):
    """A page, with the key, its revision and the size of its packed value for each item."""


@attrs.frozen
class StoreSharesV3:
    """The answer has the next ``start`` and ``job``, and then name, number of items and bytes of each row.

    A row is a queue, or the keys that agree up to the first of ``SEPARATORS`` after the prefix.  The last row may go on
    in the next answer.  After the last answer, ``start`` is empty.
    """

    of_jobs: bool
    prefix: str
    start: str
    job: str
    """Where to go on in the queue ``start``."""

    def validate(self) -> None:
        v1.check_queue(self.prefix or "any")
        v1.check_queue(self.start or "any")
        v1.check_name("job", self.job or "any")


NewQuery = StoreJobV3 | StoreDueV3 | StoreSchedulesV3 | StoreSizesV3 | StoreSharesV3
Query = v2.Query | NewQuery
