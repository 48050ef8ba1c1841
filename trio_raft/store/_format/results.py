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
    """What a lease has got: the result of its request, or the answer to ``StoreGrantV1``."""

    stamp: bytes
    """The token of a lock, or the id of a job.  Empty for a plain lease."""
    value: bytes
    """Of a job, packed."""
    attempt: int
    """At a job; otherwise 0."""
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
    """A delivery that the worker has not seen yet."""

    number: int
    job_id: bytes
    value: bytes
    attempt: int
    isolation: int
    """The number of an ``Isolation``."""
    error: bytes
    """Why the job's last attempt failed."""


class WorkResult(NamedTuple):
    """Of ``StoreWorkV3``."""

    is_full: bool
    """Did the store lack room for a lease?"""
    ended: list[int]
    """The ``renewed`` deliveries whose leases had ended."""
    failed: list[int]
    """The ``returned`` deliveries whose jobs have moved to the failed queue."""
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
    """Of each query for a page."""

    revision: bytes
    next: str
    """The ``start`` of the next page.  Empty after the last."""
    parts: list[Any]
    """Those of all rows, one row after the other."""


def pack_page(page: PageAnswer) -> Answer:
    return [page.revision, page.next, *page.parts]


def unpack_page(answer: Sequence[Any]) -> PageAnswer:
    revision, following, *parts = answer
    return PageAnswer(revision, following, parts)


class HolderRow(NamedTuple):
    """Of ``StoreHoldersV1``, and inside a ``LockRow``."""

    token: bytes
    value: bytes


def pack_holders(holders: Sequence[HolderRow]) -> Answer:
    return [part for holder in holders for part in holder]


def unpack_holders(parts: Sequence[Any]) -> list[HolderRow]:
    return [HolderRow(token, value) for token, value in _rows(iter(parts), 2)]


class LockRow(NamedTuple):
    """Of ``StoreLocksV2``."""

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
    """Of ``StoreQueuesV2``."""

    name: str
    waiting: int
    taken: int


def pack_queue(queue: QueueRow) -> Answer:
    return [queue.name, queue.waiting, queue.taken]


def unpack_queues(parts: Sequence[Any]) -> list[QueueRow]:
    return [QueueRow(name, waiting, taken) for name, waiting, taken in _rows(iter(parts), 3)]


class JobRow(NamedTuple):
    """Of ``StoreJobsV2``."""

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
    """Of ``StoreJobV3``, if there is such a job.  Otherwise the answer is empty."""

    queue: str
    state: str
    """One of ``STATES``."""
    value: bytes
    attempts: int
    due: float
    holder: bytes
    """Packed, or empty."""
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
    """The place has its lock, or has ended.  If the process knows of that lock already, a run is due."""

    name: str
    number: int
    """Of the lock's lease; 0 if the place has ended."""
    token: bytes


class GroupResult(NamedTuple):
    """Of ``StoreLockGroupV4``."""

    number: int
    """Of the group's lease."""
    seen: int
    """The number of the last item of ``news``."""
    latest: int
    """If this is higher, more news is left."""
    date: float
    """Calendar time."""
    refused: list[str]
    """The entered names that have got no place."""
    news: list[PlaceNews]


def pack_group_result(result: GroupResult) -> list[bytes | int]:
    return [msgpack.packb(result)]


def unpack_group_result(parts: Sequence[Any], prefix: str) -> GroupResult:
    """Without the prefix of the caller's namespace."""
    [packed] = parts
    fields: Any = msgpack.unpackb(packed)
    number, seen, latest, date, names, rows = fields
    refused = [name.removeprefix(prefix) for name in names]
    news = [PlaceNews(name.removeprefix(prefix), lock, token) for name, lock, token in rows]
    return GroupResult(number, seen, latest, date, refused, news)


# ---------------------------------------------------------------------------------------------- namespaces


class NamespaceRow(NamedTuple):
    """In the answer to ``StoreUsageV4``."""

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
    """Takes the parts of a row only when it is asked for that row."""
    return zip(*[parts] * width, strict=True)
