"""Errors arrive whole when a process pool pickles them, or a program copies them."""

import copy
import dataclasses
import gc
import inspect
import pickle
import weakref
from pathlib import Path

import attrs
import pytest

import trio_raft
from trio_raft import Rejected, abc, aio, monitoring, recovery, store, sync, testing
from trio_raft._errors import MAX_CACHED_CLASSES, fields_of

PUBLIC = [
    getattr(module, name)
    for module in (trio_raft, abc, aio, monitoring, recovery, store, sync, testing)
    for name in module.__all__
]
SAMPLES = {int: 7, float: 1.5, bool: True, Path: Path("data"), BaseException: OSError(5, "broken")}

every_way = pytest.mark.parametrize(
    "duplicate",
    [copy.copy, copy.deepcopy, lambda error: pickle.loads(pickle.dumps(error))],
    ids=["copy", "deepcopy", "pickle"],
)


class Full(ValueError, Rejected):
    def __init__(self, room, *, free):
        super().__init__(f"{room} has {free} seats")
        self.free = free


@attrs.frozen
class Slotted(Rejected):
    free: int


@dataclasses.dataclass(frozen=True)
class Frozen(Rejected):
    free: int


class OwnWay(Rejected):
    def __reduce__(self):
        kind, _, *state = super().__reduce__()
        return kind, ("own",), *state


def with_subclasses(kind):
    """A caller also gets the private subclasses of a public error."""
    yield kind
    for each in kind.__subclasses__():
        if each.__module__.startswith("trio_raft"):
            yield from with_subclasses(each)


def sample_of(kind):
    if not inspect.isfunction(kind.__init__):
        return kind("text")
    _, *parameters = inspect.signature(kind.__init__).parameters.values()
    needed = [each for each in parameters if each.default is each.empty and each.kind is not each.VAR_POSITIONAL]
    return kind(**{each.name: SAMPLES.get(each.annotation, each.name) for each in needed})


def described(error):
    return type(error), str(error), error.args, {name: repr(value) for name, value in fields_of(error).items()}


@every_way
def test_every_public_error_arrives_whole(duplicate):
    public = [each for each in PUBLIC if isinstance(each, type) and issubclass(each, BaseException)]
    assert len(public) >= 35
    for kind in {each for base in public for each in with_subclasses(base)}:
        error = sample_of(kind)
        error.add_note("a note")
        assert described(duplicate(error)) == described(error)


@every_way
@pytest.mark.parametrize("error", [Full("hall", free=2), Slotted(free=2), Frozen(free=2)], ids=repr)
def test_a_programs_rejection_arrives_whole(duplicate, error):
    assert described(duplicate(error)) == described(error)


@every_way
def test_a_field_may_refer_to_its_error(duplicate):
    error = Rejected("sold out")
    error.order = {"error": error}
    twin = duplicate(error)
    assert twin.order["error"] is (error if duplicate is copy.copy else twin)


@every_way
def test_a_programs_own_reduce_stays_in_force(duplicate):
    assert duplicate(OwnWay("other")).args == ("own",)


@pytest.mark.parametrize("hash_of_class", [None, lambda _: 0], ids=["unhashable", "all equal"])
def test_fields_are_found_whatever_the_metaclass(hash_of_class):
    metaclass = type("Meta", (type,), {"__eq__": lambda *_: True, "__hash__": hash_of_class})
    for body in {}, {"__slots__": ("count",)}:
        error = metaclass("Odd", (Rejected,), body)()
        error.count = 3
        assert fields_of(error) == {"count": 3}


def test_copying_keeps_a_bounded_number_of_classes_alive():
    alive = weakref.WeakSet()
    for _ in range(2 * MAX_CACHED_CLASSES):
        kind = type("Passing", (Rejected,), {})
        alive.add(kind)
        copy.copy(kind())
    gc.collect()
    assert len(alive) <= MAX_CACHED_CLASSES
