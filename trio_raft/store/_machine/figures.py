"""What the store reports to the status and the metrics.

House rule: only totals, each of which the state keeps up to date.  No name of a key, lock, queue or schedule appears,
and so no prefix unless it is a known namespace.
"""

from collections.abc import Iterator

from trio_raft import Figure
from trio_raft._types.figure import MAX_SHARES
from trio_raft.store._machine.keys import size_of
from trio_raft.store._machine.leases import MAX_LEASES
from trio_raft.store._machine.numbered_leases import MAX_NUMBERED_LEASES
from trio_raft.store._machine.schedules import MAX_SCHEDULES
from trio_raft.store._machine.state import StoreState
from trio_raft.store._machine.tally import Tally

_MIN_KEY_BYTES = size_of("k", b"\0")

REFUSAL_SECONDS = 60.0
"""Seconds for which a store counts as full after refusing a write, if a tenth to a half of its quota is free."""

_MORE_BYTES = (
    "Raise the quota with trio-raft quota SIZE. Or see what fills the store with trio-raft usage, and remove it "
    "with trio-raft delete --prefix PREFIX or trio-raft queue delete --all QUEUE. To stop a namespace's writes: "
    "trio-raft namespace block NAME"
)
_END_LEASES = "To end those of a namespace now: trio-raft namespace block NAME --end-leases"
_FEWER_LEASES = (
    "This limit is fixed. Stop programs that hold or wait for many leases, locks or jobs; theirs then expire. "
    + _END_LEASES
)
_REVOKE = (
    "This limit is fixed. Find the program that takes leases and never revokes them, or give those a shorter ttl. "
    + _END_LEASES
)
_REMOVE = "This limit is fixed. See them with trio-raft schedule list, and remove some with trio-raft schedule remove"
_FIND_SCHEDULE = (
    "See which with trio-raft schedule list. Start its program, or end a run that hangs. If it is retired, remove it "
    "with trio-raft schedule remove"
)


def figures_of(state: StoreState, time: float) -> Iterator[Figure]:
    leases = state.leases
    jobs = state.jobs
    schedules = state.schedules
    meaning = "Bytes of keys and jobs, as the quota counts them"
    is_full = _is_full(state, time)
    yield Figure("store_size_bytes", state.size, meaning, state.quota, is_full, _MORE_BYTES, _shares(state.tally))
    yield Figure("store_keys", len(state.keys.records), "Keys")
    meaning = "Leases; each held lock, running job, worker and waiter has one. A process's singletons share one"
    shares = _shares(leases.tally)
    yield Figure("store_leases", leases.count, meaning, MAX_LEASES, leases.is_full, _FEWER_LEASES, shares)
    yield Figure("store_waiters", leases.waiters, "Requests that wait for a lock or a job")
    yield Figure("store_jobs", len(jobs), "Jobs in all queues, also delayed, running and failed ones")
    yield Figure("store_failed_jobs", jobs.failed, "Jobs that have used all their attempts")
    if numbered := len(state.numbered.by_id):
        meaning = "Leases by id, such as those of etcd's clients"
        is_full = numbered >= MAX_NUMBERED_LEASES
        shares = _shares(state.numbered.tally)
        yield Figure("store_numbered_leases", numbered, meaning, MAX_NUMBERED_LEASES, is_full, _REVOKE, shares)
    if state.rules.has_due_times or len(jobs) == jobs.failed:
        meaning = "Time since the oldest unfinished job became due, without failed jobs"
        yield Figure("store_oldest_job_seconds", round(jobs.age_of_oldest(time), 3), meaning)
    if schedules.by_name:
        meaning = "Schedules of singletons and of lock --every"
        count = len(schedules.by_name)
        is_full = schedules.is_full()
        # A value at its limit would count as full, but new schedules still replace idle ones.
        limit = MAX_SCHEDULES if is_full or count < MAX_SCHEDULES else None
        shares = _shares(schedules.tally)
        yield Figure("store_schedules", count, meaning, limit, is_full, _REMOVE, shares)
        meaning = "Schedules whose run should have started over a minute ago"
        yield Figure("store_overdue_schedules", schedules.overdue(time), meaning, remedy=_FIND_SCHEDULE)
        yield Figure("store_failed_schedules", schedules.failed, "Schedules whose last run failed, or was cut off")
    if blocked := len(state.namespaces.blocked):
        yield Figure("store_blocked_namespaces", blocked, "Namespaces whose limited clients the members refuse")


def _shares(tally: Tally) -> tuple[tuple[str, float], ...]:
    return tuple((namespace, amount) for namespace, amount in tally.largest_known(MAX_SHARES))


def _is_full(state: StoreState, time: float) -> bool:
    """Whether to report the store as full: no key would fit, or the last refused write still does not.

    The size itself hardly ever reaches the quota.  If much space is free, the refusal is ignored: that write was too
    large, and says little about the others.
    """
    room = state.quota - state.size
    if room < _MIN_KEY_BYTES + state.keys.frame_bytes:
        return True
    refused = state.refused
    if refused is None or room >= refused.growth:
        return False
    if time - refused.time < REFUSAL_SECONDS:
        return room <= state.quota / 2
    return room <= state.quota / 10
