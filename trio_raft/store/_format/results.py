"""The results and answers that have several parts, each with its packing and its unpacking.

They travel as flat lists of bytes, texts and integers.  So a truth value travels as 0 or 1, and a time as its ``repr``.

House rule: released versions read these lists, and sessions store results.  The order of the parts never changes.
"""

from collections.abc import Iterator, Sequence
from itertools import islice
from typing import Any, NamedTuple

import msgpack

from trio_raft.store._format.commands_v1 import Answer
from trio_raft.store._format.commands_v3 import STATES

# ---------------------------------------------------------------------------------------------- grants


class GrantResult(NamedTuple):
    """The lock or job granted to a lease: the result of its request, or the answer to ``StoreGrantV1``."""

    stamp: bytes
    """The token of a lock, or the id of a job.  Empty for a plain lease."""
    value: bytes
    """The packed value of the granted job; empty for a lock or a plain lease."""
    attempt: int
    """Which attempt at the job this is, counting from 1; 0 for a lock or a plain lease."""
    error: bytes | None = None
    """Why the job's last attempt failed.  Only ``StoreTakeV2`` gets this part."""


def pack_grant(grant: GrantResult) -> list[bytes | int]:
    parts: list[bytes | int] = [grant.stamp, grant.value, grant.attempt]
    if grant.error is not None:
        parts.append(grant.error)
    return parts


def unpack_grant(parts: Sequence[Any]) -> GrantResult:
    return GrantResult(*parts)


# ---------------------------------------------------------------------------------------------- workers


class Offer(NamedTuple):
    """A job that is newly delivered to a worker, in the result of the worker's command."""

    number: int
    job_id: bytes
    value: bytes
    attempt: int
    isolation: int
    """How strictly the job must run apart from other jobs, as the value of an ``Isolation``."""
    error: bytes
    """Why the job's last attempt failed."""


class WorkResult(NamedTuple):
    """The result of a worker's command (``StoreWorkV3``): what became of its jobs, and which new ones it gets."""

    is_full: bool
    """Whether the store was at its limit of leases, and so could not grant one that the worker needs."""
    ended: list[int]
    """The delivery numbers of the jobs that the worker tried to renew, but whose leases had ended."""
    failed: list[int]
    """The delivery numbers of the jobs that the worker gave back, and that moved to the failed queue."""
    offers: list[Offer]


def pack_work_result(result: WorkResult) -> list[bytes | int]:
    parts: list[bytes | int] = [int(result.is_full)]
    parts += [len(result.ended), *result.ended]
    parts += [len(result.failed), *result.failed]
    for offer in result.offers:
        parts += offer
    return parts


def unpack_work_result(flat: Sequence[Any]) -> WorkResult:
    parts = iter(flat)
    is_full = bool(next(parts))
    ended = list(islice(parts, next(parts)))
    failed = list(islice(parts, next(parts)))
    offers = [Offer(*fields) for fields in _rows(parts, len(Offer._fields))]
    return WorkResult(is_full, ended, failed, offers)


# ---------------------------------------------------------------------------------------------- pages


class PageAnswer(NamedTuple):
    """The answer to any paginated query: one page of rows, and where the next page starts."""

    revision: bytes
    next: str
    """The ``start`` of the next page.  Empty after the last."""
    parts: list[Any]
    """The fields of all rows in one flat list, row after row."""


def pack_page(page: PageAnswer) -> Answer:
    return [page.revision, page.next, *page.parts]


def unpack_page(answer: Sequence[Any]) -> PageAnswer:
    revision, following, *parts = answer
    return PageAnswer(revision, following, parts)


class HolderRow(NamedTuple):
    """One holder of a lock, in the answer to ``StoreHoldersV1`` or inside a ``LockRow``."""

    token: bytes
    value: bytes


def pack_holders(holders: Sequence[HolderRow]) -> Answer:
    return [part for holder in holders for part in holder]


def unpack_holders(parts: Sequence[Any]) -> list[HolderRow]:
    return [HolderRow(token, value) for token, value in _rows(iter(parts), 2)]


class LockRow(NamedTuple):
    """One lock in the answer to ``StoreLocksV2``, with its holders and its number of waiters."""

    name: str
    limit: int
    waiting: int
    holders: list[HolderRow]


def pack_lock(lock: LockRow) -> Answer:
    return [lock.name, lock.limit, lock.waiting, len(lock.holders), *pack_holders(lock.holders)]


def unpack_locks(flat: Sequence[Any]) -> list[LockRow]:
    parts = iter(flat)
    locks: list[LockRow] = []
    for name, limit, waiting, holder_count in _rows(parts, 4):
        holders = unpack_holders(list(islice(parts, 2 * holder_count)))
        locks.append(LockRow(name, limit, waiting, holders))
    return locks


class QueueRow(NamedTuple):
    """One queue in the answer to ``StoreQueuesV2``, with its numbers of waiting and taken jobs."""

    name: str
    waiting: int
    taken: int


def pack_queue(queue: QueueRow) -> Answer:
    return [queue.name, queue.waiting, queue.taken]


def unpack_queues(parts: Sequence[Any]) -> list[QueueRow]:
    return [QueueRow(name, waiting, taken) for name, waiting, taken in _rows(iter(parts), 3)]


class JobRow(NamedTuple):
    """One job in a listing of a queue, the answer to ``StoreJobsV2``."""

    id: bytes
    value: bytes
    attempts: int
    due: float
    is_taken: bool
    error: bytes


def pack_job(job: JobRow) -> Answer:
    return [job.id, job.value, job.attempts, repr(job.due), int(job.is_taken), job.error]


def unpack_jobs(parts: Sequence[Any]) -> list[JobRow]:
    return [
        JobRow(job_id, value, attempts, float(due), bool(is_taken), error)
        for job_id, value, attempts, due, is_taken, error in _rows(iter(parts), 6)
    ]


# ---------------------------------------------------------------------------------------------- one job


class JobAnswer(NamedTuple):
    """The status of one job, as the answer to ``StoreJobV3``.  If there is no such job, the answer is empty instead."""

    queue: str
    state: str
    """The job's state, one of ``STATES``: waiting, delayed, running or failed."""
    value: bytes
    attempts: int
    due: float
    holder: bytes
    """The packed description of the worker that runs the job, or that last tried it; or empty."""
    since: float
    """When a running job was delivered; or 0."""
    error: bytes


def pack_job_answer(job: JobAnswer) -> Answer:
    state = STATES.index(job.state)
    return [job.queue, state, job.value, job.attempts, repr(job.due), job.holder, repr(job.since), job.error]


def unpack_job_answer(answer: Sequence[Any]) -> JobAnswer:
    queue, state, value, attempts, due, holder, since, error = answer
    return JobAnswer(queue, STATES[state], value, attempts, float(due), holder, float(since), error)


# ---------------------------------------------------------------------------------------------- lock groups


class PlaceNews(NamedTuple):
    """A notification that a lock group has got a lock, or no longer holds or waits for it.

    If the process already knows that it has the lock, this means that a run of the lock's schedule is due.
    """

    name: str
    number: int
    """The serial number of the lock's lease; 0 if the group no longer holds or waits for the lock."""
    token: bytes


class GroupResult(NamedTuple):
    """The result of a lock group's command (``StoreLockGroupV4``), with notifications about the group's locks."""

    number: int
    """The serial number of the lock group's lease."""
    seen: int
    """The serial number of the last notification in ``news``, which the next command acknowledges."""
    latest: int
    """The serial number of the group's newest notification.  If it is above ``seen``, more remain to be fetched."""
    date: float
    """The store's calendar time, which cron follows, when the command was applied."""
    refused: list[str]
    """The names of the requested locks for which the store refused to queue the group."""
    news: list[PlaceNews]


def pack_group_result(result: GroupResult) -> list[bytes | int]:
    return [msgpack.packb(result)]


def unpack_group_result(parts: Sequence[Any], prefix: str) -> GroupResult:
    """Decode a ``GroupResult``, and strip the caller's namespace ``prefix`` from its lock names."""
    [packed] = parts
    fields: Any = msgpack.unpackb(packed)
    number, seen, latest, date, names, rows = fields
    refused = [name.removeprefix(prefix) for name in names]
    news = [PlaceNews(name.removeprefix(prefix), lock, token) for name, lock, token in rows]
    return GroupResult(number, seen, latest, date, refused, news)


# ---------------------------------------------------------------------------------------------- namespaces


class NamespaceRow(NamedTuple):
    """One namespace's use of each of the store's limits, in the answer to ``StoreUsageV4``."""

    namespace: str
    size: int
    leases: int
    numbered_leases: int
    schedules: int


def pack_namespaces(rows: Sequence[NamespaceRow]) -> Answer:
    return [part for row in rows for part in row]


def unpack_namespaces(answer: Sequence[Any]) -> list[NamespaceRow]:
    return [NamespaceRow(*row) for row in _rows(iter(answer), len(NamespaceRow._fields))]


def _rows(parts: Iterator[Any], width: int) -> Iterator[tuple[Any, ...]]:
    """Group ``parts`` into tuples of ``width`` items, lazily: a row's items are consumed only when it is requested."""
    return zip(*[parts] * width, strict=True)
