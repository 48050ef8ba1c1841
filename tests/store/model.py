"""A plain model of the store's machine, in both formats.

Everything is done by brute force, and the numbers are those of the manual.  A token is its count.  A key's revision is
taken from the store.  A refused command may leave the model half changed, so apply commands to a ``copy``.
"""

import copy
import math
from collections import defaultdict
from types import SimpleNamespace

import msgpack

from tests.support import outcomes
from trio_raft.store import Conflict, InvalidArgument, LeaseLost, StoreFull
from trio_raft.store._format import commands_v1 as v1
from trio_raft.store._format import commands_v2 as v2

EXPIRED = b"the lease expired: the worker died, hung or was cut off"


def count_of(stamp):
    return v1.STAMP.unpack(stamp)[1]


class Model:
    def __init__(self, portion):
        """``portion``: so many keys of a prefix are deleted in one step."""
        self.keys, self.leases, self.jobs = {}, {}, []
        self.events, self.quota, self.tokens = defaultdict(tuple), 512 << 20, 0
        self.format, self.portion, self.time, self.term = 1, portion, 0.0, 0

    def copy(self):
        other = copy.copy(self)
        other.events, other.keys = self.events.copy(), dict(self.keys)
        other.leases = {name: copy.copy(lease) for name, lease in self.leases.items()}
        other.jobs = [copy.copy(job) for job in self.jobs]
        return other

    # ------------------------------------------------------------------------------------ reading

    def size(self):
        size = sum((176 if self.format == 1 else 200) + len(key) + len(item.value) for key, item in self.keys.items())
        size += sum(160 + len(job.queue) + len(job.value) + len(job.error) for job in self.jobs)
        owned = sum(bool(item.lease) or item.ends < math.inf for item in self.keys.values())
        return size if self.format == 1 else size + 160 * owned + 110 * len(self.jobs)

    def live(self, name):
        if name not in self.leases or self.leases[name].kind == "released":
            raise LeaseLost
        return self.leases[name]

    def holders(self, name):
        return [each for each in self.leases.values() if (each.kind, each.name) == ("lock", name) and each.grant]

    def waiters(self, kind, name):
        return [each for each in self.leases.values() if (each.kind, each.name) == (kind, name) and each.waits]

    def jobs_of(self, queue):
        return sorted((job for job in self.jobs if job.queue == queue), key=lambda job: (job.due, job.id))

    def due_jobs(self, queue):
        return [job for job in self.jobs_of(queue) if not job.taker and job.due <= self.time]

    # ------------------------------------------------------------------------------------ commands

    def upgrade(self):
        size, self.format = self.size(), 2
        self.quota += self.size() - size

    def apply(self, command):
        result = self.result_of(command)
        self.serve()
        return self.leases[command.lease].grant if isinstance(command, v1.Request) else result

    def result_of(self, command):
        match command:
            case v1.StoreCommitV1() | v2.StoreCommitV2():
                return self.commit(command)
            case v2.StoreDeletePrefixV2():
                return self.delete_prefix(command)
            case v1.StoreRenewV1():
                lease = self.live(command.lease)
                lease.ends, lease.renewed, lease.asked_in = self.time + lease.ttl, self.time, None
            case v1.StoreQuotaV1():
                self.quota = command.quota
            case v1.StoreReleaseV1():
                self.release(command, outcomes.FAILED if command.was_used else outcomes.UNUSED, b"")
            case v2.StoreReleaseV2():
                return self.release(command, command.outcome, command.error)
            case v1.StoreLeaseV1():
                self.grant(command, "plain").grant = [b"", b"", 0]
            case v1.StoreTakeV1():
                self.take(command)
            case v1.StoreLockV1():
                self.lock(command)
            case v2.StoreRepairJobV2():
                self.repair(command)
            case v2.StoreEndLockV2():
                self.end_lock(command)
        return None

    def token(self):
        self.tokens += 1
        return self.tokens

    # ------------------------------------------------------------------------------------ keys

    def commit(self, command):
        size, old = self.size(), dict(self.keys)
        if command.holding and not self.live(command.holding).grant:
            raise LeaseLost
        if command.finish:
            if (lease := self.live(command.finish)).kind != "take" or not lease.grant:
                raise LeaseLost
            self.jobs, lease.grant = [job for job in self.jobs if job.taker != command.finish], None
        if any((old[key].revision if key in old else b"") != wanted for key, wanted in command.expect.items()):
            raise Conflict
        results = [self.change(change) for change in command.changes]
        if self.size() > max(size, self.quota):
            raise StoreFull
        for key in old | self.keys:
            if self.keys.get(key) is not old.get(key):
                self.events[key] += ((0, self.keys[key].value) if key in self.keys else (1, b""),)
        return results

    def change(self, change):
        ttl = getattr(change, "ttl", None)
        ends = math.inf if ttl is None else math.ceil((self.time + ttl) * 10) / 10
        match change:
            case v1.PutV1():
                if change.lease:
                    self.live(change.lease)
                self.keys[change.key] = SimpleNamespace(value=change.value, ends=ends, lease=change.lease, revision=b"")
                return 0
            case v1.DeleteV1():
                return int(self.keys.pop(change.key, None) is not None)
            case v1.AddV1():
                item = self.keys.get(change.key, SimpleNamespace(value=b"\0", ends=ends, lease=""))
                number = msgpack.unpackb(item.value)
                if type(number) is not int or (number := number + change.amount) >= 2**63:
                    raise InvalidArgument
                changed = {"value": msgpack.packb(number), "revision": b""}
                self.keys[change.key] = SimpleNamespace(**vars(item) | changed)
                return number
        job = SimpleNamespace(id=self.token(), queue=change.queue, value=change.value, taker="", error=b"")
        job.due = 0.0 if self.format == 1 else self.time + getattr(change, "delay", 0)
        job.attempts = job.cancels = 0
        self.jobs.append(job)
        return job.id

    def delete_prefix(self, command):
        keys = sorted(key for key in self.keys if key.startswith(command.prefix) and key >= command.start)
        now, later = keys[: self.portion], keys[self.portion :]
        if later and command.atomic:
            raise InvalidArgument
        self.commit(v1.StoreCommitV1([*map(v1.DeleteV1, now)], {}, command.holding, ""))
        return [len(now), later[0].encode() if later else b""]

    # ------------------------------------------------------------------------------------ leases

    def grant(self, command, kind, name=""):
        if command.lease in self.leases:
            raise LeaseLost
        lease = SimpleNamespace(id=command.lease, kind=kind, name=name, ttl=command.ttl, grant=None, waits=bool(name))
        lease.ends = self.time + (min(lease.ttl, 60) if kind == "released" else lease.ttl)
        lease.answers, lease.renewed, lease.asked_in = isinstance(command, v2.NewCommand), self.time, None
        return self.leases.setdefault(command.lease, lease)

    def lock(self, command):
        holders, lease = self.holders(command.name), self.grant(command, "lock", command.name)
        lease.limit, lease.value = command.limit, command.value
        if holders and (holders[0].limit != lease.limit or (len(holders) == lease.limit and not command.wait)):
            raise Conflict
        self.serve(asks=False)

    def take(self, command):
        lease = self.grant(command, "take", command.queue)
        lease.attempts, lease.backoff = getattr(command, "attempts", 5), getattr(command, "backoff", None)
        if not getattr(command, "wait", True) and not self.due_jobs(command.queue):
            raise Conflict
        self.serve(asks=False)

    def release(self, command, outcome, error):
        if command.lease not in self.leases:
            self.grant(command, "released")
        elif (lease := self.leases[command.lease]).kind != "released":
            jobs = [job for job in self.jobs if job.taker == lease.id]
            self.end([lease], outcome, error)
            return [1] if jobs and jobs[0].queue != lease.name else None
        return None

    def repair(self, command):
        job = next((job for job in self.jobs if job.id == count_of(command.job)), None)
        if job is None:
            raise Conflict
        self.jobs.remove(job)
        self.end([self.leases[job.taker]] if job.taker else [])
        if not command.delete:
            job.queue, job.due, job.taker = job.queue.removesuffix("/failed"), self.time, ""
            job.attempts = job.cancels = 0
            self.jobs.append(job)

    def end_lock(self, command):
        holders = [each for each in self.holders(command.name) if each.grant[0] == count_of(command.token)]
        if not holders:
            raise Conflict
        self.end(holders)

    def end(self, leases, outcome=outcomes.UNUSED, error=b""):
        for lease in leases:
            del self.leases[lease.id]
            for job in [job for job in self.jobs if job.taker == lease.id]:
                job.taker = ""
                if outcome == outcomes.UNUSED or lease.asked_in:
                    continue
                if outcome == outcomes.CANCELLED and job.cancels < 20:
                    job.cancels += 1
                else:
                    self.fail(job, lease, error)
        names = {lease.id for lease in leases}
        for key in [key for key, item in self.keys.items() if item.lease in names or item.ends <= self.time]:
            del self.keys[key]
            self.events[key] += ((2, b""),)
        for lease in leases:  # In this order the locks get their tokens.
            self.serve(only=(lease.kind, lease.name))

    def fail(self, job, lease, error):
        job.attempts, job.error = job.attempts + 1, error or job.error
        if job.attempts >= lease.attempts and not job.queue.endswith("/failed"):
            job.queue, job.due, job.attempts, job.cancels = job.queue + "/failed", job.due and self.time, 0, 0
        elif lease.backoff is not None:
            job.due = self.time + min(lease.backoff * 2 ** (job.attempts - 1), max(lease.backoff, 3600))

    def serve(self, *, asks=True, only=None):
        for lease in [each for each in self.leases.values() if each.waits and only in (None, (each.kind, each.name))]:
            if lease.kind == "lock" and len(self.holders(lease.name)) < lease.limit:
                lease.grant = [self.token(), b"", 0]
            elif lease.kind == "take" and (jobs := self.due_jobs(lease.name)):
                jobs[0].taker = lease.id
                lease.grant = [jobs[0].id, jobs[0].value, jobs[0].attempts + 1, *[jobs[0].error] * lease.answers]
            else:
                continue
            lease.waits = False
            if asks:
                self.ask(lease)

    def ask(self, lease):
        """It has 3 s, once in each term.  A lock lasts 5 s from its last renewal, and no lease beyond its ttl."""
        if lease.answers and lease.asked_in != self.term:
            ends = max(self.time + 3, lease.renewed + 5) if lease.kind == "lock" else self.time + 3
            lease.ends, lease.asked_in = min(ends, lease.renewed + lease.ttl), self.term

    def expire(self):
        def ending():
            return sorted([each for each in self.leases.values() if each.ends <= self.time], key=lambda each: each.ends)

        for lease in ending():
            if lease.asked_in:
                self.ask(lease)
        for silent in [each for each in ending() if each.asked_in and not each.waits]:
            for lease in self.waiters(silent.kind, silent.name):
                self.ask(lease)
        self.end(ending(), outcomes.FAILED, b"" if self.format == 1 else EXPIRED)
        self.serve()
