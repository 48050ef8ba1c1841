"""What fills the store: its size by prefix and by queue, and the part of each limit that each namespace uses.

House rules: a page reads a bounded number of keys or jobs, and copies no value.  The pages of an unchanged store add up
to ``StoreState.size``, so hidden keys count, too.
"""

import re
from collections import Counter
from collections.abc import Iterator
from typing import NamedTuple

from trio_raft.store._format import commands_v3 as v3
from trio_raft.store._format import commands_v4 as v4
from trio_raft.store._format.commands_v1 import MAX_ITEMS, Answer
from trio_raft.store._format.namespaces import namespace_of
from trio_raft.store._format.results import NamespaceRow, pack_namespaces
from trio_raft.store._machine.jobs import JobState, size_of_job
from trio_raft.store._machine.listing import MAX_SCANNED_KEYS, place_of_job, start_at, under
from trio_raft.store._machine.state import StoreState

_SEPARATOR = re.compile(f"[{v3.SEPARATORS}]")


class _Item(NamedTuple):
    """A key or a job, as counted in the report of what fills the store."""

    row: str
    """The row of the usage report in which the item is counted: a key prefix, or a queue's name."""
    size: int
    start: str
    """The cursor of a page that begins with this item: the key, or the name of the job's queue."""
    job: JobState | None


def usage_by_namespace(state: StoreState, question: v4.StoreUsageV4) -> Answer:
    if question.prefix:
        namespace = namespace_of(question.prefix)
        row = _row_of(state, namespace)
        # Count numbered leases by their hash, which works even while the namespace is not known.
        return pack_namespaces([row._replace(numbered_leases=len(state.numbered.of_namespace(namespace)))])
    largest = {share.namespace for tally in state.tallies for share in tally.largest(question.limit)}
    return pack_namespaces([_row_of(state, namespace) for namespace in sorted(largest)])


def _row_of(state: StoreState, namespace: str) -> NamespaceRow:
    return NamespaceRow(namespace, *(tally.used(namespace) for tally in state.tallies))


def shares(state: StoreState, question: v3.StoreSharesV3) -> Answer:
    items = _jobs(state, question) if question.of_jobs else _keys(state, question)
    counts = Counter[str]()
    sizes = Counter[str]()
    next_start = ""
    next_job = ""
    for scanned, item in enumerate(items):
        if scanned == MAX_SCANNED_KEYS // 2 or len(counts) == MAX_ITEMS:
            next_start = item.start
            next_job = "" if item.job is None else start_at(item.job)
            break
        counts[item.row] += 1
        sizes[item.row] += item.size
    answer: Answer = [next_start, next_job]
    for row, count in counts.items():
        answer += row, count, sizes[row]
    return answer


def _keys(state: StoreState, question: v3.StoreSharesV3) -> Iterator[_Item]:
    keys = state.keys
    prefix = question.prefix
    overhead = state.overhead(owned_keys=1, jobs=0)
    for key in under(prefix, keys.from_on(max(prefix, question.start))):
        separator = _SEPARATOR.search(key, len(prefix))
        row = key if separator is None else key[: separator.end()]
        size = keys.size_of(key, keys.records[key])
        if key in keys.owners:
            size += overhead
        yield _Item(row, size, key, None)


def _jobs(state: StoreState, question: v3.StoreSharesV3) -> Iterator[_Item]:
    in_first_queue = place_of_job(question.job)
    overhead = state.overhead(owned_keys=0, jobs=1)
    for queue in under(question.prefix, state.jobs.queues(max(question.prefix, question.start))):
        first = in_first_queue if queue == question.start else place_of_job("")
        for job in state.jobs.from_on(queue, first.due, first.id):
            yield _Item(queue, size_of_job(job) + overhead, queue, job)
