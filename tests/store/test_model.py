"""The store's machine agrees with a plain model, on random commands with restores and elections between them."""

import random
from collections import Counter
from types import SimpleNamespace

import pytest

from tests.golden import store, store_v2
from tests.store.comparing import PAUSES, Comparison, outcome, random_command
from tests.store.driving import commit, commit_v2, take_v2
from tests.store.model import count_of
from tests.support import outcomes
from trio_raft import NotYet
from trio_raft.store import LeaseLost, StoreMachine
from trio_raft.store._format import commands_v1 as v1
from trio_raft.store._format import commands_v2 as v2
from trio_raft.store._machine import apply as _machine
from trio_raft.testing import check_machine

seeds = pytest.mark.parametrize("seed", [0, *(pytest.param(seed, marks=pytest.mark.soak) for seed in range(1, 10))])


def disturb(run):
    if run.rng.random() < 0.05:
        run.restore()
    if run.rng.random() < 0.03:
        run.elect()


@pytest.mark.parametrize(
    ("upgrade_at", "portion"),
    [(100, 1000), *(pytest.param(*each, marks=pytest.mark.soak) for each in [(500, 1), (100, 1), (500, 1000)])],
)
@seeds
def test_machine_agrees_with_the_model(seed, upgrade_at, portion, monkeypatch):
    monkeypatch.setattr(_machine, "MAX_ITEMS", portion)
    run = Comparison(rng := random.Random(seed))
    for number in range(500):
        disturb(run)
        run.apply(random_command(run, f"lease {number}", is_format_2=number >= upgrade_at))
        run.advance(rng.choice(PAUSES))
    run.finish()
    assert run.model.format == (1 if upgrade_at == 500 else 2)


class Workers:
    """Take the jobs of the queue ``q`` as a store does, and die at any step.  A job of the value 0 kills its worker."""

    def __init__(self, run):
        self.run, self.rng, self.living, self.started = run, run.rng, [], 0
        self.deliveries, self.finishes = Counter(), Counter()
        self.died_accepting = Counter()
        """For each job, the workers that died after the store heard from them, but before they saw the job."""

    def step(self):
        if len(self.living) < 4:
            self.started += 1
            self.living.append(worker := SimpleNamespace(lease=f"worker {self.started}", accepts=None, job=None))
            grant = self.run.apply(take_v2(worker.lease, ttl=self.rng.choice([5.0, 30.0]), attempts=3, backoff=0.5))
            worker.accepts = grant
            return
        worker = self.rng.choice(self.living)
        if self.rng.random() < 0.15 or (worker.job and worker.job[1] == b"\0"):
            self.die(worker)
        elif worker.job:
            self.work(worker)
        elif worker.accepts:
            worker.job, worker.accepts = worker.accepts, None
            self.deliveries[count_of(worker.job[0])] += 1
        else:
            self.wait(worker)

    def wait(self, worker):
        """A renewal is an answer, also if the worker has not yet looked at what it was offered."""
        if self.run.apply(v1.StoreRenewV1(worker.lease)) is LeaseLost:
            self.living.remove(worker)
        elif (grant := outcome(self.run.driver.machine.query, v1.StoreGrantV1(worker.lease))) is not NotYet:
            worker.accepts = grant

    def work(self, worker):
        self.living.remove(worker)
        ending = self.rng.choice([None, None, outcomes.FAILED, outcomes.FAILED, outcomes.CANCELLED, outcomes.UNUSED])
        if ending is None and self.run.apply(commit_v2(finish=worker.lease)) is not LeaseLost:
            self.finishes[count_of(worker.job[0])] += 1
        self.run.apply(v2.StoreReleaseV2(worker.lease, 5.0, ending or outcomes.UNUSED, b""))

    def die(self, worker):
        self.living.remove(worker)
        if worker.accepts:
            self.died_accepting[count_of(worker.accepts[0])] += 1

    def check_attempts(self):
        accepting = Counter(count_of(worker.accepts[0]) for worker in self.living if worker.accepts)
        for job in self.run.model.jobs:
            attempts = job.attempts if job.queue == "q" else 3
            assert attempts <= self.deliveries[job.id] + self.died_accepting[job.id] + accepting[job.id]


@pytest.mark.soak
@seeds
def test_dying_workers_cost_only_the_attempts_that_they_accepted(seed):
    """In the end each job is finished once, or has failed; so has each that kills its worker."""
    run = Comparison(rng := random.Random(seed))
    workers = Workers(run)
    _, *pushed = run.apply(commit(v1.PushV1("q", b"\0"), v1.PushV1("q", b"\1")))
    poisoned = {count_of(pushed[0])}
    for number in range(3000):
        if number < 400 and rng.random() < 0.03:
            value = rng.choice([b"\0", b"\1", b"\1", b"\1"])
            pushed.append(run.apply(commit_v2(v2.PushV2("q", value, rng.choice([0.0, 3.0]))))[1])
            poisoned |= {count_of(pushed[-1])} if value == b"\0" else set()
        elif number >= 400 and not run.model.jobs_of("q"):
            break
        disturb(run)
        workers.step()
        run.advance(rng.choice([0.01, 0.01, 0.1, 0.4, 1]))
        workers.check_attempts()
    failed = Counter(job.id for job in run.model.jobs_of("q/failed"))
    assert workers.finishes + failed == Counter(map(count_of, pushed))
    assert poisoned <= set(failed)


@pytest.mark.real_clock
@pytest.mark.soak
@pytest.mark.slow
@pytest.mark.parametrize("commands", [store.COMMANDS, store_v2.COMMANDS], ids="12")
def test_check_machine_passes(commands):
    check_machine(StoreMachine, commands)
