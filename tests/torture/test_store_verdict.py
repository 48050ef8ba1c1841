"""The judge of the store's torture run accepts a correct run, and names each fault that is planted in it."""

from itertools import count

import pytest

from tests.torture.store_load import BURST_KEYS, BURST_TOTAL, FIRST_REVISION
from tests.torture.store_verdict import check_end, compare, count_handovers


class Story:
    """The notes of some users, and the history of the store that they used."""

    def __init__(self):
        self.notes, self.history, self.items = [], [], {}
        self._clock = count()

    def note(self, what, who="client-1", **fields):
        self.notes.append({"what": what, "who": who, "time": next(self._clock), **fields})

    def apply(self, key, value, counter=None):
        changes = {key: value} | ({counter: self.items.get(counter, 0) + 1} if counter else {})
        self.items |= changes
        revision = f"{1:016x}-{len(self.history) + 1:016x}"
        puts = [["put", *change] for change in changes.items()]
        self.history.append({"what": "history", "revision": revision, "changes": puts})
        return revision

    def write(self, value, kind, key, counter=None, *, times=1, is_answered=True, **more):
        self.note("begin", id=value, kind=kind, key=key, **more)
        revisions = [self.apply(key, value, counter) for _ in range(times)]
        if is_answered:
            self.note("end", id=value, outcome="done", result=revisions[0] if revisions else FIRST_REVISION)

    def burst(self, value, **how):
        self.write(value, "burst", f"{BURST_KEYS}0", BURST_TOTAL, **how)

    def push(self, job):
        self.write(job, "push", "pushed", delay=0)

    def finish(self, value, job, **how):
        self.write(value, "finish", "finished", "finishes", job=job, **how)

    def hold(self, who, token, lock="mutex", asked=0):
        self.note("held", who, lock=lock, token=token, asked=asked)

    def dump(self):
        revision = self.history[-1]["revision"]
        final = {"what": "final", "first": FIRST_REVISION, "revision": revision, "items": dict(self.items)}
        return [{"who": "n1", "time": 0, **note} for note in (final, *self.history)]

    def after_fault(self):
        lost, problems = compare(self.notes, {"n1": self.dump()})
        return lost, {problem.partition(" (")[0] for problem in problems}

    def at_end(self):
        return {problem.partition(":")[0] for problem in check_end(self.notes + self.dump())}


@pytest.fixture
def story():
    """A correct beginning: writes with and without an answer, a handover, and a job."""
    story = Story()
    story.burst("answered")
    story.burst("applied", is_answered=False)
    story.burst("not applied", is_answered=False, times=0)
    for who, token in [("client-1", "1"), ("client-1", "1"), ("client-2", "2"), ("client-2", "2")]:
        story.hold(who, token)
    story.push("job")
    story.finish("receipt", "job")
    return story


def test_correct_run_has_no_problem(story):
    assert story.after_fault() == (0, set())
    assert story.at_end() == set()


def test_write_that_one_member_lacks_is_lost(story):
    behind = story.dump()
    story.burst("second")
    story.push("second job")
    lost, problems = compare(story.notes, {"n1": story.dump(), "n2": behind, "n3": story.dump()})
    assert lost == 2
    assert [problem.partition(":")[0] for problem in problems] == ["lost (n2)"]


def test_key_that_a_member_has_only_in_its_history(story):
    del story.items["pushed"]
    assert story.after_fault() == (0, {"history"})


def test_write_that_was_applied_twice(story):
    story.burst("twice", times=2)
    assert story.after_fault() == (0, {"writes", "counted once"})


def test_write_that_was_applied_in_part(story):
    story.write("without its counter", "burst", f"{BURST_KEYS}0")
    assert story.after_fault() == (0, {"counted once"})


def test_holder_that_passes_check_after_the_next_one(story):
    story.hold("client-1", "1")
    assert story.after_fault() == (0, {"exclusion"})
    assert story.at_end() == {"exclusion"}


def test_third_holder_of_a_lock_for_two(story):
    for who, token in [("n1", "3"), ("n2", "4"), ("n1", "3")]:
        story.hold(who, token, "pair")
    assert story.after_fault() == (0, set())
    for who, token in [("n3", "5"), ("n2", "4"), ("n1", "3")]:
        story.hold(who, token, "pair")
    assert story.after_fault() == (0, {"exclusion"})


@pytest.mark.parametrize("token", ["0", "2"])
def test_token_that_does_not_grow(story, token):
    story.hold("client-1", token)
    assert story.after_fault() == (0, {"tokens"})


def test_fenced_write_of_an_earlier_holder(story):
    story.write("new", "fenced", "fenced/mutex", token="2")
    story.write("old", "fenced", "fenced/mutex", token="1")
    assert story.after_fault() == (0, {"fencing"})


def test_job_that_never_reached_a_worker(story):
    story.push("forgotten")
    assert story.at_end() == {"no job lost"}


@pytest.mark.parametrize("is_answered", [True, False])
def test_job_that_was_finished_twice(story, is_answered):
    story.finish("second receipt", "job", is_answered=is_answered)
    assert story.at_end() == {"finished once"}


def test_only_a_contended_lock_counts_as_handed_over(story):
    assert count_handovers(story.notes) == 1
    story.hold("client-2", "3")
    story.hold("client-1", "4", asked=1000)
    assert count_handovers(story.notes) == 1
