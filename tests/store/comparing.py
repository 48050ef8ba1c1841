"""Runs the store's machine beside the model, and compares all that can be asked after each step."""

from collections import defaultdict

import msgpack

from tests.store.driving import Driver, commit, commit_v2, put, take_v2
from tests.store.model import Model
from tests.store.recount import check_usage
from tests.support import outcomes
from trio_raft import NotYet, Rejected
from trio_raft.store import LeaseLost
from trio_raft.store._format import commands_v1 as v1
from trio_raft.store._format import commands_v2 as v2
from trio_raft.store._machine import apply as _machine

KEYS = ["a", "a/1", "a/2", "a/é", "b", "b/1"]
QUEUES = ["q", "q/failed", "r", "r/failed"]
LOCKS = ["lock", "other"]
VALUES = [msgpack.packb(each) for each in (0, 7, 2**63 - 1, "text", None, b"x" * 300)]
PAUSES = [0.01] * 12 + [0.4] * 6 + [2, 6]


def counted(parts):
    """With the count of each token in its place."""
    return parts and [v1.STAMP.unpack(each)[1] if type(each) is bytes and len(each) == 16 else each for each in parts]


def outcome(function, *arguments):
    try:
        return function(*arguments)
    except (Rejected, NotYet) as error:
        return type(error)


class Comparison:
    """``driver`` is restored from its snapshots now and then, and ``replayed`` never."""

    def __init__(self, rng):
        self.rng, self.driver, self.replayed, self.model = rng, Driver(), Driver(), Model(_machine.MAX_ITEMS)
        self.is_exact = self.model.portion > 1
        """With portions of one, expired keys stay hidden for some steps.  They count then, so there is no quota."""
        self.stamps = {}
        """Each token and id of a job so far, by its count."""
        self._seen, self._position = defaultdict(tuple), bytes(16)

    def restore(self):
        self.driver.restore(self.driver.saved())
        assert self.driver.machine == self.replayed.machine
        check_usage(self.driver.machine)
        check_usage(self.replayed.machine)

    def elect(self):
        self.driver.term = self.replayed.term = self.driver.term + 1

    def apply(self, command):
        """Returns the result, or the class of the refusal."""
        self.model.time, self.model.term = self.driver.time, self.driver.term
        before, waits = self.driver.machine.state_digest(), self._waits()
        if upgrades := self.model.format == 1 and isinstance(command, v2.NewCommand):
            self.model.upgrade()  # Also if it is refused: format 1 cannot read the log from here on.
        changed = self.model.copy()
        expected, result = outcome(changed.apply, command), outcome(self.driver.apply, command)
        assert outcome(self.replayed.apply, command) == result
        if isinstance(expected, type):
            assert result is expected
            assert upgrades or self.driver.machine.state_digest() == before
        else:
            self.model = changed
            if isinstance(command, v1.StoreCommitV1 | v2.StoreCommitV2):
                assert counted(result[1:]) == expected
                for item in changed.keys.values():
                    item.revision = item.revision or result[0]
            else:
                assert counted(result) == expected
        self._compare(waits)
        return result

    def advance(self, seconds):
        waits = self._waits()
        self.driver.advance(seconds)
        self.replayed.advance(seconds)
        self.model.time, self.model.term = self.driver.time, self.driver.term
        self.model.expire()
        self._compare(waits)

    def finish(self):
        for _ in KEYS:
            self.advance(0.00001)
        assert self._seen == self.model.events

    def _waits(self):
        """The queries that wait now, with their topics."""
        queries = [kind(name) for name in self.model.leases for kind in (v1.StoreGrantV1, v2.StoreEndV2)]
        waits = {}
        for query in queries + [v1.StoreWatchV1(key, self._position, wait=True) for key in ("", "a/")]:
            try:
                self.driver.machine.query(query)
            except NotYet as wait:
                waits[query] = set(wait.topics)
            except LeaseLost:
                pass
        self.driver.topics.clear()
        return waits

    def _compare(self, waits):
        machine, model = self.driver.machine, self.model
        assert (machine, machine.state_version) == (self.replayed.machine, model.format)
        for query, topics in waits.items():
            if not topics & self.driver.topics and (answer := outcome(machine.query, query)) is not NotYet:
                assert (type(query), len(answer)) == (v1.StoreWatchV1, 1)  # It could only advance, which may wait.
        self._follow()
        self._compare_keys()
        self._compare_leases()
        self._compare_queues()
        if self.is_exact:
            leases = sum(model.format == 1 or lease.kind != "released" for lease in model.leases.values())
            usage = [len(model.keys), len(model.jobs), leases, model.size(), model.quota]
            assert machine.query(v1.StoreUsageV1()) == usage
            assert self._seen == model.events

    def _follow(self):
        revision, *parts = self.driver.machine.query(v1.StoreWatchV1("", self._position, wait=False))
        revisions = [self._position, *(record[:16] for record in parts[1::3])]
        assert revisions == sorted(revisions)
        assert self._position not in revisions[1:]
        for key, record, kind in zip(parts[::3], parts[1::3], parts[2::3], strict=True):
            self._seen[key] += ((kind, record[16:]),)
        self._position = revision

    def _listed(self, kind, name):
        start, listed, limit = None, [], self.rng.choice([1, 2, 1000])
        while start != "":
            revision, start, *parts = self.driver.machine.query(kind(name, start or "", limit))
            assert revision == self._position
            listed += parts
        self.stamps |= {v1.STAMP.unpack(each)[1]: each for each in listed if type(each) is bytes and len(each) == 16}
        return listed

    def _compare_keys(self):
        query = self.driver.machine.query
        records = {key: item.revision + item.value for key, item in sorted(self.model.keys.items())}
        for key in KEYS:
            assert query(v1.StoreGetV1(key)) == ([records[key]] if key in records else [])
            assert query(v2.StoreGetV2(key)) == ([records[key], self._position] if key in records else [])
        prefix = self.rng.choice(["", "a", "a/", "c"])
        expected = [part for item in records.items() if item[0].startswith(prefix) for part in item]
        assert self._listed(v1.StoreListV1, prefix) == expected

    def _compare_leases(self):
        query, model, prefix, rows = self.driver.machine.query, self.model, self.rng.choice(["", "", "l", "z"]), []
        for name in LOCKS:
            holders = model.holders(name)
            parts = [part for each in holders for part in (each.grant[0], each.value)]
            assert counted(query(v1.StoreHoldersV1(name))) == parts
            if holders and name.startswith(prefix):
                rows += name, holders[0].limit, len(model.waiters("lock", name)), len(holders), *parts
        assert counted(self._listed(v2.StoreLocksV2, prefix)) == rows
        for name, lease in model.leases.items():
            waiting = LeaseLost if lease.kind == "released" else NotYet
            assert outcome(query, v2.StoreEndV2(name)) is waiting
            if lease.grant or lease.asked_in:
                assert counted(query(v1.StoreGrantV1(name))) == (lease.grant or [])
            else:
                assert outcome(query, v1.StoreGrantV1(name)) is waiting

    def _compare_queues(self):
        prefix, rows = self.rng.choice(["", "", "q", "q/", "z"]), []
        for queue in QUEUES:
            jobs = self.model.jobs_of(queue)
            waiting = sum(not job.taker for job in jobs)
            assert self.driver.machine.query(v1.StoreLengthV1(queue)) == [waiting]
            rows += [queue, waiting, len(jobs) - waiting] if jobs and queue.startswith(prefix) else []
            parts = [(job.id, job.value, job.attempts, repr(job.due), bool(job.taker), job.error) for job in jobs]
            assert counted(self._listed(v2.StoreJobsV2, queue)) == [part for job in parts for part in job]
        assert self._listed(v2.StoreQueuesV2, prefix) == rows


def random_command(run, new, *, is_format_2):
    """``new`` is an unused id of a lease.  In format 2, older clients still send commands of format 1."""
    rng, model = run.rng, run.model
    pick, ttl = rng.choice, rng.choice([5.0, 9.0, 30.0, 100.0])
    is_new = is_format_2 and rng.random() < 0.75

    def lease(chance=1.0):
        return pick([*model.leases, "unknown"]) if rng.random() < chance else ""

    def stamp(counts):
        return run.stamps.get(pick([*counts, *counts, pick([0, *run.stamps])]), bytes(16))

    def change():
        key, value = pick(KEYS), pick(VALUES)
        puts = [put(key, value), put(key, value, ttl=pick([0.5, 3.0])), put(key, value, lease=lease())]
        return pick([*puts, *puts, v1.DeleteV1(key), v1.AddV1(key, pick([1, -3])), *[v2.AddV2(key, 1, 2.0)] * is_new])

    queue, name = pick("qqr"), pick(["lock", *LOCKS])
    pushes = [v1.PushV1(queue, pick(VALUES)), *[v2.PushV2(queue, pick(VALUES), pick([0.0, 0.3, 4.0]))] * is_new]
    changes = [change() for _ in range(rng.randrange(5))] + [pick(pushes)] * pick([0] * 12 + [1, 1, 2])
    revisions = [b"", *(item.revision for item in model.keys.values())]
    expect = {pick(KEYS): pick(revisions)} if rng.random() < 0.2 else {}
    lock = new, ttl, name, pick([1, 2, 2]), pick(VALUES), rng.random() < 0.8
    queue = pick([queue, queue, *QUEUES])
    commands = [
        *[(commit_v2 if is_new else commit)(*changes, expect=expect, holding=lease(0.1), finish=lease(0.1))] * 4,
        *[v2.StoreLockV2(*lock) if is_new else v1.StoreLockV1(*lock)] * 2,
        *[v1.StoreQuotaV1(pick([0, 1500, 3000, 1 << 20, 1 << 20]))] * run.is_exact,
        v1.StoreLeaseV1(lease(0.2) or new, ttl),
        v1.StoreRenewV1(lease()),
    ]
    if not is_new:
        return pick(
            commands + [v1.StoreTakeV1(new, ttl, queue), v1.StoreReleaseV1(lease(), ttl, rng.random() < 0.8)] * 3
        )
    retries = {"attempts": pick([1, 2, 5]), "backoff": pick([0.0, 0.2, 5.0, 2000.0])}
    ending = pick([outcomes.UNUSED, outcomes.CANCELLED, outcomes.FAILED, outcomes.FAILED]), pick([b"", b"KeyError"])
    return pick(
        [
            *commands,
            *[take_v2(new, queue, ttl, wait=rng.random() < 0.8, **retries), v2.StoreReleaseV2(lease(), ttl, *ending)]
            * 3,
            v1.StoreRenewV1(pick([each.id for each in model.leases.values() if each.asked_in] or ["unknown"])),
            v2.StoreDeletePrefixV2(pick(["a", "a/", "c"]), pick(["", "", "a/2"]), rng.random() < 0.5, lease(0.1)),
            v2.StoreRepairJobV2(stamp([job.id for job in model.jobs]), delete=rng.random() < 0.4),
            v2.StoreEndLockV2(name, stamp([each.grant[0] for each in model.holders(name)])),
        ]
    )
