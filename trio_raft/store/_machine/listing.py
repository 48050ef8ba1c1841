"""The pages of keys, queues, jobs, locks and schedules.

House rule: a page ends at its limit of items or of bytes, so its work does not grow with the store.
"""

import math
from collections.abc import Iterable, Iterator
from itertools import takewhile

import msgpack

from trio_raft.store._errors import InvalidArgument
from trio_raft.store._format import commands_v1 as v1
from trio_raft.store._format import commands_v2 as v2
from trio_raft.store._format import commands_v3 as v3
from trio_raft.store._format.commands_v1 import ANSWER_BYTES, MOST_ITEMS, STAMP, Answer
from trio_raft.store._machine.keys import size_of
from trio_raft.store._machine.leases import LOCK, LeaseState
from trio_raft.store._machine.state import State

MOST_SCANNED = 10 * MOST_ITEMS
"""Keys for one step.  Hidden ones take time, too."""

_Rows = Iterator[tuple[str, Answer]]
"""For each item, the ``start`` of a page that begins with it, and its parts.  A hidden key has none."""


def page(state: State, question: v1.StoreListV1 | v2.StoreJobsV2) -> Answer:
    """The store's revision, the ``start`` of the next page or an empty text, and the parts of the items."""
    answer: Answer = [state.history.revision, ""]
    count = size = 0
    for scanned, (start, parts) in enumerate(_rows(state, question)):
        if count == question.limit or size >= ANSWER_BYTES or scanned == MOST_SCANNED:
            answer[1] = start
            break
        answer += parts
        count += bool(parts)
        size += sum([len(part) for part in parts if not isinstance(part, int)])
    return answer


def under(prefix: str, names: Iterable[str]) -> Iterator[str]:
    """The first of these sorted names, as long as they begin with the prefix."""
    return takewhile(lambda name: name.startswith(prefix), names)


def tokens_and_values(holders: Iterable[LeaseState]) -> Answer:
    return [part for each in holders if each.grant for part in (each.grant[0], each.value)]


def _rows(state: State, question: v1.StoreListV1 | v2.StoreJobsV2) -> _Rows:
    if isinstance(question, v2.StoreJobsV2):
        return _jobs(state, question)
    rows = {
        v1.StoreListV1: _keys,
        v2.StoreQueuesV2: _queues,
        v2.StoreLocksV2: _locks,
        v3.StoreSchedulesV3: _schedules,
        v3.StoreSizesV3: _sizes,
    }
    return rows[type(question)](state, question.prefix, max(question.prefix, question.start))


def _keys(state: State, prefix: str, start: str) -> _Rows:
    for key in under(prefix, state.keys.from_on(start)):
        record = state.keys.get_plain(key)
        yield key, [key, record] if record else []


def _sizes(state: State, prefix: str, start: str) -> _Rows:
    keys = state.keys
    for key in under(prefix, keys.from_on(start)):
        if (record := keys.get(key)) is None:
            yield key, []
        else:  # By subtraction, which copies no value.
            yield key, [key, record[: STAMP.size], keys.size_of(key, record) - size_of(key, b"") - keys.frame_bytes]


def _queues(state: State, prefix: str, start: str) -> _Rows:
    for name in under(prefix, state.jobs.queues(start)):
        yield name, [name, state.jobs.count(name), state.jobs.count(name, taken=True)]


def _locks(state: State, prefix: str, start: str) -> _Rows:
    lines = state.leases.lines  # At most ``MOST_LEASES``.
    for name in under(prefix, sorted([name for kind, name in lines if kind == LOCK and name >= start])):
        line, holders = lines[LOCK, name], state.leases.holders(name)
        yield name, [name, holders[0].limit, len(line.waiting), len(holders), *tokens_and_values(holders)]


def _schedules(state: State, prefix: str, start: str) -> _Rows:
    schedules = state.schedules  # At most ``MOST_SCHEDULES``.
    for name in under(prefix, sorted([name for name in schedules.by_name if name >= start])):
        shown = schedules.by_name[name]._replace(last=schedules.last_run(schedules.by_name[name]), before=None)
        holders = state.leases.holders(name)
        yield name, [msgpack.packb([shown, bool(holders), holders[0].value if holders else b"", state.leases.time])]


def place_of_job(start: str) -> tuple[float, bytes]:
    """The due time and the id at which a page of jobs begins.  Raises InvalidArgument."""
    try:
        due, job_id = start.split() if start else ("0", "")
        first = float(due), bytes.fromhex(job_id)
    except ValueError:
        first = math.nan, b""
    if not math.isfinite(first[0]):
        raise InvalidArgument("start must be the attribute next of an earlier page of jobs")
    return first


def _jobs(state: State, question: v2.StoreJobsV2) -> _Rows:
    for job in state.jobs.from_on(question.queue, *place_of_job(question.start)):
        parts: Answer = [job.id, job.value, job.attempts, repr(job.due), int(job.id in state.jobs.takers), job.error]
        yield f"{job.due!r} {job.id.hex()}", parts
