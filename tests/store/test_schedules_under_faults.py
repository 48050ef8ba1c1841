"""Periodic singletons keep their promises in the simulator, and the checks notice those that do not.

More seeds: ``python -m tests.store.schedules --seeds 0:500 --processes 2``.
"""

import attrs
import pytest

from tests.store.calendars import ALONE, CROWD, HOUR, PAIR, YEAR, run_calendars
from tests.store.promises import BrokenPromise
from tests.store.schedules import run_faults, run_seed
from tests.support import outcomes
from tests.support.extent import extent
from trio_raft.store._background.run import Run
from trio_raft.store._client.last_runs import LastRuns
from trio_raft.store._client.lock_group import Place
from trio_raft.store._format.run_history import RunHistory
from trio_raft.store._host import calendar_watch
from trio_raft.store._host.calendar_watch import CalendarWatch
from trio_raft.store._machine import run_rules, schedules
from trio_raft.store._machine.schedules import Schedules

CALM = {"behaviours": ("returns",), "strikes": (1,), "dates": (0,), "is_full": (False,), "aims": ("any time",)}
SCENES = {
    "shorter period": CALM | {"rules": ((30, 3),), "faults": ("deploy",)},
    "longer period": CALM | {"rules": ((8, 20),), "faults": ("deploy",)},
    "lost claim": CALM | {"rules": ((40,),), "aims": ("a claim",), "faults": ("holder deaf",), "seconds": (12,)},
    "long outage": CALM | {"rules": (("* * * * *",),), "faults": ("outage",), "long_outages": (100,)},
    "hang": CALM | {"rules": ((2,),), "behaviours": ("hangs",), "strikes": (2,), "faults": ("start now",)},
}

PLAIN = {"sizes": (1,), "rules": (ALONE,), "own_leases": (False,), "first_errors": (0,), "lengths": (1,)}
CALENDAR_SCENES = {
    "boot hours ahead": PLAIN | {"scenes": ("joint_start",), "errors": (8 * HOUR,), "wrong_seconds": (20,)},
    "wrong year": PLAIN | {"scenes": ("joint_start",), "errors": (YEAR,), "wrong_seconds": (100,)},
    "same hours again": PLAIN | {"scenes": ("same_hours_again",)},
    "glitch": PLAIN | {"scenes": ("glitch",), "errors": (8 * HOUR,)},
    "restore": PLAIN | {"scenes": ("restore",), "rules": (PAIR,)},
    "silent group": PLAIN | {"scenes": ("faults",), "rules": (CROWD,), "faults": ("silence",), "own_leases": (True,)},
}


@pytest.mark.soak
@pytest.mark.parametrize("seed", extent([1], range(8)))
def test_seed_keeps_the_promises(seed):
    """With one member and with three."""
    counts = run_seed(seed)
    assert counts["runs of cron"] + counts["runs of every"]


@pytest.mark.parametrize("seed", [pytest.param(2, marks=pytest.mark.soak), 3])
def test_seed_repeats_its_run(seed):
    assert run_seed(seed) == run_seed(seed)


@pytest.mark.parametrize("scene", SCENES)
def test_promises_hold_in_each_scene(scene):
    assert run_faults(0, **SCENES[scene])


def test_run_starts_when_a_holder_returns_with_its_claim():
    """In one of the first seeds, the claim is granted just as its holder is cut off."""
    runs = (run_faults(seed, **SCENES["lost claim"] | {"seconds": (25,)}) for seed in range(12))
    assert any(what.startswith("starts after a return") for counts in runs for what in counts)


# ------------------------------------------------------------------------------------ deliberate faults


def keep_first_period(patch):
    by_period, periods = run_rules.by_period, {}

    def keeping(schedule, claim, time, last):
        period = periods.setdefault(schedule.name, claim.period)
        return by_period(schedule, attrs.evolve(claim, period=period), time, last)

    patch.setattr(run_rules, "by_period", keeping)


def give_nothing_back(patch):
    end_run = Schedules.end_run
    patch.setattr(
        Schedules, "end_run", lambda self, end, write: end.outcome == outcomes.UNUSED or end_run(self, end, write)
    )


def make_up_nothing(patch):
    by_calendar = run_rules.by_calendar

    def skipping(schedule, claim, time, **facts):
        if time > claim.instant + 2:
            schedule = schedule._replace(next=claim.following)
        return by_calendar(schedule, claim, time, **facts)

    patch.setattr(run_rules, "by_calendar", skipping)


def leave_hung_call(patch):
    async def leaving(self, call):
        pass

    patch.setattr(Run, "_interrupt", leaving)


@pytest.mark.gate_cases(8)
@pytest.mark.parametrize(
    ("plant", "promise", "scene"),
    [
        (keep_first_period, "starts in time", "shorter period"),
        (keep_first_period, "once", "longer period"),
        (give_nothing_back, "uses no period", "lost claim"),
        pytest.param(make_up_nothing, "starts in time", "long outage", marks=pytest.mark.soak),
        (leave_hung_call, "no overlap", "hang"),
    ],
)
def test_deliberate_fault_is_caught(plant, promise, scene, monkeypatch):
    """One of the first seeds finds it, by the check of the promise that it breaks."""
    plant(monkeypatch)
    broken = set()
    for seed in range(6):
        try:
            run_faults(seed, **SCENES[scene])
        except BrokenPromise as error:
            broken |= error.promises
        if promise in broken:
            break
    assert promise in broken


def correct_no_calendar(patch):
    patch.setattr(CalendarWatch, "correction", lambda *_: None)


def correct_calendar_at_once(patch):
    patch.setattr(calendar_watch, "CORRECT_AFTER_SECONDS", 0.0)


def remember_no_run(patch):
    patch.setattr(RunHistory, "has_run", lambda *_: False)


def remember_only_latest_run(patch):
    patch.setattr(RunHistory, "without_far_future", lambda self, *_: self)
    patch.setattr(RunHistory, "has_run", lambda self, instant, _: any(instant <= span.last for span in self.spans))


def hold_nothing_back(patch):
    patch.setattr(schedules, "RESTORE_SECONDS", 0.0)


def tell_no_runs(patch):
    patch.setattr(LastRuns, "tell", lambda _: None)


def keep_lost_places(patch):
    lose = Place.lose
    patch.setattr(Place, "lose", lambda self: (self.is_left or not self.has_begun) and lose(self))


@pytest.mark.gate_cases(2)
@pytest.mark.parametrize(
    ("plant", "promise", "scene", "seed"),
    [
        (correct_no_calendar, "true time", "boot hours ahead", 0),
        (correct_calendar_at_once, "true time", "glitch", 0),
        (remember_no_run, "once", "same hours again", 0),
        (remember_only_latest_run, "true time", "wrong year", 0),
        (hold_nothing_back, "once", "restore", 0),
        pytest.param(tell_no_runs, "once", "restore", 0, marks=pytest.mark.soak),
        (keep_lost_places, "no overlap", "silent group", 4),
    ],
)
def test_seed_of_a_calendar_passes_until_a_fault_is_planted(plant, promise, scene, seed, monkeypatch):
    assert run_calendars(seed, **CALENDAR_SCENES[scene])
    plant(monkeypatch)
    with pytest.raises(BrokenPromise) as caught:
        run_calendars(seed, **CALENDAR_SCENES[scene])
    assert promise in caught.value.promises
