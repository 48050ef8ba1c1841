"""Numbers and times in the state of a replicated class.

A command may be refused or converted before it is logged.  A state exists already, and a restored replica must go on
exactly as the others do.  So these keep more than the shapes of commands:

    int        any size, because a sum may outgrow the 64 bits of msgpack
    float      an int that stands for it
    datetime   the key of a ``ZoneInfo``; and it may be naive
"""

import datetime
import zoneinfo
from typing import Any, cast

import msgpack

from trio_raft._values.plain import PRIMITIVES, Budget, Shape
from trio_raft._values.strict import require

_LOWEST, _HIGHEST = -(1 << 63), (1 << 64) - 1


def _encode_integer(value: Any, _: Budget) -> Any:
    if type(value) is not int:
        require(value, int)
    if _LOWEST <= value <= _HIGHEST:
        return value
    return cast("Any", msgpack).ExtType(0, value.to_bytes(value.bit_length() // 8 + 1, signed=True))


def long_integer_in(_code: int, data: bytes) -> int:
    """Decode an integer beyond 64 bits from a msgpack extension.  This is the ``ext_hook`` for unpacking."""
    return int.from_bytes(data, signed=True)


def _encode_real(value: Any, budget: Budget) -> Any:
    return _encode_integer(value, budget) if type(value) is int else _real(value, None)


def _real(value: Any, _: Any) -> Any:
    if type(value) is not int:
        require(value, float)
    return value


def _encode_datetime(value: Any, budget: Budget) -> Any:
    """Encode a datetime as ISO 8601; with a ``ZoneInfo``, as its local time, fold and zone key, separated by spaces."""
    require(value, datetime.datetime)
    budget.spend(20, 3)
    zone = value.tzinfo
    if isinstance(zone, zoneinfo.ZoneInfo) and zone.key:
        return f"{value.replace(tzinfo=None).isoformat()} {value.fold} {zone.key}"
    return value.isoformat()


def _datetime(text: Any, _: Any) -> Any:
    require(text, str)
    if " " not in text:
        return datetime.datetime.fromisoformat(text)
    local, fold, key = text.split(" ", 2)
    return datetime.datetime.fromisoformat(local).replace(tzinfo=zoneinfo.ZoneInfo(key), fold=int(fold))


STATE_LEAVES: dict[Any, Shape] = {
    int: Shape(_encode_integer, PRIMITIVES[int].structure, is_key=True),
    float: Shape(_encode_real, _real, frozenset([float, int])),
    datetime.datetime: Shape(_encode_datetime, _datetime, is_key=True),
}
