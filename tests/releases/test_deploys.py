"""The drawn deploys of ``tests/deploys/`` keep the rules, and work wherever they work on the last release."""

import os

import pytest

from tests.deploys import trial
from tests.deploys.drawing import draw
from tests.deploys.release import open_release
from tests.deploys.shrinking import shrink
from tests.deploys.trial import Fault
from tests.deploys.verdicts import Judge
from tests.support.releases import LAST, NoHistory


def running(commit):
    try:
        with open_release(commit) as run:
            yield run
    except NoHistory as error:
        (pytest.fail if os.environ.get("CI") else pytest.skip)(str(error))


@pytest.fixture(scope="module")
def on_last_release():
    yield from running(LAST)


@pytest.fixture(scope="module")
def on_release():
    """0.8.0, which has these faults."""
    yield from running("9445ab2f")


FAULTS_OF_RELEASE = {3518: Fault.STOPPED, 3963: Fault.PAST_CHANGED, 441: Fault.FENCED}
"""In these seeds, a date becomes optional, a dict gets its types, and a defaultdict becomes a Counter."""


@pytest.mark.parametrize("seed", [*range(6), *FAULTS_OF_RELEASE])
def test_a_drawn_deploy_keeps_the_rules(on_last_release, seed):
    failures = Judge(trial.run, on_last_release).failures(draw(seed))
    assert not failures, f"To shrink it: python -m tests.deploys --seeds {seed}:{seed + 1}\n{failures[0]}"


@pytest.mark.soak
@pytest.mark.parametrize(("seed", "fault"), FAULTS_OF_RELEASE.items())
def test_the_generator_finds_a_fault_of_the_release(on_release, seed, fault):
    assert fault in [each.fault for each in Judge(on_release).failures(draw(seed))]


@pytest.mark.soak
def test_a_deploy_that_works_only_on_the_other_code_is_a_regression(on_release):
    swapped = Judge(on_release, trial.run, is_quick=True)
    assert Fault.REGRESSION in [each.fault for each in swapped.failures(draw(441)._replace(lone_steps=()))]


@pytest.mark.soak
def test_a_failure_shrinks_to_two_small_classes(on_release):
    judge = Judge(on_release)
    [failure] = judge.failures(draw(3963)._replace(rolling_steps=()))
    small = shrink(failure, judge)
    assert (small.fault, len(small.deploy.slots), len(small.changes)) == (Fault.PAST_CHANGED, 1, 2)
    assert [step.action for step in small.deploy.lone_steps] == ["write", "restart"]
    assert str(small).count("class App(") == 2
