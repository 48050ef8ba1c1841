"""A digest in parts, for a state whose classes may differ between the members, as they do during a deploy.

One hash cannot serve there.  With the fields that have their defaults, it tells apart a class that has gained a field.
Without them, it misses a default that has changed.  So each attribute and each field has a hash of its own:

    the part                            hashes                             one side may lack it
    an attribute                        its values, each with its place    if it has its default
    a field of a class in that          the same                           if all its values may be the default
    the name of such a class            the places of its instances        always, because it may be renamed
    the name of a member of an enum     its value                          always

A field's key does not depend on the name of its class, but on the places of the instances.

House rule: members compare these hashes, so any change to them needs a new ``RULES``.
"""

import enum
import struct
from collections import Counter
from collections.abc import Callable, Collection, Generator, Iterable, Iterator, Mapping
from functools import partial
from hashlib import blake2b
from typing import Any, NamedTuple, TypeVar
from zlib import crc32

import attrs

from trio_raft._values.classes import are_alike, declared_fields, is_record
from trio_raft._values.defaults import constant_defaults
from trio_raft._values.digest import Hasher, digest_of, record_parts, require_depth

K = TypeVar("K")

RULES = "p1"
"""Unlike any ``StateOnDisk.rules``."""

MOST_MEMBERS = 64
"""Of an enum whose names count."""

_NO_DEFAULT = object()
_ANY_DEFAULT = object()

_PLAIN = frozenset({str, int, bytes})

_LEAVES = Hasher(omits_defaults=False)

_PACKED = struct.Struct("6s6s?")


class Part(NamedTuple):
    hash: bytes
    is_optional: bool
    """May an equal state lack it?"""
    attribute: str = ""
    """To which it belongs.  Empty if there is none, or if that is not known."""


Parts = Mapping[bytes, Part]


@attrs.frozen
class StateInParts:
    """A captured state."""

    attributes: Mapping[str, object]
    at_default: Collection[str]
    """The names of some attributes."""
    rivals: Mapping[type, Collection[str]]
    """For a class, the names of those that share a union with it."""
    beside: object = None
    """What else the machine has, for one plain hash."""


def parts_of(state: StateInParts) -> Generator[None, None, tuple[Parts, str]]:
    """Also returns a hash of the names that occur.  Yields now and then.  Raises as ``digest_of``."""
    walker = _Walker()
    columns = [_Column(name, name, is_default=name in state.at_default) for name in state.attributes]
    for column, value in zip(columns, state.attributes.values(), strict=True):
        yield from walker.walk(value, 0, column, 0)
    summary = _Summary(state.rivals, walker.kinds)
    parts = dict(summary.parts(columns))
    if state.beside is not None:
        parts[b"beside"] = Part((yield from digest_of(state.beside))[:6], is_optional=False)
    return parts, _hash(summary.names, " ".join(sorted(state.attributes)).encode())[:4].hex()


def packed(parts: Parts) -> bytes:
    return b"".join(_PACKED.pack(key, part.hash, part.is_optional) for key, part in sorted(parts.items()))


def unpacked(data: bytes) -> Parts:
    whole = data[: len(data) - len(data) % _PACKED.size]
    return {key: Part(value, is_optional) for key, value, is_optional in _PACKED.iter_unpack(whole)}


def totals(states: Mapping[K, Parts]) -> dict[K, str]:
    """One hash for each state.  It leaves out an optional part that some lack, if the others agree on it."""
    everywhere: dict[bytes, list[Part]] = {}
    for parts in states.values():
        for key, part in parts.items():
            everywhere.setdefault(key, []).append(part)
    ignored = {
        key
        for key, found in everywhere.items()
        if len(found) < len(states) and all(each.is_optional and each.hash == found[0].hash for each in found)
    }
    return {
        owner: _hash(*(key + part.hash for key, part in sorted(parts.items()) if key not in ignored)).hex()
        for owner, parts in states.items()
    }


def changed_attributes(before: Parts, now: Parts) -> list[str]:
    """By the parts that both have."""
    return sorted({part.attribute for key, part in now.items() if key in before and before[key].hash != part.hash})


# ---------------------------------------------------------------------------------------------- walking a state


@attrs.define(eq=False)
class _Column:
    """All values of one attribute, or of one field at one path."""

    name: str
    attribute: str
    is_default: bool = True
    """Are they all?"""
    default: object = _NO_DEFAULT
    """Of a field.  ``_ANY_DEFAULT`` if it has one that is not known to be constant."""
    total: int = 0
    exact_keys: int | None = None
    """Of the sets and dicts whose keys have records, because a record is no part of a place."""
    kinds: "dict[type, _Kind]" = attrs.field(factory=dict[type, Any])
    above: "Mapping[type, _Kind]" = attrs.field(factory=dict[type, Any])
    """The records on the path.  Those inside them share their columns, or a tree would have some for each node."""


@attrs.define(eq=False)
class _Kind:
    """All instances of one record class or enum in one column."""

    places: int = 0
    values_of: Callable[[Any], list[object]] = list
    fields: list[_Column] = attrs.field(factory=list[_Column])
    others: dict[str, _Column] = attrs.field(factory=dict[str, _Column])
    """For what a record has beside its fields."""
    new_column: Callable[..., _Column] = _Column


class _Walker:
    """A *place* is the CRC-32 of the path to a value."""

    def __init__(self) -> None:
        self._hasher = Hasher(omits_defaults=False)
        self.kinds: set[type] = set()
        """The records and enums that the state has."""

    def walk(self, value: Any, place: int, column: _Column, depth: int) -> Generator[None, None, None]:
        if self._add_leaf(value, place, column):
            return
        require_depth(depth)
        if value.__class__ in self.kinds or is_record(value.__class__):
            yield from self._walk_record(value, place, column, depth + 1)
        elif self._hasher.is_opaque(value):
            column.total += _term((yield from Hasher(omits_defaults=True).of(value, depth)), place)
        else:
            yield from self._walk_collection(value, place, column, depth + 1)

    def _add_leaf(self, value: Any, place: int, column: _Column) -> bool:
        """False if the value has parts."""
        if value.__class__.__class__ is not type and isinstance(value, enum.Enum):  # The first test is quicker.
            self._kind_of(value, column).places += _term(b"m", place)
            data = _stored_form(value)
        elif (found := self._hasher.leaf(value)) is None:
            return False
        else:
            data = found
        column.total += crc32(data, place) ** 2
        return True

    def _walk_record(self, record: Any, place: int, column: _Column, depth: int) -> Generator[None, None, None]:
        kind = column.kinds.get(record.__class__) or self._kind_of(record, column)
        term = _term(b"r", place)
        column.total += term
        kind.places += term
        values = kind.values_of(record)
        for field, value in zip(kind.fields, values, strict=False):
            if field.is_default and field.default is not _ANY_DEFAULT:
                field.is_default = are_alike(value, field.default)
            if not self._add_leaf(value, place, field):
                yield from self.walk(value, crc32(b".%s;" % field.name.encode(), place), field, depth)
        if len(values) > len(kind.fields):
            yield from self._walk_others(kind, values[len(kind.fields) :], place, depth)

    def _walk_others(self, kind: _Kind, rest: list[Any], place: int, depth: int) -> Generator[None, None, None]:
        """The content of a base such as ``dict``; or a pydantic model's extra attributes, and then its private ones."""
        private: dict[str, object] = rest[1] if len(rest) > 1 else {}
        for name, value in {"": rest[0], **private}.items():
            column = kind.others.get(name) or kind.others.setdefault(name, kind.new_column(f"+{name}"))
            yield from self.walk(value, crc32(column.name.encode(), place), column, depth)

    def _walk_collection(self, value: Any, place: int, column: _Column, depth: int) -> Generator[None, None, None]:
        hasher = self._hasher
        layout = hasher.layout_of(value)
        column.total += _term(layout.label, place)
        has_records = False
        for number, item in enumerate(layout.parts(value)):
            if layout.is_ordered:
                inner = crc32(b"@%x;" % number, place)
            else:
                key, item = item  # noqa: PLW2901
                kinds: list[type] = []
                inner = crc32(self._key(key, kinds), place)
                if kinds:
                    has_records |= any(map(is_record, kinds))
                    yield from self.walk(key, crc32(b"k", inner), column, depth)
            if not self._add_leaf(item, inner, column):
                yield from self.walk(item, inner, column, depth)
            if hasher.is_pause_due():
                yield
        if has_records:
            column.exact_keys = (column.exact_keys or 0) + _term((yield from hasher.of(value, depth)), place)

    def _key(self, key: Any, kinds: list[type]) -> bytes:
        """Without the records, whose fields may change.  Appends their classes, and those of enums."""
        if key.__class__ not in _PLAIN and (isinstance(key, enum.Enum) or is_record(key.__class__)):
            kinds.append(key.__class__)
            return _stored_form(key) if isinstance(key, enum.Enum) else b"r"
        if (data := self._hasher.leaf(key)) is not None:
            return data
        layout = self._hasher.layout_of(key)
        items = [self._key(each, kinds) for each in layout.parts(key)]
        return b"(%s)" % b"".join(items if layout.is_ordered else sorted(items))

    def _kind_of(self, value: Any, column: _Column) -> _Kind:
        cls = value.__class__
        kind = column.kinds.get(cls) or column.above.get(cls)
        if kind is None:
            self.kinds.add(cls)
            kind = column.kinds[cls] = _Kind()
            if not isinstance(value, enum.Enum):
                names, kind.values_of = record_parts(cls)
                kind.new_column = partial(_Column, attribute=column.attribute, above={**column.above, cls: kind})
                defaults = _defaults_of(cls)
                kind.fields = [kind.new_column(name, default=defaults.get(name, _NO_DEFAULT)) for name in names]
        return kind


def _defaults_of(kind: type) -> dict[str, object]:
    """A field that the constructor does not take is derived from the others."""
    optional = [each.name for each in declared_fields(kind) if each.default or not each.parameter]
    return dict.fromkeys(optional, _ANY_DEFAULT) | constant_defaults(kind)


def _stored_form(member: enum.Enum) -> bytes:
    """An enum is stored by its value, so its names may change."""
    return _LEAVES.leaf(member.value) or member.name.encode()


def _term(data: bytes, place: int) -> int:
    """Sums do not depend on the order.  The square keeps two differences from cancelling, as CRCs would."""
    return crc32(data, place) ** 2


# ---------------------------------------------------------------------------------------------- from sums to parts


class _Summary:
    def __init__(self, rivals: Mapping[type, Collection[str]], kinds: Iterable[type]) -> None:
        self._rivals = rivals
        self.names = _hash(*sorted(repr(_names_in(kind)).encode() for kind in kinds))
        """Of all classes and their fields.  Only with the same, records have the same plain hash."""

    def parts(
        self, columns: Iterable[_Column], above: bytes = b"", *, is_optional: bool = False
    ) -> Iterator[tuple[bytes, Part]]:
        for column in columns:
            key = _hash(above, b".", column.name.encode())
            may_lack = is_optional or column.is_default
            yield _part(key, column.total, column, is_optional=may_lack)
            if column.exact_keys is not None:
                yield _part(_hash(key, b"keys", self.names), column.exact_keys, column)
            yield from self._of_names(key, column)
            places = Counter(kind.places for kind in column.kinds.values())
            for cls, kind in column.kinds.items():
                # In a set, all records have one place.
                name = cls.__name__.encode() if places[kind.places] > 1 else b""
                inner = _hash(key, b"%x;" % kind.places, name)
                yield from self.parts([*kind.fields, *kind.others.values()], inner, is_optional=may_lack)

    def _of_names(self, key: bytes, column: _Column) -> Iterator[tuple[bytes, Part]]:
        """A class without instances counts too.  That tells a class that was renamed from one that was not chosen."""
        places = {name: 0 for cls in column.kinds for name in self._rivals.get(cls, ())}
        for cls, kind in column.kinds.items():
            places[cls.__name__] = places.get(cls.__name__, 0) + kind.places
            if issubclass(cls, enum.Enum) and len(cls.__members__) <= MOST_MEMBERS:
                for name, member in cls.__members__.items():
                    value = crc32(_stored_form(member))
                    yield _part(_hash(key, f"{cls.__name__}.{name}".encode()), value, column)
        for name, total in places.items():
            yield _part(_hash(key, b"class", name.encode()), total, column)


def _names_in(kind: type) -> list[str]:
    return [kind.__name__, *(kind.__members__ if issubclass(kind, enum.Enum) else record_parts(kind)[0])]


def _part(key: bytes, total: int, column: _Column, *, is_optional: bool = True) -> tuple[bytes, Part]:
    return key[:6], Part(_hash(b"%x" % total)[:6], is_optional, column.attribute)


def _hash(*pieces: bytes) -> bytes:
    return blake2b(b"".join(pieces), digest_size=16).digest()
