"""Workers keep their promises in the simulator, and the checks notice workers that do not.

More seeds: ``python -m tests.store.workers --seeds 0:500 --processes 2``.
"""

import attrs
import pytest

from tests.store.promises import BrokenPromise
from tests.store.workers import TTL, run_seed
from tests.support import outcomes
from tests.support.extent import seeds
from trio_raft.store import StoreMachine
from trio_raft.store._background.attempt import Attempt
from trio_raft.store._machine import leases
from trio_raft.store._machine.workers import Work

CALM = {"processes": ((4,),), "attempts": (1,), "strikes": (0,), "deploys": (0,), "durations": (0.3,)}
CALM |= {"sound": ("returns",), "bad": ("returns",), "time_limits": (2.0,)}
CUT = CALM | {"strikes": (1,), "seconds": (TTL + 1,), "delays": (0,)}
SCENES = {
    "lost acknowledgement": CUT | {"aims": ("an acknowledgement",), "faults": ("cut off",)},
    "lost grant": CUT | {"aims": ("a grant",), "faults": ("deaf",)},
    "death": CALM | {"bad": ("kills",), "processes": ((8,),)},
    "hang": CALM | {"bad": ("hangs",)},
    "deaf in an outage": CUT
    | {"processes": ((2,),), "attempts": (3,), "bad": ("ignores cancel",), "time_limits": (3 * TTL,)}
    | {"faults": ("cut off",)},
    "writes": CALM | {"sound": ("writes",), "attempts": (2,)},
}


@pytest.mark.parametrize("seed", [*seeds(1, 7), pytest.param(7, marks=pytest.mark.soak)])
def test_seed_keeps_the_promises(seed):
    """With one member and with three (X11, X12, X13, X14)."""
    assert run_seed(seed, strikes=(2,))["jobs in the failed queue"]


@pytest.mark.soak
def test_seed_repeats_its_run():
    assert run_seed(0) == run_seed(0)


@pytest.mark.gate_cases(2)
@pytest.mark.parametrize("scene", SCENES)
def test_promises_hold_in_each_scene(scene):
    assert run_seed(0, **SCENES[scene])["jobs"]


# ------------------------------------------------------------------------------------ deliberate faults


def ignore_late(ignored):
    def plant(patch):
        correct = Work._correct

        def ignoring(self, job, number, outcome, error):
            if outcome != ignored:
                correct(self, job, number, outcome, error)

        patch.setattr(Work, "_correct", ignoring)
        patch.setattr(leases, "SPARE_ATTEMPTS", 0)  # Or only a job that is alone in its process would show it.

    return plant


def retry_together(patch):
    patch.setattr(leases, "isolated", lambda job, attempts: job)


def drop_job_of_dead_process(patch):
    end = leases.Leases.end

    def dropping(self, lease, outcome, error):
        return end(self, lease, outcomes.DONE if outcome == outcomes.LOST else outcome, error)

    patch.setattr(leases.Leases, "end", dropping)


def keep_place_of_hung_job(patch):
    why_stopped = Attempt._why_stopped

    def shrinking(self, *arguments):
        options = self._worker._options
        self._worker._options = attrs.evolve(options, concurrency=options.concurrency - 1)
        return why_stopped(self, *arguments)

    patch.setattr(Attempt, "_why_stopped", shrinking)


def free_place_of_lost_call(patch):
    async def returning_at_once(self):
        pass

    patch.setattr(Attempt, "wait_for_release", returning_at_once)


def forget_earlier_call(patch):
    async def forgetting(self):
        del self._process.calls[self._key]
        return True

    patch.setattr(Attempt, "_wait_for_earlier_call", forgetting)


def return_finished_job(patch):
    check = StoreMachine._check_conditions

    def returning(self, command):
        lease = check(self, command)
        if lease is None or lease.grant[2] > 1:
            return lease
        self._end([lease], outcomes.FAILED)
        return None

    patch.setattr(StoreMachine, "_check_conditions", returning)


FIRST_SEED = {free_place_of_lost_call: 4}
"""A fault that needs several seeds begins with one that shows it."""


@pytest.mark.soak
@pytest.mark.parametrize(
    ("plant", "promise", "scene"),
    [
        pytest.param(ignore_late(outcomes.DONE), "returned", "lost acknowledgement", id="ignore_late_acknowledgement"),
        pytest.param(ignore_late(outcomes.UNUSED), "attempts", "lost grant", id="refund_nothing"),
        (retry_together, "neighbours", "death"),
        (drop_job_of_dead_process, "no job lost", "death"),
        (keep_place_of_hung_job, "resumes", "hang"),
        (free_place_of_lost_call, "concurrency", "deaf in an outage"),
        (forget_earlier_call, "not twice", "deaf in an outage"),
        (return_finished_job, "written once", "writes"),
    ],
)
def test_deliberate_fault_is_caught(plant, promise, scene, monkeypatch):
    """One of the first seeds finds it, by the check of the promise that it breaks."""
    plant(monkeypatch)
    broken = set()
    for seed in range(FIRST_SEED.get(plant, 0), 20):
        try:
            run_seed(seed, **SCENES[scene])
        except BrokenPromise as error:
            broken |= error.promises
        if promise in broken:
            break
    assert promise in broken
