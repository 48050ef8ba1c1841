"""What each namespace uses, counted anew from a store's state, without the tallies' code."""

import re
from collections import Counter

from trio_raft.store._format import commands_v4 as v4
from trio_raft.store._format.namespaces import lease_id_in
from trio_raft.store._format.results import unpack_namespaces
from trio_raft.store._machine.jobs import size_of_job


def namespace_in(name):
    found = re.match(r"(?:trio_raft/started/)?/?([A-Za-z0-9][A-Za-z0-9._-]{0,62})/", name)
    return found[1] if found and found[1] != "trio_raft" else ""


def recounted(state):
    """A Counter for each limit."""
    size = Counter()
    for key in state.keys.records:
        value = state.keys.without_tail(state.keys.records[key])[16:]
        size[namespace_in(key)] += len(key) + len(value) + (360 if key in state.keys.owners else 200)
    for _, _, job_id, *_ in state.jobs.capture():
        job = state.jobs.get(job_id)
        size[namespace_in(job.queue.removesuffix("/failed"))] += size_of_job(job) + 110
    names = {lease_id_in(f"{name}/", 0) >> 32: name for name in state.namespaces.known}
    numbered = Counter()
    for hashed, count in Counter(int.from_bytes(each[:4]) for each in state.numbered.by_id).items():
        numbered[names.get(hashed, f"#{hashed:08x}" if hashed and count > 1 else "")] += count
    leases = Counter(map(namespace_in, state.leases.by_id))
    return size, leases, numbered, Counter(map(namespace_in, state.schedules.by_name))


def check_usage(machine):
    """The query and the figures agree with a recount."""
    state = machine._state
    counts = recounted(state)
    expected = [(name, *(each[name] for each in counts)) for name in sorted(set().union(*counts))]
    assert expected == unpack_namespaces(machine.query(v4.StoreUsageV4("", 1000)))
    assert state.format == 1 or state.size == counts[0].total()
    for tally, used in zip(state.tallies, counts, strict=True):
        known = Counter({name: used[name] for name in state.namespaces.known})
        shown = +Counter({**known, "": used.total() - known.total()}) if known.total() else {}
        assert shown == dict(tally.largest_known(1000))
