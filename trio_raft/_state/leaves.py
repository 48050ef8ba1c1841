"""Converts *leaves*, the values without parts, such as a ``Decimal``, to what a snapshot stores, and back.

Each is stored as one plain value: the same as in a command (``_values/plain.py``), where that suffices.
"""

import datetime
import enum
import ipaddress
import pathlib
import re
import struct
import uuid
import zoneinfo
from collections.abc import Callable
from decimal import Decimal
from fractions import Fraction
from operator import attrgetter
from typing import Any, cast

import attrs
import msgpack

from trio_raft._state import zones
from trio_raft._state.graph import Form
from trio_raft._values.library import library_shape
from trio_raft._values.plain import Budget, has_plain_values
from trio_raft._values.strict import require

_MICROSECOND = datetime.timedelta(microseconds=1)
_COMPLEX = struct.Struct("<dd")


@attrs.frozen
class Leaf:
    """Converts the values of one class to plain values and back."""

    to_plain: Callable[[Any], Any]
    """Converts a value to the primitive that is stored.  Raises ValueError for a value that cannot be saved."""
    from_plain: Callable[[Any], Any]
    """Converts a stored primitive back to the value.  May raise any exception for an invalid one."""
    form: Form = Form.VALUE


def _from(plain: type, make: Callable[[Any], Any]) -> Callable[[Any], Any]:
    def from_plain(value: Any) -> Any:
        if value.__class__ is not plain:
            require(value, plain)
        return make(value)

    return from_plain


def _clock_text(value: datetime.datetime | datetime.time) -> str:
    """Format a datetime or time as ISO 8601, followed after spaces by what that format lacks.

    The additions are the ``fold``, and either the key of a ``ZoneInfo`` or ``=`` and the name of a ``timezone``.
    """
    zone = value.tzinfo
    if isinstance(zone, zoneinfo.ZoneInfo) and zone.key:
        return f"{value.replace(tzinfo=None).isoformat()} {value.fold} {zone.key}"
    if zone is not None and value.utcoffset() is None:
        raise ValueError("its time zone has no offset")
    if isinstance(zone, datetime.timezone) and (name := _own_name(zone)):
        return f"{value.isoformat()} {value.fold} {name}"
    return f"{value.isoformat()} 1 " if value.fold else value.isoformat()


def _own_name(zone: datetime.timezone) -> str:
    """Return ``=`` and the name that the program gave to ``zone``, or an empty string if it gave none."""
    name = zone.tzname(None)
    return "" if zone is datetime.UTC or name == datetime.timezone(zone.utcoffset(None)).tzname(None) else f"={name}"


def _clock(kind: Any) -> Leaf:
    def from_text(text: str) -> Any:
        if " " not in text:
            return kind.fromisoformat(text)
        local, fold, zone = text.split(" ", 2)
        value = kind.fromisoformat(local).replace(fold=int(fold))
        if zone.startswith("="):
            return value.replace(tzinfo=datetime.timezone(value.utcoffset(), zone[1:]))
        return value.replace(tzinfo=zoneinfo.ZoneInfo(zone)) if zone else value

    return Leaf(_clock_text, _from(str, from_text))


def _key_of(zone: zoneinfo.ZoneInfo) -> str:
    if not zone.key:
        raise ValueError("it has no key")
    return zone.key


def _integers(kind: Callable[..., Any], parts: Callable[[Any], tuple[int, ...]]) -> Leaf:
    """Make a converter that stores a value of ``kind`` as a string of the integers that ``parts`` returns.

    They are in hexadecimal, because Python limits the length of integers written in decimal.
    """
    return Leaf(
        lambda value: " ".join(map(hex, parts(value))),
        _from(str, lambda text: kind(*(int(each, 16) for each in text.split()))),
    )


def _pattern(data: bytes) -> re.Pattern[Any]:
    text, flags = cast("list[Any]", msgpack.unpackb(data, unicode_errors="surrogatepass"))
    return re.compile(text, flags & ~re.DEBUG.value)


_TIME = _clock(datetime.time)

_AS_TEXT: list[Any] = [
    Decimal,
    *(pathlib.PurePosixPath, pathlib.PureWindowsPath, pathlib.PosixPath),
    *(getattr(ipaddress, f"IPv{version}{name}") for version in (4, 6) for name in ("Address", "Network", "Interface")),
]

LEAVES: dict[type, Leaf] = {
    **{kind: Leaf(str, _from(str, kind)) for kind in _AS_TEXT},
    bytearray: Leaf(bytes, _from(bytes, bytearray)),
    complex: Leaf(lambda value: _COMPLEX.pack(value.real, value.imag), lambda data: complex(*_COMPLEX.unpack(data))),
    range: _integers(range, attrgetter("start", "stop", "step")),
    Fraction: _integers(Fraction, Fraction.as_integer_ratio),
    uuid.UUID: Leaf(attrgetter("bytes"), _from(bytes, lambda data: uuid.UUID(bytes=data))),
    datetime.datetime: _clock(datetime.datetime),
    datetime.time: _TIME,
    datetime.date: Leaf(datetime.date.isoformat, datetime.date.fromisoformat),
    datetime.timedelta: Leaf(
        lambda value: str(value // _MICROSECOND), _from(str, lambda text: int(text) * _MICROSECOND)
    ),
    datetime.timezone: Leaf(
        lambda zone: _clock_text(datetime.time(tzinfo=zone)), lambda text: _TIME.from_plain(text).tzinfo
    ),
    zoneinfo.ZoneInfo: Leaf(_key_of, _from(str, zoneinfo.ZoneInfo)),
    re.Pattern: Leaf(
        lambda value: msgpack.packb([value.pattern, value.flags], unicode_errors="surrogatepass"), _pattern
    ),
}

_CLOCKS = {datetime.datetime, datetime.time}

_SETTLED = {*_AS_TEXT, complex, range, Fraction, uuid.UUID, datetime.date, datetime.timedelta}
"""The scalar types whose values are immutable and can always be saved."""

_PLAIN_OF: dict[Any, Callable[[Any], Any]] = {
    str: str.__str__,
    bytes: lambda value: bytes.__getitem__(value, slice(None)),
    int: int.__int__,
    float: float.__float__,
}
"""For each primitive type, a function that converts a subclass's instance to it without calling an override."""


def leaf_of(kind: Any) -> Leaf | None:
    """Return the converter that stores instances of ``kind`` as one primitive each; None if they are not scalars."""
    if kind in LEAVES:
        return LEAVES[kind]
    if issubclass(kind, enum.Enum):
        return _members(kind)
    if shape := library_shape(kind):
        return Leaf(lambda value: shape.encode(value, Budget()), lambda plain: shape.structure(plain, None))
    for base, to_plain in _PLAIN_OF.items():
        if issubclass(kind, base) and kind is not bool:
            return Leaf(to_plain, _from(base, lambda plain: base.__new__(kind, plain)))  # noqa: B023
    return None


def can_wait(kind: type, values: list[Any]) -> bool:
    """May converting ``values`` for a snapshot be deferred, because it cannot fail or give another result later?"""
    return kind in _SETTLED or (kind in _CLOCKS and zones.are_standard(values))


def _members(kind: Any) -> Leaf:
    """Make the converter for an enum.  Members are stored by value if all values are str, bytes or int; else by name.

    Only a ``Flag`` may have values that no member declares.
    """
    if issubclass(kind, enum.Flag):
        return Leaf(attrgetter("_value_"), _from(int, kind))
    is_by_value = has_plain_values(kind)
    plain_of = attrgetter("_value_" if is_by_value else "_name_")
    members = {plain_of(each): each for each in kind} if is_by_value else dict(kind.__members__)

    def to_plain(member: Any) -> Any:
        if kind.__members__.get(member._name_) is not member:
            raise ValueError("it is no declared member")
        return plain_of(member)

    return Leaf(to_plain, members.__getitem__, Form.VALUE if is_by_value else Form.NAME)
