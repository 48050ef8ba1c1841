"""Paginated listings of keys, queues, jobs, locks and schedules, and the status of a single job.

House rule: a page ends at its limit of items or of bytes, so its work does not grow with the store.
"""

import math
from collections.abc import Iterable, Iterator
from contextlib import suppress
from itertools import takewhile
from typing import NamedTuple

import msgpack

from trio_raft.store._errors import InvalidArgument
from trio_raft.store._format import commands_v1 as v1
from trio_raft.store._format import commands_v2 as v2
from trio_raft.store._format import commands_v3 as v3
from trio_raft.store._format import results
from trio_raft.store._format.commands_v1 import ANSWER_BYTES, FAILED, MAX_ITEMS, STAMP, Answer
from trio_raft.store._format.namespaces import is_queue
from trio_raft.store._machine.jobs import JobState
from trio_raft.store._machine.keys import size_of
from trio_raft.store._machine.leases import LOCK
from trio_raft.store._machine.state import StoreState

MAX_SCANNED_KEYS = 10 * MAX_ITEMS
"""The most keys that one command or query scans.  Expired keys that are not removed yet take time, so they count."""

_Rows = Iterator[tuple[str, Answer]]
"""A listing's rows, each as ``(cursor of a page that starts here, fields)``.  An expired key has no fields."""


def page(state: StoreState, question: v1.StoreListV1 | v2.StoreJobsV2) -> Answer:
    all_parts: Answer = []
    following = ""
    count = 0
    size = 0
    for scanned, (start, parts) in enumerate(_rows(state, question)):
        if count == question.limit or size >= ANSWER_BYTES or scanned == MAX_SCANNED_KEYS:
            following = start
            break
        if parts:
            all_parts += parts
            count += 1
            size += sum([len(part) for part in parts if not isinstance(part, int)])
    return results.pack_page(results.PageAnswer(state.history.revision, following, all_parts))


def under(prefix: str, names: Iterable[str]) -> Iterator[str]:
    """Yield from the sorted ``names`` until one does not begin with ``prefix``."""
    return takewhile(lambda name: name.startswith(prefix), names)


def _rows(state: StoreState, question: v1.StoreListV1 | v2.StoreJobsV2) -> _Rows:
    if isinstance(question, v2.StoreJobsV2):
        return _jobs(state, question)
    prefix = question.prefix
    start = max(prefix, question.start)
    match question:
        case v2.StoreQueuesV2():
            return _queues(state, prefix, start)
        case v2.StoreLocksV2():
            return _locks(state, prefix, start)
        case v3.StoreSchedulesV3():
            return _schedules(state, prefix, start)
        case v3.StoreSizesV3():
            return _sizes(state, prefix, start)
        case _:
            return _keys(state, prefix, start)


def _keys(state: StoreState, prefix: str, start: str) -> _Rows:
    for key in under(prefix, state.keys.from_on(start)):
        if record := state.keys.get_plain(key):
            yield key, [key, record]
        else:
            yield key, []


def _sizes(state: StoreState, prefix: str, start: str) -> _Rows:
    keys = state.keys
    for key in under(prefix, keys.from_on(start)):
        record = keys.get(key)
        if record is None:
            yield key, []
        else:
            value_bytes = keys.size_of(key, record) - size_of(key, b"") - keys.frame_bytes  # This copies no value.
            yield key, [key, record[: STAMP.size], value_bytes]


def _queues(state: StoreState, prefix: str, start: str) -> _Rows:
    for name in under(prefix, state.jobs.queues(start)):
        row = results.QueueRow(name, waiting=state.jobs.count(name), taken=state.jobs.count(name, taken=True))
        yield name, results.pack_queue(row)


def _locks(state: StoreState, prefix: str, start: str) -> _Rows:
    lines = state.leases.lines  # At most ``MAX_LINES`` plus ``MAX_LEASES`` to sort.
    names = sorted([name for kind, name in lines if kind == LOCK and name >= start])
    for name in under(prefix, names):
        first_holder, *_ = state.leases.holders(name)
        waiting = len(lines[LOCK, name].waiting)
        yield name, results.pack_lock(results.LockRow(name, first_holder.limit, waiting, holder_rows(state, name)))


def holder_rows(state: StoreState, lock: str) -> list[results.HolderRow]:
    return [results.HolderRow(each.token, each.value) for each in state.leases.holders(lock)]


def _schedules(state: StoreState, prefix: str, start: str) -> _Rows:
    schedules = state.schedules  # At most ``MAX_SCHEDULES``.
    names = sorted([name for name in schedules.by_name if name >= start])
    for name in under(prefix, names):
        schedule = schedules.by_name[name]
        shown = schedule._replace(last=schedules.last_run(schedule), before=None)
        holders = state.leases.holders(name)
        holder = holders[0].value if holders else b""
        yield name, [msgpack.packb([shown, bool(holders), holder, schedules.time_of(schedule)])]


# ---------------------------------------------------------------------------------------------- jobs


class JobPlace(NamedTuple):
    """A job's position in its queue, which is sorted by due time and then by id."""

    due: float
    id: bytes


def start_at(job: JobState) -> str:
    """Return the pagination cursor (``start``) of a page that begins with this job."""
    return f"{job.due!r} {job.id.hex()}"


def place_of_job(start: str) -> JobPlace:
    """Parse the pagination cursor ``start`` into a position in a queue.  Raises InvalidArgument."""
    if not start:
        return JobPlace(0.0, b"")
    with suppress(ValueError):
        due, job_id = start.split()
        place = JobPlace(float(due), bytes.fromhex(job_id))
        if math.isfinite(place.due):
            return place
    raise InvalidArgument("start must be the attribute next of an earlier page of jobs")


def _jobs(state: StoreState, question: v2.StoreJobsV2) -> _Rows:
    first = place_of_job(question.start)
    for job in state.jobs.from_on(question.queue, first.due, first.id):
        is_taken = job.id in state.jobs.takers
        row = results.JobRow(job.id, job.value, job.attempts, job.due, is_taken, job.error)
        yield start_at(job), results.pack_job(row)


def job_status(state: StoreState, question: v3.StoreJobV3) -> Answer:
    job = state.jobs.get(question.job)
    if job is None or not is_queue(question.prefix, job.queue):
        return []
    answer = results.JobAnswer(job.queue, "waiting", job.value, job.attempts, job.due, job.holder, 0.0, job.error)
    taker = state.leases.taker_of(job)
    if taker is not None and taker.is_holding:
        answer = answer._replace(state="running", holder=taker.value, since=taker.since)
    elif job.queue.endswith(FAILED):
        answer = answer._replace(state="failed", attempts=job.used + job.attempts)
    elif taker is None and job.due > state.leases.time:
        answer = answer._replace(state="delayed")
    return results.pack_job_answer(answer)
