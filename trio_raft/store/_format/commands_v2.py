"""What format 2 adds to the commands and queries of ``commands_v1.py``.

The first of these commands changes a store to format 2.  The leader refuses them while a member knows only format 1;
then the caller sends what ``as_v1`` returns.

House rule: once released, the names of these classes and fields never change.
"""

import attrs

from trio_raft.store._errors import InvalidArgument
from trio_raft.store._format import commands_v1 as v1
from trio_raft.store._format.commands_v1 import check_limit, check_name, check_queue, check_seconds
from trio_raft.store._format.operations import check_lease_id
from trio_raft.store._format.outcomes import JobOutcome

PACKED_VALUE_BYTES = v1.VALUE_BYTES + 5
"""So that bytes or a text of ``VALUE_BYTES`` fit with their header."""
ERROR_BYTES = 1000

ATTEMPTS, BACKOFF = 5, 5.0
"""The defaults.  Their pauses add up to 75 s."""
MOST_ATTEMPTS = 1_000_000

MOST_BATCHED, BATCH_BYTES = 128, 12_000
"""Of the calls in one batch.  Its outcomes then fit into a frame of 64 KiB, even if all are refusals."""

SHORTEST_NUMBERED = 2
"""Seconds.  A numbered lease outlasts an election in any case."""

# ---------------------------------------------------------------------------------------------- changes


@attrs.define
class AddV2(v1.AddV1):
    ttl: float
    """For a key that this creates."""

    def validate(self, value_bytes: int, /) -> int:
        check_seconds("ttl", self.ttl, 0.001)
        return super().validate(value_bytes)


@attrs.define
class PushV2(v1.PushV1):
    delay: float

    def validate(self, value_bytes: int, /) -> int:
        check_seconds("delay", self.delay, 0)
        return super().validate(value_bytes)


ChangeV2 = v1.ChangeV1 | AddV2 | PushV2

# ---------------------------------------------------------------------------------------------- commands


@attrs.define
class StoreCommitV2:
    """As ``StoreCommitV1``."""

    changes: list[ChangeV2]
    expect: dict[str, bytes]
    holding: str
    finish: str

    def validate(self) -> None:
        v1.check_commit(self.changes, self.expect, PACKED_VALUE_BYTES)


@attrs.frozen
class StoreBatchV2:
    """Several commits, each with its own revision or refusal: see ``batches.py``."""

    commits: bytes

    def validate(self) -> None:
        v1.check_size("batch", len(self.commits), BATCH_BYTES + 3)


@attrs.frozen
class StoreDeletePrefixV2:
    """The result has the number of deleted keys, and the key at which to go on, in UTF-8, or nothing."""

    prefix: str
    start: str
    atomic: bool
    """Refuse if there are more keys than one step deletes."""
    holding: str

    def validate(self) -> None:
        check_name("prefix", self.prefix)
        check_name("start", self.start or "any")


@attrs.frozen
class StoreLockV2(v1.StoreLockV1):
    """If it has to wait, it must renew its lease when asked: see ``_machine/leases.py``."""


@attrs.frozen
class StoreTakeV2(v1.StoreTakeV1):
    """Likewise.  Its ``Grant`` is followed by the job's last error."""

    wait: bool
    attempts: int
    backoff: float

    def validate(self) -> None:
        super().validate()
        check_seconds("backoff", self.backoff, 0)
        if not 1 <= self.attempts <= MOST_ATTEMPTS:
            raise InvalidArgument(f"the number of attempts must be from 1 to {MOST_ATTEMPTS}")


@attrs.frozen
class StoreReleaseV2:
    """As ``StoreReleaseV1``.  The result is ``[1]`` if the lease's job has moved to the failed queue."""

    lease: str
    ttl: float
    outcome: int
    error: bytes
    """UTF-8."""

    def validate(self) -> None:
        v1.check_lease(self.lease, self.ttl)
        v1.check_size("error", len(self.error), ERROR_BYTES)
        if self.outcome not in (JobOutcome.UNUSED, JobOutcome.CANCELLED, JobOutcome.FAILED):
            raise InvalidArgument(f"the outcome {self.outcome} is unknown")


@attrs.frozen
class StoreRepairJobV2:
    """Delete a job, or make it due with all its attempts.  A worker that has it loses its lease."""

    job: bytes
    delete: bool

    def validate(self) -> None:
        _check_stamp("id of a job", self.job)


@attrs.frozen
class StoreEndLockV2:
    name: str
    token: bytes

    def validate(self) -> None:
        check_name("name", self.name)
        _check_stamp("token", self.token)


@attrs.frozen
class StoreQuotaV2(v1.StoreQuotaV1):
    """Changes the format first.  A later change would raise the quota that was just set."""


@attrs.frozen
class StoreTransactV2:
    """An operation of ``raw``.  The result has one item, its outcome: see ``operations.py``."""

    operation: bytes

    def validate(self) -> None:
        pass  # Unpacking does that.


@attrs.frozen
class _AboutNumberedLease:
    lease: int

    def validate(self) -> None:
        check_lease_id(self.lease)


@attrs.frozen
class StoreNumberedLeaseV2(_AboutNumberedLease):
    """Grant a lease: see ``_machine/numbered_leases.py``."""

    ttl: int

    def validate(self) -> None:
        super().validate()
        check_seconds("ttl", self.ttl, SHORTEST_NUMBERED)
        if not self.lease:
            raise InvalidArgument("the id of a lease must not be 0")


@attrs.frozen
class StoreKeepAliveV2(_AboutNumberedLease):
    """The result has the ttl."""


@attrs.frozen
class StoreRevokeV2(_AboutNumberedLease):
    pass


@attrs.frozen
class StoreAnnounceV2:
    member: str
    url: str
    """Where it serves its clients, or empty."""

    def validate(self) -> None:
        check_name("member", self.member)
        check_name("URL", self.url or "any")


RawCommand = StoreTransactV2 | StoreNumberedLeaseV2 | StoreKeepAliveV2 | StoreRevokeV2 | StoreAnnounceV2

NewCommand = (
    StoreCommitV2
    | StoreBatchV2
    | StoreDeletePrefixV2
    | StoreLockV2
    | StoreTakeV2
    | StoreReleaseV2
    | StoreRepairJobV2
    | StoreEndLockV2
    | StoreQuotaV2
    | RawCommand
)
Command = v1.Command | NewCommand

# ---------------------------------------------------------------------------------------------- queries


@attrs.frozen
class StoreGetV2(v1.StoreGetV1):
    """The key's record is followed by the store's revision."""


@attrs.frozen
class StoreGetsV2:
    """The answer has the store's revision, and then each key's record or ``ABSENT``.  A large answer ends early."""

    keys: list[str]

    def validate(self) -> None:
        check_batch(len(self.keys))


@attrs.frozen
class StoreEndV2(v1.StoreGrantV1):
    """Waits until the lease has ended, and raises LeaseLost."""


@attrs.frozen
class StoreQueuesV2(v1.StoreListV1):
    """As a list of keys, with the name and the numbers of waiting and of taken jobs for each queue."""

    def validate(self) -> None:
        check_queue(self.prefix or "any")
        check_queue(self.start or "any")
        check_limit(self.limit)


@attrs.frozen
class StoreLocksV2(v1.StoreListV1):
    """Likewise, with name, limit, the numbers of waiters and of holders, and then each holder's token and value."""


@attrs.frozen
class StoreJobsV2:
    """Likewise, with id, value, attempts, due time, whether it is taken, and error for each job."""

    queue: str
    start: str
    """A ``next`` of an earlier answer, or empty."""
    limit: int

    def validate(self) -> None:
        check_queue(self.queue)
        check_name("start", self.start or "any")
        check_limit(self.limit)


@attrs.frozen
class StoreReadV2:
    """Operations that do not write.  The answer has their outcomes, but ends before a refusal, and after much work."""

    operations: list[bytes]

    def validate(self) -> None:
        check_batch(len(self.operations))


@attrs.frozen
class StoreChangesV2:
    """Waits.  The answer has the store's revision, the next ``since``, and whether the history lacks those before that.

    Then it has key, record and previous record of each change.  These revisions are numbers: see ``records.py``.
    """

    start: str
    end: str
    since: int
    previous: bool
    wait: bool
    at_most: int | None = None

    def validate(self) -> None:
        v1.check_integer("revision", self.since)
        v1.check_size("start or end", max(len(self.start), len(self.end)), 2 * v1.KEY_BYTES)


@attrs.frozen
class StoreTimeToLiveV2(_AboutNumberedLease):
    """The answer has the ttl, the remaining seconds, and perhaps the keys."""

    keys: bool


@attrs.frozen
class StoreUrlsV2:
    """The answer has each member that has announced a URL, and that URL."""

    def validate(self) -> None:
        pass


RawQuery = StoreReadV2 | StoreChangesV2 | StoreTimeToLiveV2 | StoreUrlsV2

Query = v1.Query | StoreGetV2 | StoreGetsV2 | StoreEndV2 | StoreQueuesV2 | StoreLocksV2 | StoreJobsV2 | RawQuery

# ---------------------------------------------------------------------------------------------- format 1


def as_v1(call: Command | Query) -> Command | Query | None:
    """What a store of format 1 can do in place of a command or query; None if it can do nothing like it."""
    match call:
        case StoreCommitV2(changes, expect, holding, finish):
            for change in changes:
                if isinstance(change, (AddV2, PushV2)) or len(getattr(change, "value", b"")) > v1.VALUE_BYTES:
                    return None
            return v1.StoreCommitV1(changes, expect, holding, finish)
        case StoreLockV2():
            return v1.StoreLockV1(*attrs.astuple(call))
        case StoreTakeV2(lease, ttl, queue, _, attempts, backoff):
            return v1.StoreTakeV1(lease, ttl, queue) if (attempts, backoff) == (ATTEMPTS, BACKOFF) else None
        case StoreReleaseV2(lease, ttl, outcome):
            return v1.StoreReleaseV1(lease, ttl, was_used=outcome != JobOutcome.UNUSED)
        case StoreQuotaV2(quota):
            return v1.StoreQuotaV1(quota)
        case StoreGetV2(key):
            return v1.StoreGetV1(key)
        case _:
            return None


def check_batch(calls: int) -> None:
    if calls > MOST_BATCHED:
        raise InvalidArgument(f"a batch has at most {MOST_BATCHED} calls")


def _check_stamp(what: str, stamp: bytes) -> None:
    if len(stamp) != v1.STAMP.size:
        raise InvalidArgument(f"the {what} must have {v1.STAMP.size} bytes")
