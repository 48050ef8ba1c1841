"""What fills the store: its size by prefix and by queue.

House rules: a page reads a bounded number of keys or jobs, and copies no value.  The pages of an unchanged store add up
to ``State.size``, so hidden keys count, too.
"""

import re
from collections.abc import Iterator

from trio_raft.store._format import commands_v3 as v3
from trio_raft.store._format.commands_v1 import MOST_ITEMS, Answer
from trio_raft.store._machine.jobs import size_of_job
from trio_raft.store._machine.listing import MOST_SCANNED, place_of_job, under
from trio_raft.store._machine.state import State

_SEPARATOR = re.compile(f"[{v3.SEPARATORS}]")


def shares(state: State, question: v3.StoreSharesV3) -> Answer:
    rows: dict[str, list[int]] = {}
    following: Answer = ["", ""]
    for scanned, (name, size, place) in enumerate((_jobs if question.of_jobs else _keys)(state, question)):
        if scanned == MOST_SCANNED // 2 or len(rows) == MOST_ITEMS:
            following = [place, ""] if isinstance(place, str) else [name, f"{place[0]!r} {place[1].hex()}"]
            break
        row = rows.setdefault(name, [0, 0])
        row[0] += 1
        row[1] += size
    for name, (count, size) in rows.items():
        following += name, count, size
    return following


_Items = Iterator[tuple[str, int, str | tuple[float, bytes]]]
"""For each key or job: the name of its row, its size, and its place in the order."""


def _keys(state: State, question: v3.StoreSharesV3) -> _Items:
    keys, prefix, of_owner = state.keys, question.prefix, state.overhead(1, 0)
    for key in under(prefix, keys.from_on(max(prefix, question.start))):
        separator = _SEPARATOR.search(key, len(prefix))
        size = keys.size_of(key, keys.records[key]) + of_owner * (key in keys.owners)
        yield key[: separator.end()] if separator else key, size, key


def _jobs(state: State, question: v3.StoreSharesV3) -> _Items:
    first, of_job = place_of_job(question.job), state.overhead(0, 1)
    for queue in under(question.prefix, state.jobs.queues(max(question.prefix, question.start))):
        for job in state.jobs.from_on(queue, *(first if queue == question.start else place_of_job(""))):
            yield queue, size_of_job(job) + of_job, (job.due, job.id)
