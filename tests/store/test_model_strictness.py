"""A pydantic model is read as strictly as a dataclass, and still reads what it writes or converts itself."""

import dataclasses
import enum
import sys
from datetime import UTC, date, datetime, timedelta
from decimal import Decimal
from ipaddress import IPv4Address
from pathlib import Path
from typing import Annotated, Any, Literal
from uuid import UUID

import pydantic
import pytest

from trio_raft.store import InvalidArgument
from trio_raft.store._client.values import pack, unpack
from trio_raft.store._typed.values import check_value_type, from_plain

NOON = datetime(2030, 1, 2, 12, tzinfo=UTC)


class Level(enum.IntEnum):
    LOW = 1


@dataclasses.dataclass
class Inner:
    a: int


def model(kind, *, is_prepared=False):
    validators = {"first": pydantic.model_validator(mode="before")(lambda data: data)} if is_prepared else {}
    return pydantic.create_model("Model", it=(kind, ...), __validators__=validators)


def read(plain, cls):
    try:
        return repr(from_plain(plain, cls, "it").it)
    except InvalidArgument:
        return "refused"


SCALARS = [1, True, 1.0, "1", b"1", None, "2030-01-02", "2030-01-02T00:00:00", b"0123456789abcdef"]
PLAIN = [*SCALARS, [1], ["1"], [True], {"1": 1}, {"1.0": 1}, {"a": "1"}, {"a": 1, "new": 2}, {}]
KINDS = [int, float, bool, str, Level, Level | None, Decimal, datetime, date, timedelta, UUID, Path, IPv4Address]


@pytest.mark.parametrize("kind", [*KINDS, int | date, set[int], tuple[int, ...], dict[int, int], Inner], ids=str)
def test_a_model_reads_what_a_dataclass_reads(kind):
    cls, plain_model = dataclasses.make_dataclass("Data", [("it", kind)]), model(kind)
    prepared, outer = model(kind, is_prepared=True), pydantic.create_model("Outer", it=(list[plain_model], ...))
    for plain in PLAIN:
        expected = read({"it": plain}, cls)
        assert read({"it": plain}, plain_model) == expected, plain
        assert read({"it": plain, "binary": b"\xff"}, plain_model) == expected, plain
        assert (read({"it": [{"it": plain}]}, outer) == "refused") == (expected == "refused"), plain
        if kind != dict[int, int]:  # Its validator may have converted the keys.
            assert read({"it": plain}, prepared) == expected, plain
    assert read({}, plain_model) == read({}, cls) == "refused"


@pytest.mark.parametrize("is_prepared", [False, True])
def test_a_bool_is_no_literal_number(is_prepared):
    assert [read({"it": plain}, model(Literal[1], is_prepared=is_prepared)) for plain in (1, True)] == ["1", "refused"]


@pytest.mark.parametrize("is_prepared", [False, True])
@pytest.mark.parametrize(
    ("kind", "value"),
    [
        (int | date, NOON.date()),
        (tuple[datetime, Level, timedelta], (NOON, Level.LOW, timedelta(days=400))),
        (dict[tuple[int, ...] | int, frozenset[date]], {1: frozenset([date.min, date.max])}),
        (bytes, b"text"),
        (Annotated[int, pydantic.PlainSerializer(str)], 2**70),
        (Annotated[Decimal, pydantic.PlainSerializer(float)], Decimal("0.5")),
        (Annotated[datetime, pydantic.PlainSerializer(lambda time: int(time.timestamp()))], NOON),
    ],
)
def test_a_model_reads_its_own_form_also_beside_new_fields(kind, value, is_prepared):
    cls = model(kind, is_prepared=is_prepared)
    assert from_plain(unpack(pack(cls(it=value), "k")) | {"new": 1}, cls, "it").it == value


def test_the_validators_of_a_program_may_convert():
    class Migrated(pydantic.BaseModel):
        count: int
        days: list[Annotated[datetime, pydantic.BeforeValidator(datetime.fromisoformat)]]

        @pydantic.field_validator("count", mode="before")
        @classmethod
        def convert(cls, value):
            return int(value)

    class Prepared(pydantic.BaseModel):
        pair: tuple[int, int]

        @pydantic.model_validator(mode="before")
        @classmethod
        def convert(cls, data):
            return {"pair": [*map(int, data["pair"])]}

    found = from_plain({"count": "5", "days": ["2030-01-02"]}, Migrated, "it")
    assert (found.count, found.days[0].day) == (5, 2)
    assert from_plain({"pair": ["1", "2"]}, Prepared, "it").pair == (1, 2)


@pytest.mark.skipif(sys.version_info >= (3, 14), reason="pydantic.v1 does not support Python 3.14")
def test_a_model_of_pydantic_1_names_the_version_that_is_needed():
    old = pytest.importorskip("pydantic.v1").create_model("Old", number=(int, 1))
    with pytest.raises(TypeError, match=r"pydantic 2\.10 or newer"):
        pack([old()], "k")
    with pytest.raises(TypeError, match=r"pydantic 2\.10 or newer"):
        check_value_type(list[old])
    with pytest.raises(InvalidArgument, match=r"pydantic 2\.10 or newer"):
        pack(dataclasses.make_dataclass("Data", [("it", Any)])(old()), "k")
