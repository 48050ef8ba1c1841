"""Subclasses of the plain types are stored as their base, unless that would lose data.

The classes here behave as those of Django and its REST framework do, which these tests do not need.
"""

import dataclasses
import enum
import math
from collections import Counter, OrderedDict, defaultdict
from typing import Any, Generic, TypeVar

import attrs
import pydantic
import pytest

from tests.support.extent import extent
from trio_raft.store import InvalidArgument, Push, Put
from trio_raft.store._client.values import pack
from trio_raft.testing import MemoryStore

T = TypeVar("T")


class Safe(str):
    __slots__ = ()

    def __str__(self):
        return self


class Size(str, enum.Enum):  # noqa: UP042 (its str() is not its value)
    SMALL = "s"

    def __init__(self, _):
        self.label = "Small"


class Level(enum.IntEnum):
    HIGH = 2


class Returned(dict):
    def __init__(self, **items):
        super().__init__(items)
        self.serializer = object()

    def __reduce__(self):
        return dict, (dict(self),)


class Query(dict):
    def __getitem__(self, key):
        return super().__getitem__(key)[-1]


class Errors(list):
    def __iter__(self):
        return iter(["required"])


class Money(int):
    def __init__(self, _):
        self.currency = "EUR"


class Tagged(str):
    __slots__ = ("tag",)

    def __init__(self, _):
        self.tag = 1


class Promise:
    pass


@dataclasses.dataclass
class Box(Generic[T]):
    it: T


def sub(value):
    return type("Sub", (type(value),), {})(value)


def moved():
    value = OrderedDict(a=1, b=2)
    value.move_to_end("a")
    return value


def records(kind, value):
    yield dataclasses.make_dataclass("Data", [("it", kind)])(value)
    yield attrs.make_class("Attrs", {"it": attrs.field(type=kind)})(value)
    yield pydantic.create_model("Model", it=(kind, ...)).model_construct(it=value)
    yield Box(value)


@pytest.mark.parametrize(
    ("value", "plain", "kind"),
    [
        (Safe("<p>"), "<p>", str),
        (Size.SMALL, "s", str | None),
        (Level.HIGH, 2, int),
        (Level.HIGH, 2, Any),
        (sub(0.5), 0.5, float),
        (sub(b"\xff"), b"\xff", bytes),
        (sub([Safe("a")]), ["a"], list[str]),
        (defaultdict(list, a=[Level.HIGH]), {"a": [2]}, dict[str, list[int]]),
        (Counter[str]("aab"), {"a": 2, "b": 1}, dict[str, int]),
        (moved(), {"b": 2, "a": 1}, dict[str, int]),
        (Returned(a=moved()), {"a": {"b": 2, "a": 1}}, Any),
        ({Size.SMALL: 1, Safe("b"): Safe("c")}, {"s": 1, "b": "c"}, dict[str, Any]),
    ],
)
def test_a_subclass_is_stored_as_its_base(value, plain, kind):
    assert pack(value, "k") == pack(plain, "k")
    assert pack({"a": [value, Box(1), value]}, "k") == pack({"a": [plain, {"it": 1}, plain]}, "k")
    for record in records(kind, value):
        if type(plain) is not bytes or not isinstance(record, pydantic.BaseModel):
            assert pack(record, "k") == pack({"it": plain}, "k")


@pytest.mark.parametrize(
    ("value", "problem"),
    [
        (Query(a=[1, 2]), "Query holds other items than it shows"),
        (Errors(), "Errors holds other items than it shows"),
        (Money(5), "Money would lose its attribute 'currency'"),
        (Tagged("a"), "Tagged would lose its attribute 'tag'"),
        (type("__proxy__", (Promise,), {})(), r"lazy text.* str\(\)"),
    ],
)
def test_what_would_lose_data_is_refused_with_its_place(value, problem):
    with pytest.raises(TypeError, match=rf"'k' cannot be stored: \['a'\]\[1\]: .*{problem}"):
        pack(defaultdict(list, a=[0, value]), "k")
    for record in records(Any, value):
        with pytest.raises(InvalidArgument, match=f"it.*{problem}"):
            pack(record, "k")


def test_the_limits_apply_to_subclasses(monkeypatch):
    # The cycle is followed until it has so many bytes.
    monkeypatch.setattr("trio_raft.store._client.values.VALUE_BYTES", extent(16 << 10, 1 << 20))
    cycle = defaultdict(list)
    cycle["a"] = cycle["b"] = cycle
    huge = Safe("x" * (2 << 20))
    for value in (cycle, huge, Box(huge), [Safe("x" * 500_000)] * 100_000, sub(math.nan), sub(2**64), [sub(1), 2**64]):
        with pytest.raises(InvalidArgument):
            pack(value, "k")
    with pytest.raises(TypeError, match="each key of a dict"):
        pack(Counter([1]), "k")


@pytest.mark.real_clock
@pytest.mark.parametrize("name", [Size.SMALL, Safe("s")])
def test_a_subclass_names_keys_queues_and_locks(name):
    with MemoryStore() as store:
        store.commit([Put(name, name, ttl=Level.HIGH), Push(name, name)], expect={name: None})
        (item,) = store.list(name, limit=Level.HIGH).items
        assert (item, type(item.key), type(item.value)) == (store.get(name), str, str)
        with store.lock(name, limit=Level.HIGH), store.take(name) as job:
            assert (len(store.holders("s")), store.get_job(job.id).queue, job.value) == (1, "s", "s")
        with pytest.raises(TypeError, match=r"str\(\)"):
            store.get(Promise())
