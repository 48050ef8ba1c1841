"""Shrinks a failure: it leaves out steps, slots, changes and parts of types, as long as the same fault remains."""

from contextlib import suppress

from tests.deploys import model
from tests.deploys.changes import Inapplicable
from tests.deploys.model import Type, with_item

MOST_TRIALS = 200


def shrink(failure, judge):
    judge = judge.for_fault(failure.fault)
    tried = set()
    for candidates in (_shorter, _simpler, _sparser, _simpler):
        position = 0
        while len(tried) < MOST_TRIALS and (rest := [*candidates(failure.deploy)][position:]):
            smaller = None if rest[0] in tried else _same_fault(rest[0], failure.fault, judge)
            tried.add(rest[0])
            if smaller:
                failure = smaller
            else:
                position += 1
    return failure


def _same_fault(deploy, fault, judge):
    with suppress(Inapplicable):
        return next((each for each in judge.failures(deploy) if each.fault == fault), None)
    return None


def _steps_of(deploy):
    """A failure has only one kind."""
    return deploy.lone_steps or deploy.rolling_steps


def _with_steps(deploy, steps):
    return deploy._replace(**{"lone_steps" if deploy.lone_steps else "rolling_steps": tuple(steps)})


def _shorter(deploy):
    steps = _steps_of(deploy)
    return [_with_steps(deploy, steps[:end]) for end, step in enumerate(steps) if step.action == "restart"]


def _sparser(deploy):
    steps = _steps_of(deploy)
    return [_with_steps(deploy, with_item(steps, position)) for position in reversed(range(len(steps)))]


def _simpler(deploy):
    for position, slot in enumerate(deploy.slots if len(deploy.slots) > 1 else ()):
        steps = [_without_missed(step, slot.name) for step in _steps_of(deploy) if slot.name not in step.arguments]
        yield _with_steps(deploy._replace(slots=with_item(deploy.slots, position)), steps)
    for position, slot in enumerate(deploy.slots):
        for simpler in _simpler_slots(slot):
            if simpler != slot:
                yield deploy._replace(slots=with_item(deploy.slots, position, simpler))


def _without_missed(step, name):
    return step._replace(
        arguments=tuple(each for each in step.arguments if type(each) is not tuple or name not in each)
    )


def _simpler_slots(slot):
    yield slot._replace(mark=None)
    for path, kind in slot.type.walk():
        for simpler in _simpler_types(kind):
            yield slot._replace(type=slot.type.with_at(path, simpler))
    for place in slot.places:
        yield slot._replace(places=(place,))
    yield slot._replace(is_keyed=False)


def _simpler_types(kind):
    yield from kind.parts
    if kind.kind != "str":
        yield Type("int", mark=kind.mark)
    if kind.mark:
        yield kind._replace(mark=None)
        yield kind._replace(mark=kind.mark._replace(other=Type("str")))
    if kind.kind in model.RECORDS:
        for position in range(len(kind.parts)) if len(kind.parts) > 1 else ():
            yield kind._replace(parts=with_item(kind.parts, position), names=with_item(kind.names, position))
        yield kind._replace(kind="dataclass")
    yield kind._replace(declared="exactly")
    yield kind._replace(style="")
    yield kind._replace(has_defaults=False)
