"""Record what the imported version does with random commands of store format 3.  Never make a stored recording again.

    PYTHONPATH=build/releases/COMMIT:. python -P tests/golden/store_runs_v3.py tests/golden/store_3/runs.json.xz

A step is ``[kind, argument]``, and is stored with what ``Player.play`` returns for it:

=========  ======================  ==========================================================
kind       argument                result
=========  ======================  ==========================================================
command    its bytes, in hex       its outcome, and a checksum of the snapshot
query      its bytes, in hex       its answer
pause      seconds                 the next expiry, and a checksum of the snapshot
term       the new term            nothing
restart    nothing                 the digest that members compare, before and after a restore
=========  ======================  ==========================================================
"""

import json
import lzma
import random
import sys
import zlib
from contextlib import contextmanager, suppress
from unittest import mock

import attrs
import msgpack

from tests.store.driving import Driver, commit_v2, put, take_v2
from tests.support.outcomes import CANCELLED, DONE, FAILED, LOST, UNUSED
from trio_raft import NotYet, Rejected
from trio_raft._calls.command_codec import CommandCodec
from trio_raft._calls.outcome_codec import OutcomeCodec
from trio_raft._values.digest import digest_of
from trio_raft.store._format import commands_v1 as v1
from trio_raft.store._format import commands_v2 as v2
from trio_raft.store._format import commands_v3 as v3
from trio_raft.store._machine import leases, schedules

COMMANDS, QUERIES = CommandCodec(v3.Command), CommandCodec(v3.Query)
RESULTS, ANSWERS = OutcomeCodec(v1.Result), OutcomeCodec(v1.Answer)

RUNS = {
    "workers": {"push": 4, "work": 14, "take": 1, "release": 1, "repair_job": 1, "meddle": 2},
    "deaths": {"push": 4, "work": 14, "die": 1, "stall": 2, "take": 1, "release": 1},
    "quota": {"push": 6, "work": 14, "stall": 1, "take": 1, "release": 1, "set_quota": 1, "repair_job": 1},
    "large": {"push": 6, "work": 6},
    "cancels": {"cancel_often": 1},
    "late": {"report_late": 1},
    "schedules": {"claim": 12, "end_run": 8, "repair_schedule": 2, "write_period": 2, "lock": 3, "release": 2},
    "crowded": {"push": 4, "work": 10, "stall": 1, "release": 2, "lock": 2, "claim": 4, "repair_schedule": 1},
    "restores": {"push": 4, "work": 10, "stall": 1, "claim": 3, "end_run": 2, "lock": 1, "release": 1, "restore": 1},
}
"""Each run's actions, which are methods of ``Recorder``, and their weights."""

ACTIONS = dict.fromkeys(RUNS, 600) | {"large": 40, "cancels": 1, "late": 30, "deaths": 900, "schedules": 900}
ACTIONS_IN_FORMAT_2 = 15

QUEUES = ("q", "q", "q", "shop/q", "q/failed")
SCHEDULES = ("report", "nightly", "shop/report")
PAUSES = (0.0625, 0.0625, 0.25, 0.25, 0.5, 1.0, 1.0, 3.0, 5.0)
RESTORED_TERM = 1_800_000_000
"""A restored cluster begins with the Unix time as its term."""


@contextmanager
def limits_of(run):
    """No recording is long enough to fill the real tables."""
    if run != "crowded":
        yield
        return
    prefix = "MAX" if hasattr(leases, "MAX_LEASES") else "MOST"  # Releases before 0.13.0 have the latter.
    with mock.patch.object(leases, f"{prefix}_LEASES", 7), mock.patch.object(schedules, f"{prefix}_SCHEDULES", 2):
        yield


class Player(Driver):
    def play(self, kind, argument):
        match kind:
            case "command":
                outcome = outcome_of(self.apply, COMMANDS.decode(bytes.fromhex(argument)), RESULTS)
                return [outcome, zlib.crc32(self.saved())]
            case "query":
                return outcome_of(self.machine.query, QUERIES.decode(bytes.fromhex(argument)), ANSWERS)
            case "pause":
                self.advance(argument)
                return [repr(self.machine.next_expiry()), zlib.crc32(self.saved())]
            case "term":
                self.term = argument
                return None
            case "restart":
                before = self.digest()
                self.restore(self.saved())
                return [before, self.digest()]
        raise ValueError(kind)

    def digest(self):
        steps = digest_of(self.machine.state_digest())
        while True:
            try:
                next(steps)
            except StopIteration as end:
                return end.value.hex()


def outcome_of(function, argument, codec):
    try:
        return codec.encode(function(argument)).hex()
    except (Rejected, NotYet) as error:
        return type(error).__name__  # Its text may change.


@attrs.define
class Worker:
    """What a worker knows."""

    first: v3.StoreWorkV3
    """Its settings.  ``room`` is its concurrency."""
    seen: int = 0
    running: list[int] = attrs.Factory(list)
    silent_until: float = 0.0


class Recorder:
    """Acts as programs do, and sometimes as none should.  It knows the store only by its outcomes."""

    def __init__(self, run):
        self.run = run
        self.rng = random.Random(run)
        self.player = Player()
        self.steps = []
        self.workers = []
        self.jobs = [bytes(16)]
        self.leases = ["never granted"]
        self.locks = {}
        """The last lease that has got each lock."""
        self.claims = [("report", "never claimed")]

    def record(self):
        for _ in range(ACTIONS_IN_FORMAT_2):
            self.rng.choice([self.push, self.push, self.take, self.lock, self.release, self.write_period])()
            self.play("pause", self.rng.choice(PAUSES))
        weights = RUNS[self.run]
        for action in self.rng.choices([*weights], [*weights.values()], k=ACTIONS[self.run]):
            getattr(self, action)()
            if self.chance(0.4):
                self.play("pause", self.rng.choice(PAUSES))
            if self.chance(0.25):
                self.ask()
            if self.chance(0.03):
                self.play("term", self.player.term + 1)
            if self.chance(0.02):
                self.play("restart", None)
        self.play("restart", None)
        return self.steps

    def play(self, kind, argument):
        result = self.player.play(kind, argument)
        self.steps.append([[kind, argument], result])
        return result

    def send(self, command):
        """Returns its result; None for a refusal."""
        outcome, _ = self.play("command", COMMANDS.encode(command).hex())
        with suppress(ValueError):
            return RESULTS.decode(bytes.fromhex(outcome))
        return None

    def ask(self):
        queue = self.rng.choice(QUEUES)
        queries = [
            v3.StoreJobV3(self.recent(self.jobs)),
            v3.StoreJobV3(self.recent(self.jobs), self.rng.choice(["", "shop/"])),
            v2.StoreJobsV2(queue, "", 3),
            v2.StoreQueuesV2("", "", 10),
            v3.StoreSharesV3(of_jobs=True, prefix="", start="", job=""),
        ]
        if "claim" in RUNS[self.run] and self.chance(0.7):
            queries = [v3.StoreDueV3(self.rng.choice(SCHEDULES)), v3.StoreSchedulesV3("", "", 10)]
        query = self.rng.choice([*queries, v1.StoreUsageV1()])
        self.play("query", QUERIES.encode(query).hex())

    def chance(self, probability):
        return self.rng.random() < probability

    def recent(self, items):
        return self.rng.choice(items[-8:])

    def new_lease(self):
        self.leases.append(f"lease {len(self.leases)}")
        return self.leases[-1]

    def error(self):
        if self.run == "quota":
            return b"E" * self.rng.choice([300, v2.ERROR_BYTES])
        return self.rng.choice([b"", b"OSError", "KeyError: 'é'".encode()])

    # ------------------------------------------------------------------------------------ jobs

    def push(self):
        size = 20_000 if self.run == "large" else 3
        queue = self.rng.choice(QUEUES[:-1])
        pushes = [
            v2.PushV2(queue, bytes([self.rng.randrange(128)]) * size, self.rng.choice([0.0, 0.0, 0.0, 4.0]))
            for _ in range(self.rng.choice([1, 1, 2, 4]))
        ]
        if result := self.send(commit_v2(*pushes)):
            self.jobs += result[1:]

    def take(self):
        """As the workers of earlier releases do."""
        lease = self.new_lease()
        queue = self.rng.choice(QUEUES)
        if self.chance(0.2):
            self.send(v1.StoreTakeV1(lease, 5.0, queue))
        else:
            self.send(take_v2(lease, queue, 8.0, wait=self.chance(0.7), attempts=2, backoff=1.0))

    def release(self):
        lease = self.rng.choice(self.leases[-3:])
        release = v2.StoreReleaseV2(lease, 5.0, self.rng.choice([UNUSED, CANCELLED, FAILED]), self.error())
        self.send(self.rng.choice([release, release, v1.StoreRenewV1(lease), commit_v2(finish=lease)]))

    def repair_job(self):
        job = self.recent(self.jobs)
        delete = self.chance(0.4)
        prefix = self.rng.choice(["", "shop/", "shop/", "q/"])
        self.send(v3.StoreRepairJobV3(job, delete, prefix) if prefix else v2.StoreRepairJobV2(job, delete))

    def set_quota(self):
        size = self.player.machine.query(v1.StoreUsageV1())[3]
        self.send(v2.StoreQuotaV2(max(size + self.rng.choice([-1000, 0, 300, 1500, 4000]), 0)))

    def restore(self):
        self.play("restart", None)
        self.play("term", max(self.player.term, RESTORED_TERM) + 60)
        self.send(v3.StoreRestoredV3())
        self.send(commit_v2(put("restored")))

    # ------------------------------------------------------------------------------------ workers

    def some_worker(self):
        while len(self.workers) < 5:
            queue = self.rng.choice(QUEUES)
            process = queue.removesuffix("q") if queue == "shop/q" else ""
            process += self.rng.choice(["a", "b", "c"])
            first = v3.StoreWorkV3(
                worker=f"{process}-{len(self.steps)}x{len(self.workers)}",
                queue=queue,
                ttl=self.rng.choice([5.0, 10.0, 20.0]),
                attempts=self.rng.choice([1, 2, 3, 5]),
                backoff=self.rng.choice([0.0, 0.0, 1.0]),
                holder=msgpack.packb(process),
                seen=0,
                room=self.rng.choice([1, 2, 4, 6]),
                takes_isolated=True,
                renewed=[],
                done=[],
                returned=[],
            )
            self.workers.append(Worker(first))
        return self.rng.choice(self.workers)

    def work(self):
        worker = self.some_worker()
        if worker.silent_until > self.player.time:
            return
        renewed, done, returned = [], [], []
        for number in worker.running:
            outcome = self.rng.choice(
                [None, None, None, None, DONE, DONE, DONE, FAILED, FAILED, CANCELLED, LOST, UNUSED]
            )
            if outcome is None:
                renewed.append(number)
            elif outcome == DONE:
                done.append(number)
            else:
                returned.append((number, outcome, self.error()))
        room = self.rng.choice([*[max(worker.first.room - len(renewed), 0)] * 16, 0, 1, -1])
        command = attrs.evolve(worker.first, seen=worker.seen, room=room, takes_isolated=self.chance(0.8))
        command = attrs.evolve(command, renewed=renewed, done=done, returned=returned)
        result = self.send(command)
        if self.chance(0.05):
            result = self.send(command)  # A retry.
        worker.running = renewed
        if room < 0:
            self.workers.remove(worker)
        elif result and self.chance(0.93):  # Otherwise the result is lost.
            self.accept(worker, result)

    def accept(self, worker, result):
        """A worker may go on with a delivery that has ended, and report its outcome later."""
        _, ended, *rest = result
        failed, *rest = rest[ended:]
        numbers = rest[failed::6]
        worker.running += numbers
        worker.seen = max([worker.seen, *numbers])

    def workers_of_some_process(self):
        process = self.some_worker().first.holder
        return [each for each in self.workers if each.first.holder == process]

    def die(self):
        for worker in self.workers_of_some_process():
            self.workers.remove(worker)

    def stall(self):
        seconds = self.rng.choice([4, 8, 12, 25])
        for worker in self.workers_of_some_process():
            worker.silent_until = self.player.time + seconds

    def meddle(self):
        """Use the ids of a worker's leases in other commands."""
        worker = self.some_worker()
        name = worker.first.worker
        delivery = f"{name}.{self.rng.choice(worker.running or [0])}"
        newest = max(each.seen for each in self.workers)
        soon = [f"{name}.{newest + each}" for each in range(1, 9)]
        asking = attrs.evolve(worker.first, seen=worker.seen, room=6)
        pushing = commit_v2(*[v1.PushV1(worker.first.queue, b"\0")] * 2)
        commands = [
            [commit_v2(put("result", lease=delivery), holding=delivery)],
            [commit_v2(put("result"), finish=delivery)],
            [asking, pushing, *(commit_v2(finish=each) for each in soon), asking],
            [*(v1.StoreLeaseV1(each, 5.0) for each in [name, *soon[::-2]]), asking, pushing],
            [v2.StoreReleaseV2(self.rng.choice([name, delivery]), 5.0, FAILED, b"released")],
            [attrs.evolve(worker.first, queue="another")],
        ]
        for command in self.rng.choice(commands):
            self.send(command)

    def report_late(self):
        """After the delivery has expired.  Its job may have failed by then, and another may have taken it."""
        queue = f"late {len(self.steps)}"
        command = attrs.evolve(self.some_worker().first, worker=f"e-{len(self.steps)}", queue=queue, room=1)
        command = attrs.evolve(command, attempts=self.rng.choice([1, 2]), backoff=0.0)
        self.jobs += self.send(commit_v2(v1.PushV1(queue, b"\0")))[1:]
        worker = Worker(command)
        self.accept(worker, self.send(command))
        self.play("pause", command.ttl)
        self.send(take_v2(self.new_lease(), self.rng.choice([queue, f"{queue}/failed"]), 8.0, wait=False))
        command = attrs.evolve(command, seen=worker.seen, room=-1)
        outcome = self.rng.choice([DONE, FAILED, CANCELLED, LOST, UNUSED])
        if outcome == DONE:
            self.send(attrs.evolve(command, done=[worker.seen]))
        else:
            self.send(attrs.evolve(command, returned=[(worker.seen, outcome, self.error())]))

    def cancel_often(self):
        """Until the cancels of one job use its attempts."""
        command = attrs.evolve(self.some_worker().first, worker=f"d-{len(self.steps)}", queue="often", room=1)
        command = attrs.evolve(command, attempts=2, backoff=0.0)
        self.send(commit_v2(v1.PushV1("often", b"\0")))
        worker = Worker(command)
        for _ in range(24):
            returned = [(number, CANCELLED, b"cancelled") for number in worker.running]
            worker.running = []
            self.accept(worker, self.send(attrs.evolve(command, seen=worker.seen, returned=returned)))
        self.send(attrs.evolve(command, seen=worker.seen, room=-1))

    # ------------------------------------------------------------------------------------ schedules

    def lock(self, name=None):
        name = name or self.rng.choice(SCHEDULES)
        lease = self.new_lease()
        limit = 2 if self.chance(0.05) else 1
        if self.send(v2.StoreLockV2(lease, self.rng.choice([5.0, 20.0]), name, limit, b"\xa1h", self.chance(0.3))):
            self.locks[name] = lease

    def claim(self):
        name = self.rng.choice(SCHEDULES)
        is_shell = self.chance(0.3)
        if not is_shell and self.chance(0.5):
            self.lock(name)
        lease = "" if is_shell else self.locks.get(name, "never granted")
        time = self.player.time
        last = self.rng.choice([0.0, 0.0, 0.0, 0.0, time - 3, time + 3])
        claim = v3.StoreClaimV3(name, lease, f"run {len(self.steps)}", b"\xa1h", last=last)
        if self.chance(0.9 if name == "nightly" else 0.05):
            period = self.rng.choice([4, 4, 4, 10])
            instant = self.rng.choice([time, time, time, time, time - 2]) // period * period
            claim = attrs.evolve(claim, cron=f"every {period}", instant=instant, following=instant + period)
        else:
            period = self.rng.choice([4.0, 4.0, 4.0, 1.0, 12.0])
            claim = attrs.evolve(claim, period=period, lead=period / 8 if is_shell else 0.0)
        result = self.send(claim)
        if result and msgpack.unpackb(result[0])[1]:
            self.claims.append((name, claim.run))

    def end_run(self):
        name, run = self.rng.choice(self.claims[-3:])
        outcome = self.rng.choice([DONE, DONE, FAILED, CANCELLED, LOST, UNUSED, UNUSED])
        delay = self.rng.choice([0.0, 0.0625, 3.0])
        self.send(v3.StoreEndRunV3(name, run, outcome, self.error(), delay, self.rng.choice([0.0, 1.0])))

    def repair_schedule(self):
        self.send(v3.StoreRepairScheduleV3(self.rng.choice(SCHEDULES), remove=self.chance(0.5)))

    def write_period(self):
        """As the singletons of 0.4.0 do, and an operator."""
        key = "trio_raft/started/" + self.rng.choice(SCHEDULES)
        value = self.rng.choice([msgpack.packb(8.0), msgpack.packb(8), msgpack.packb("text"), b"\xc1"])
        self.send(commit_v2(self.rng.choice([put(key, value, 8.0), put(key, value, 8.0), v1.DeleteV1(key)])))


def record(run):
    with limits_of(run):
        return Recorder(run).record()


if __name__ == "__main__":
    with lzma.open(sys.argv[1], "xt") as file:
        json.dump({run: record(run) for run in RUNS}, file)
