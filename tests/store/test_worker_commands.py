"""The command of a worker, on the machine alone: at random among the commands of format 2, and at its limits."""

import gc
import math
import random
import time
from collections import Counter
from itertools import islice

import attrs
import msgpack
import pytest

from tests.store.driving import Driver, commit_v2, put, take_v2
from tests.store.recount import check_usage
from tests.support import outcomes
from tests.support.extent import seeds
from trio_raft import NotYet, Rejected
from trio_raft.store import InvalidArgument
from trio_raft.store._format import commands_v1 as v1
from trio_raft.store._format import commands_v2 as v2
from trio_raft.store._format import commands_v3 as v3
from trio_raft.store._format import commands_v4 as v4
from trio_raft.store._machine import leases, workers

QUEUES = "q", "q", "q", "r", "q/failed"
OUTCOMES = outcomes.UNUSED, outcomes.CANCELLED, outcomes.FAILED, outcomes.LOST, outcomes.DONE


def work(worker="a-1", queue="q", *, seen=0, room=1, attempts=3, **more):
    return attrs.evolve(v3.StoreWorkV3(worker, queue, 5.0, attempts, 0.0, b"", seen, room, True, [], [], []), **more)


def parsed(result):
    """The ended and the failed deliveries, and the offers."""
    parts = iter(result[1:])
    return [*islice(parts, next(parts))], [*islice(parts, next(parts))], [*zip(*[parts] * 6, strict=True)]


def push(driver, *values, queue="q"):
    return driver.apply(commit_v2(*(v1.PushV1(queue, value) for value in values)))[1:]


def status(driver, job):
    """Queue, state and attempts."""
    answer = driver.machine.query(v3.StoreJobV3(job))
    return (answer[0], v3.STATES[answer[1]], answer[3]) if answer else None


def outcome_of(call, argument):
    try:
        return call(argument)
    except (Rejected, NotYet) as error:
        return type(error)


@attrs.define
class Party:
    id: str
    queue: str
    attempts: int
    seen: int = 0
    held: list[int] = attrs.field(factory=list)


class RandomRun:
    """One machine applies the log.  The other is also restored from its snapshots."""

    def __init__(self, seed):
        self.draw, self.applies, self.restores = random.Random(seed), Driver(), Driver()
        self.parties = [self.new_party(number) for number in range(6)]
        self.jobs, self.leases, self.counts = [], ["none"], Counter()
        self.delivered, self.may_be_gone = {}, set()
        """The job of each lease that has had one; and the jobs that somebody has finished or deleted."""

    @property
    def state(self):
        return self.applies.machine._state

    def new_party(self, number):
        return Party(f"{self.draw.choice('abc')}-{number}", self.draw.choice(QUEUES), self.draw.choice([1, 2, 5]))

    def apply(self, command):
        before = self.applies.machine.state_digest()
        result = outcome_of(self.applies.apply, command)
        assert outcome_of(self.restores.apply, command) == result, command
        if isinstance(result, type):
            self.counts[f"refused {type(command).__name__}"] += 1
            assert self.applies.machine.state_digest()[1] == before[1], command
            return None
        return result

    def step(self, number):
        draw, lease, job = self.draw, self.draw.choice(self.leases[-12:]), self.draw.choice(self.jobs[-15:] or [b""])
        match draw.choices(range(11), [12, 3, 4, 2, 2, 1, 1, 1, 4, 0.5, 0.5])[0]:
            case 0:
                self.speak(draw.choice(self.parties))
            case 1:
                self.send(self.hostile_command())
            case 2:
                pushes = [v2.PushV2(draw.choice(QUEUES), bytes(draw.choice([1, 90])), draw.choice([0, 0, 2]))]
                self.jobs += self.apply(commit_v2(*pushes * draw.choice([1, 1, 4])))[1:]
            case 3:
                # Also with the id of a worker, or of a delivery to come.
                worker, upcoming = draw.choice(self.parties).id, self.state.leases.granted + 2
                name = draw.choice([f"take {number}"] * 8 + [worker, v3.lease_of(worker, upcoming)])
                self.leases.append(name)
                self.apply(take_v2(name, draw.choice(QUEUES), 5.0, wait=draw.random() < 0.8, attempts=2, backoff=0.5))
            case 4:
                self.apply(draw.choice([v1.StoreRenewV1(lease), commit_v2(put(f"key {number % 5}", lease=lease))]))
            case 5:
                self.apply(v2.StoreReleaseV2(lease, 5.0, draw.choice(OUTCOMES[:3]), b"error"))
            case 6:
                if self.apply(commit_v2(finish=lease)):
                    self.may_be_gone.add(self.delivered[lease])
            case 7:
                self.apply(repair := v2.StoreRepairJobV2(job, delete=draw.random() < 0.3))
                self.may_be_gone |= {job} if repair.delete else set()
            case 8:
                seconds = draw.choice([0.1, 1, 1, 3, 6])
                self.applies.advance(seconds)
                self.restores.advance(seconds)
            case 9:
                self.applies.term = self.restores.term = self.applies.term + 1
            case _:
                self.parties[draw.randrange(len(self.parties))] = self.new_party(number + 10)

    def speak(self, party):
        draw = self.draw
        ends = {number: draw.choice(OUTCOMES) for number in party.held if draw.random() < 0.4}
        command = attrs.evolve(
            work(party.id, party.queue, seen=party.seen, room=draw.choice([-1, 0, 1, 2, 2, 4, 4])),
            attempts=party.attempts,
            takes_isolated=draw.random() < 0.6,
            renewed=[number for number in party.held if number not in ends],
            done=[number for number, outcome in ends.items() if outcome == outcomes.DONE],
            returned=[(number, outcome, b"why") for number, outcome in ends.items() if outcome != outcomes.DONE],
        )
        result = self.send(command)
        if result is not None and draw.random() < 0.8:  # Or the result is lost.
            party.held = command.renewed + [offer[0] for offer in parsed(result)[2]]
            party.seen = max([party.seen, *party.held])
            self.leases += [party.id, *(v3.lease_of(party.id, number) for number in party.held)]

    def hostile_command(self):
        draw, party = self.draw, self.draw.choice(self.parties)
        numbers = [*party.held, *party.held, -1, 0, 1 << 63, self.state.leases.granted]
        choices = {
            "worker": ["", "-", "x" * 101, draw.choice(self.leases[-12:])],
            "queue": ["", "other", "/failed", "q/failed"],
            "ttl": [0.0, math.nan, math.inf, 7.0],
            "attempts": [0, 1, 1 << 40],
            "backoff": [-1.0, math.nan, 1e9],
            "holder": [b"\xc1", bytes(v3.HOLDER_BYTES + 1)],
            "seen": [-1, 0, 1 << 63],
            "room": [-2, v1.MAX_ITEMS, v1.MAX_ITEMS + 1],
            "renewed": [numbers, numbers * 1000],
            "done": [numbers, numbers * 1000],
            "returned": [
                [(number, draw.choice(OUTCOMES[:4]), b"\xff") for number in numbers],
                [(party.seen, outcomes.DONE, b"")],
                [(party.seen, outcomes.FAILED, bytes(v2.ERROR_BYTES + 1))],
            ],
        }
        changes = {name: draw.choice(choices[name]) for name in draw.sample([*choices], draw.choice([1, 2]))}
        return attrs.evolve(work(party.id, party.queue, seen=party.seen), **changes)

    def send(self, command):
        queues = {job: self.state.jobs.get(job).queue for job in self.jobs if self.state.jobs.get(job)}
        if (result := self.apply(command)) is not None:
            self.may_be_gone |= {self.delivered.get(v3.lease_of(command.worker, each)) for each in command.done}
            ended, failed, offers = parsed(result)
            assert len(offers) <= max(command.room, 0)
            self.counts += {"full": result[0], "ended": len(ended), "failed": len(failed)}
            self.counts += Counter(f"isolation {offer[4]}" for offer in offers)
            for job, queue in queues.items():
                if (now := self.state.jobs.get(job)) is not None and now.queue != queue:
                    assert now.queue.removesuffix(v1.FAILED) == queue.removesuffix(v1.FAILED)
                    self.counts["back from the failed queue"] += queue.endswith(v1.FAILED)
        return result

    def check(self):
        one, other, state = self.applies.machine, self.restores.machine, self.state
        assert one.state_digest() == other.state_digest()
        assert one.next_expiry() == other.next_expiry()
        assert state.size == other._state.size
        for question in map(v3.StoreJobV3, self.jobs[-5:] if state.format > 2 else []):
            assert one.query(question) == other.query(question)
        every = state.leases.by_id.values()
        held = {lease.id: lease.grant[0] for lease in every if lease.kind == leases.TAKE and lease.grant}
        assert state.jobs.takers == {job: lease for lease, job in held.items()}
        assert len(state.jobs.takers) == len(held)
        self.delivered |= held
        for job in filter(None, map(state.jobs.get, self.jobs)):
            if job.spent_by and not job.queue.endswith(v1.FAILED):
                assert state.leases.taker_of(job).is_holding, "a spent job would be called again"
        assert not [job for job in self.jobs if job not in self.may_be_gone and state.jobs.get(job) is None]
        waiting = [lease for lease in every if lease.waits]
        assert state.leases.waiters == len(waiting) == other._state.leases.waiters
        for lease in waiting:
            for isolated in {False, lease.takes_isolated or not lease.worker}:
                job = state.jobs.first(lease.name, isolated=isolated)
                assert job is None or job.due > self.applies.time or one.next_expiry() <= job.due, "it is not served"


@pytest.mark.parametrize("format_4_from", [pytest.param(None, marks=pytest.mark.soak), 100])
@pytest.mark.parametrize("most_leases", [leases.MAX_LEASES, 12])
@pytest.mark.parametrize("seed", seeds(1, 100))
def test_restored_machine_does_the_same_and_no_job_is_lost(seed, most_leases, format_4_from, monkeypatch):
    """No job has two holders or changes its queue, no waiter is passed over, and a refusal changes nothing (X11)."""
    monkeypatch.setattr(leases, "MAX_LEASES", most_leases)
    monkeypatch.setattr(workers, "DELIVERED_BYTES", 300)
    run = RandomRun(seed)
    run.apply(commit_v2())
    for number in range(700):
        if number == format_4_from:
            run.apply(v4.StoreFormatV4())
        run.step(number)
        if run.draw.random() < 0.1:
            run.restores.restore(run.restores.saved())
            check_usage(run.applies.machine)
        run.check()
    assert {"ended", "isolation 0", "refused StoreWorkV3"} <= set(+run.counts)


def test_restored_machine_deals_to_the_same_worker():
    """A worker that gets a job goes to the end of the line."""
    driver = Driver()
    for worker in "a-1", "b-1":
        driver.apply(work(worker, room=2))
    push(driver, b"1")
    driver.restore(driver.saved())
    push(driver, b"2")
    assert [len(parsed(driver.apply(work(worker, room=2)))[2]) for worker in ("a-1", "b-1")] == [1, 1]


def test_job_that_is_due_is_waiting_after_a_restore():
    driver = Driver()
    driver.apply(work(room=0))
    [job] = push(driver, b"1")
    driver.restore(driver.saved())
    assert status(driver, job) == ("q", "waiting", 0)


def test_delivery_that_never_arrived_is_refunded_also_from_the_failed_queue():
    driver = Driver()
    [job] = push(driver, b"1")
    driver.apply(work(attempts=1))
    driver.advance(6)
    driver.apply(work(queue="other", room=-1))
    assert status(driver, job) == ("q/failed", "failed", 1)
    driver.apply(work(attempts=1, room=0))
    assert status(driver, job) == ("q", "waiting", 0)


def test_result_fits_a_frame_of_64_kib_and_the_worker_comes_for_the_rest():
    """Its lease lasts meanwhile, however long that takes."""
    driver, seen, received = Driver(), 0, []
    jobs = push(driver, *[bytes(15_000)] * 20)
    while len(received) < len(jobs):
        result = driver.apply(work(seen=seen, room=len(jobs) - len(received), ttl=60.0))
        assert len(msgpack.packb(result)) < 60 << 10
        received += [offer[1] for offer in parsed(result)[2]]
        seen = parsed(result)[2][-1][0]
        driver.advance(1)
        assert outcome_of(driver.machine.query, v1.StoreGrantV1("a-1")) == ([] if received != jobs else NotYet)


def test_one_command_refunds_a_bounded_number_of_deliveries(monkeypatch):
    monkeypatch.setattr("trio_raft.store._machine.jobs.MAX_ITEMS", 3)
    driver = Driver()
    jobs = push(driver, *[b"1"] * 5)
    driver.apply(work(room=5))
    driver.advance(6)
    driver.apply(work(room=0))
    assert [status(driver, job)[2] for job in jobs] == [0, 0, 0, 1, 1]


@pytest.mark.alone
def test_isolated_job_that_nobody_takes_does_not_slow_the_deal():
    def seconds_to_deal(*, has_isolated):
        driver = Driver()
        push(driver, *[b"1"] * has_isolated)
        driver.apply(work())
        driver.advance(6)
        for number in range(3000):
            driver.apply(work(f"b-{number}", takes_isolated=False))
        gc.disable()
        try:
            began = time.process_time()
            push(driver, *[b"2"] * v1.MAX_ITEMS)
            return time.process_time() - began
        finally:
            gc.enable()

    assert seconds_to_deal(has_isolated=True) < 5 * seconds_to_deal(has_isolated=False) + 0.05


def test_refused_command_does_not_change_the_format():
    driver = Driver()
    driver.apply(take_v2("a-1"))
    with pytest.raises(InvalidArgument, match="another lease"):
        driver.apply(work())
    assert driver.machine.state_version == 2


def test_worker_learns_that_it_has_no_lease_also_if_it_wants_no_job(monkeypatch):
    """Or it would find its lease missing and ask again, without a pause."""
    monkeypatch.setattr(leases, "MAX_LEASES", 1)
    driver = Driver()
    driver.apply(take_v2("other"))
    assert [driver.apply(work(room=room))[0] for room in (1, 0, -1)] == [1, 1, 0]
