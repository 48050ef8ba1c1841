"""Keeps the sums in the digest of an attribute, and turns them into parts (``_values/digest_parts.py``).

An attribute has a ``Sum``.  Each class in it has an ``Instances``, which has a ``Sum`` for each field, and so on.

A single sum would not do: during a deploy, one member's class may have a field that another's lacks.
"""

import enum
from collections import Counter
from collections.abc import Iterable, Iterator
from functools import lru_cache
from typing import Any, NamedTuple

import attrs

from trio_raft._state.declared import Declared
from trio_raft._state.layouts import layout_of
from trio_raft._values import classes
from trio_raft._values.defaults import constant_defaults
from trio_raft._values.digest import Hasher, record_parts
from trio_raft._values.digest_parts import Part, short_hash

PRIME = (1 << 61) - 1

MOST_MEMBERS = 64
"""Of an enum whose names count."""

DEEPEST_PATH = 4
"""Classes inside each other whose fields have sums for each path.  Deeper ones share them, so parts stay few."""

MOST_PATHS = 300
"""Of classes in one attribute.  Classes that all refer to each other have far more paths than objects."""


class TooManyPaths(Exception):
    """Says that an attribute has over ``MOST_PATHS`` paths of classes, so it must be summed again without paths."""


@attrs.define(eq=False)
class Sum:
    """Adds up the hashes of all values of one attribute, or of one field at one path of classes."""

    name: str
    owner: "Instances | None" = None
    is_default: bool = True
    """May they all be?"""
    total: int = 0
    beside: Counter[bytes] = attrs.field(factory=Counter[bytes])
    """What an equal state may lack, such as the order of an ``OrderedDict``, which may have been a ``dict``."""
    exact: Counter[bytes] = attrs.field(factory=Counter[bytes])
    """The same, but only comparable if all classes have the same fields."""
    ordered: int = 0
    """The weight of its ordered dicts."""
    classes: "dict[str, Instances]" = attrs.field(factory=dict[str, Any])


@attrs.define(eq=False)
class Instances:
    """Gathers the instances of one record class or enum in one sum, and has a sum for each of their fields."""

    cls: Any
    path: "dict[str, Instances]"
    """By label, up to these.  A class that recurs shares their sums, or a tree would have some for each node."""
    weight: int = 0
    fields: dict[str, Sum] = attrs.field(factory=dict[str, Sum])

    def field(self, name: str, *, is_default: bool) -> Sum:
        found = self.fields.get(name) or self.fields.setdefault(name, Sum(name, self))
        if not is_default and found.is_default:
            found.is_default = name in _optional_fields(self.cls)
        return found


class Sums:
    """Holds all sums of one attribute, and bounds their number by letting deep classes share theirs."""

    def __init__(self, attribute: str, *, is_default: bool, has_paths: bool) -> None:
        self.first = Sum(attribute, is_default=is_default)
        self.deep = Sum(f"{attribute} (deep)")
        """Has the classes that have no path of their own."""
        self.classes: set[Any] = set()
        self._has_paths = has_paths
        self._paths = 0

    def instances(self, place: Sum, label: str, cls: Any) -> Instances:
        """Raises TooManyPaths."""
        above = {} if place.owner is None else place.owner.path
        if found := place.classes.get(label) or above.get(label):
            return found
        self.classes.add(cls)
        is_below_deep = place.owner is not None and not above
        if not self._has_paths or is_below_deep or len(above) >= DEEPEST_PATH:
            return self.deep.classes.get(label) or self.deep.classes.setdefault(label, Instances(cls, {}))
        self._paths += 1
        if self._paths > MOST_PATHS:
            raise TooManyPaths
        new = place.classes[label] = Instances(cls, dict(above))
        new.path[label] = new
        return new


@lru_cache(1024)
def _optional_fields(cls: Any) -> set[str]:
    """Those whose values may be the default, for all that is known: it varies, or is derived from the others."""
    if not classes.is_record(cls):
        return set()
    optional = {each.name for each in classes.declared_fields(cls) if each.default or not each.parameter}
    layout = layout_of(cls)
    return (optional - constant_defaults(cls).keys()).union(layout.computed_fields if layout else ())


# ---------------------------------------------------------------------------------------------- from sums to parts


class _Total(NamedTuple):
    """Holds what becomes one part."""

    key: bytes
    total: int
    is_optional: bool = True
    scope: int = 0
    """The weight of the values that it covers, if an equal state may have more or fewer such values."""


class Summary:
    """Turns the sums of all attributes into the parts that members compare."""

    def __init__(self, declared: Declared, attributes: list[Sums]) -> None:
        self._rivals = declared.rivals
        self._attributes = attributes
        found = {cls for each in attributes for cls in each.classes}
        self.names = short_hash(*sorted(repr(_names_in(cls)).encode() for cls in found))
        """Of all classes and their fields."""

    def parts(self) -> Iterator[tuple[bytes, Part, int]]:
        """Each with its key and its scope."""
        for each in self._attributes:
            roots = [each.first, each.deep] if each.deep.classes else [each.first]
            for key, total, is_optional, scope in self._totals(roots, b"", is_optional=False):
                part = Part(short_hash(b"%x" % (total % PRIME))[:6], is_optional, each.first.name)
                yield key[:6], part, scope % PRIME

    def _totals(self, sums: Iterable[Sum], above: bytes, *, is_optional: bool) -> Iterator[_Total]:
        for place in sums:
            key = short_hash(above, b".", place.name.encode(errors="replace"))
            may_lack = is_optional or place.is_default
            yield _Total(key, place.total, may_lack)
            for names, totals in (b"", place.beside), (self.names, place.exact):
                for name, total in totals.items():
                    yield _Total(short_hash(key, name, names), total, scope=place.ordered if name == b"order" else 0)
            yield from self._of_names(key, place)
            weights = Counter(each.weight % PRIME for each in place.classes.values())
            for label, each in place.classes.items():
                # In a set, all records have one weight.
                name = label.encode() if weights[each.weight % PRIME] > 1 else b""
                inner = short_hash(key, b"%x;" % (each.weight % PRIME), name)
                yield from self._totals(each.fields.values(), inner, is_optional=may_lack)

    def _of_names(self, key: bytes, place: Sum) -> Iterator[_Total]:
        """A class without instances counts too.  That tells a class that was renamed from one that was not chosen."""
        weights = {name: 0 for label in place.classes for name in self._rivals.get(label, ())}
        for label, each in place.classes.items():
            weights[label] = each.weight
            if issubclass(each.cls, enum.Enum) and len(each.cls.__members__) <= MOST_MEMBERS:
                leaf = Hasher(omits_defaults=False).leaf
                for name, member in each.cls.__members__.items():
                    value = int.from_bytes(short_hash(leaf(member.value) or member.name.encode()))
                    yield _Total(short_hash(key, f"{label}.{name}".encode()), value)
        # The member of such an enum equals its value.
        plain = {label: each.weight for label, each in place.classes.items() if issubclass(each.cls, str | int)}
        for label, weight in weights.items():
            scope = sum(plain.values()) if label in plain else 0
            yield _Total(short_hash(key, b"class", label.encode()), weight, scope=scope)


def _names_in(cls: Any) -> list[str]:
    if issubclass(cls, enum.Enum):
        return [cls.__name__, *cls.__members__]
    fields = record_parts(cls)[0] if classes.is_record(cls) else []
    private: list[str] = sorted(cls.__private_attributes__) if classes.is_model(cls) else []
    return [cls.__name__, *fields, *private]
