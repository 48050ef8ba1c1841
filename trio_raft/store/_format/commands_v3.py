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
"""The latest Unix time that a schedule may name: before the year 9999, so that it converts to a date."""
STARTED = "trio_raft/started/"
"""The prefix of the key that marks a schedule's current period.  The schedule's name follows it.

Release 0.4.0 knows a schedule only by this key, which has the period as its value and as its ttl.
"""
STATES = "waiting", "delayed", "running", "failed"
SEPARATORS = "/:"
"""The characters that end a key prefix when ``StoreSharesV3`` groups keys for its usage report."""

# ---------------------------------------------------------------------------------------------- commands


@attrs.frozen
class StoreRestoredV3:
    """The first command after a restore from a backup, so that the first new revision has format 3 (``records.py``)."""

    def validate(self) -> None:
        pass


@attrs.define
class StoreWorkV3:
    """A worker's idempotent command to report outcomes, renew leases and ask for jobs: see ``_machine/workers.py``.

    A *delivery* is a job with a lease of its own, and is known by a serial number.

    The result has whether the store was at its limit of leases; the count and the numbers of the ``renewed`` deliveries
    that have ended; the count and the numbers of the ``returned`` ones that have moved to the failed queue; and then
    number, job id, value, attempt, isolation and last error of each delivery after ``seen``.
    """

    worker: str
    """The id of the worker and of its lease: the id of its process, a dash, and a part unique to the worker."""
    queue: str
    ttl: float
    attempts: int
    backoff: float
    holder: bytes
    """A packed value that says where the worker runs."""
    seen: int
    """The number of the last job delivery that the worker has received.  It has started no later one."""
    room: int
    """How many more jobs the worker wants; -1 if it is stopping."""
    takes_isolated: bool
    renewed: list[int]
    done: list[int]
    returned: list[tuple[int, int, bytes]]
    """``(delivery number, outcome, error)`` of each job that the worker gives back unfinished."""

    def validate(self) -> None:
        v2.StoreTakeV2(self.worker, self.ttl, self.queue, True, self.attempts, self.backoff).validate()
        v1.check_size("id of a worker", len(self.worker), 100)
        v1.check_size("holder", len(self.holder), HOLDER_BYTES)
        if self.room < -1 or max(self.room, len(self.done), len(self.returned), len(self.renewed) // 2) > v1.MAX_ITEMS:
            raise InvalidArgument(f"a worker has at most {v1.MAX_ITEMS} jobs")
        for _, outcome, error in self.returned:
            v1.check_size("error", len(error), v2.ERROR_BYTES)
            if outcome not in (JobOutcome.UNUSED, JobOutcome.CANCELLED, JobOutcome.FAILED, JobOutcome.LOST):
                raise InvalidArgument(f"the outcome {outcome} is unknown")


def lease_of(worker: str, delivery: int) -> str:
    """Return the id of the lease under which the worker holds the job with this delivery number."""
    return f"{worker}.{delivery}"


def process_of(worker: str) -> str:
    """Return the process id within a worker's id: all before the last dash, since a namespace may have dashes too."""
    return worker.rpartition("-")[0] or worker


@attrs.frozen
class StoreRepairJobV3:
    """Delete or retry a job, like ``StoreRepairJobV2``.  A job outside the namespace ``prefix`` counts as absent."""

    job: bytes
    delete: bool
    prefix: str

    def validate(self) -> None:
        v2.StoreRepairJobV2(self.job, self.delete).validate()
        v1.check_name("prefix", self.prefix)


@attrs.frozen
class StoreClaimV3:
    """A command that defines a schedule and asks for its due run (``_machine/schedules.py``).

    The result is a packed ``Claim``.
    """

    name: str
    lease: str
    """The lease that must hold the schedule's lock.  Empty from the command line, which claims before it locks."""
    run: str
    """An id for the run, by which ``StoreEndRunV3`` later reports its outcome."""
    holder: bytes
    period: float = 0.0
    lead: float = 0.0
    """How many seconds before its due time the run may start."""
    cron: str = ""
    """The cron expression, for a schedule without a period.  The store shows it, but never evaluates it."""
    instant: float = 0.0
    following: float = 0.0
    """The next time that ``cron`` matches, counted from the store's time as the caller last saw it.

    ``instant`` is the match before that one.
    """
    last: float = 0.0
    """The scheduled time of the caller's last run, which a store restored from a backup may not know of."""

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
    """A command that reports how a schedule's run ended; UNUSED gives the run back.  Ignored after a later claim."""

    name: str
    run: str
    outcome: int
    error: bytes
    delay: float
    """Seconds from sending ``StoreClaimV3`` to the start of the scheduled function."""
    seconds: float
    """Seconds from the start of the scheduled function to sending this command."""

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
    """An operator's command to run a schedule now, or to remove it."""

    name: str
    remove: bool

    def validate(self) -> None:
        v1.check_name("name", self.name)


NewCommand = StoreWorkV3 | StoreRepairJobV3 | StoreClaimV3 | StoreEndRunV3 | StoreRepairScheduleV3 | StoreRestoredV3
Command = v2.Command | NewCommand

# ---------------------------------------------------------------------------------------------- queries


@attrs.frozen
class StoreJobV3:
    """A query for the status of one job.  The answer is a packed ``JobAnswer``, or empty if there is no such job.

    A query does not know the time, so a job counts as delayed if it was not due at the last command.
    """

    job: bytes
    prefix: str = ""
    """The prefix of the caller's namespace.  A job outside that namespace counts as absent."""

    def validate(self) -> None:
        v2.StoreRepairJobV2(self.job, delete=False).validate()


@attrs.frozen
class StoreDueV3:
    """A query that waits until a schedule is due, or absent.

    The answer has the packed time of the last command or expiry: calendar time for cron, otherwise log time.
    """

    name: str

    def validate(self) -> None:
        v1.check_name("name", self.name)


@attrs.frozen
class StoreSchedulesV3(v1.StoreListV1):
    """A query for a page of schedules.

    Each row packs a ``Schedule``, whether its lock is held, the holder's value, and the time on the schedule's clock.
    """


@attrs.frozen
class StoreSizesV3(v1.StoreListV1):
    """A query for a page of keys without values.  Each row has the key, its revision and its packed value's size."""


@attrs.frozen
class StoreSharesV3:
    """A query for a page of the store's usage, by key prefix or by queue.

    The answer has the next ``start`` and ``job``, and then the name, number of items and bytes of each row.  A row is a
    queue, or the keys that agree up to the first of ``SEPARATORS`` after the prefix.  The last row may continue in the
    next answer.  After the last answer, ``start`` is empty.
    """

    of_jobs: bool
    prefix: str
    start: str
    job: str
    """The cursor of the job at which to continue, within the queue named by ``start``."""

    def validate(self) -> None:
        v1.check_queue(self.prefix or "any")
        v1.check_queue(self.start or "any")
        v1.check_name("job", self.job or "any")


NewQuery = StoreJobV3 | StoreDueV3 | StoreSchedulesV3 | StoreSizesV3 | StoreSharesV3
Query = v2.Query | NewQuery
