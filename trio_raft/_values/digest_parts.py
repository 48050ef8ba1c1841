"""A digest in parts, for a state whose classes may differ between the members, as they do during a deploy.

One hash cannot serve there.  With the fields that have their defaults, it tells apart a class that has gained a field.
Without them, it misses a default that has changed.  So each attribute and each field has a hash of its own:

    the part                            hashes                             one side may lack it
    an attribute                        its values, each with its place    if it has its default
    a field of a class in that          the same                           if all its values may be the default
    the name of such a class            the places of its instances        always, because it may be renamed
    the name of a member of an enum     its value                          always
    a place in a declared type          the sorts of value that it has     always
    the factory of a defaultdict        what it makes                      always

A field's key does not depend on the name of its class, but on the places of the instances.

Where two declared types differ in a sort, such as dict and record, equal data has different hashes.  Such members are
not compared with each other, and a replay is not compared in that attribute.
"""

import enum
import struct
from collections.abc import Callable, Generator, Mapping
from hashlib import blake2b
from typing import NamedTuple, TypeVar

import attrs

from trio_raft._values.digest import digest_of

K = TypeVar("K")

_PACKED = struct.Struct("6s6sB")
_OPTIONAL, _OF_TYPE = 1, 2
"""The bits of its last byte."""


class Rules(enum.Enum):
    """The versions of these hashes.  Their values are unlike any ``StateOnDisk.rules``."""

    SECOND = "p2"
    """Before format 3, so that members of release 0.7.0 and their records stay comparable."""
    THIRD = "p3"
    """Blank entries of a ``defaultdict`` do not count, and declared types have parts."""


class Part(NamedTuple):
    hash: bytes
    is_optional: bool
    """May an equal state lack it?"""
    attribute: str = ""
    """To which it belongs.  Empty if there is none, or if that is not known."""
    is_of_type: bool = False
    """Is it about a declared type, and not about data?"""

    @property
    def flags(self) -> int:
        return (_OPTIONAL if self.is_optional else 0) | (_OF_TYPE if self.is_of_type else 0)


Parts = Mapping[bytes, Part]


@attrs.frozen
class StateInParts:
    """A captured state."""

    steps: Callable[[], Generator[None, None, tuple[Parts, str]]] | None = None
    """Makes the parts of its attributes, and a hash of the names that occur (``_state/hashing.py``)."""
    beside: object = None
    """What else the machine has, for one plain hash."""
    rules: Rules = Rules.SECOND


def parts_of(state: StateInParts) -> Generator[None, None, tuple[Parts, str]]:
    """Also returns a hash of the names that occur.  Yields now and then.  Raises as ``digest_of``."""
    parts: Parts = {}
    names = ""
    if state.steps is not None:
        parts, names = yield from state.steps()
    if state.beside is not None:
        parts = {**parts, b"beside": Part((yield from digest_of(state.beside))[:6], is_optional=False)}
    return parts, names


def packed(parts: Parts) -> bytes:
    return b"".join(_PACKED.pack(key, part.hash, part.flags) for key, part in sorted(parts.items()))


def unpacked(data: bytes) -> Parts:
    whole = data[: len(data) - len(data) % _PACKED.size]
    return {
        key: Part(value, is_optional=bool(flags & _OPTIONAL), is_of_type=bool(flags & _OF_TYPE))
        for key, value, flags in _PACKED.iter_unpack(whole)
    }


def comparable_groups(states: Mapping[K, Parts]) -> dict[str, dict[K, Parts]]:
    """Those whose declared types agree, by a name.  It is empty if all do."""
    disputed = sorted({key for one in states.values() for other in states.values() for key in _retyped(one, other)})
    groups: dict[str, dict[K, Parts]] = {}
    for owner, parts in states.items():
        name = packed({key: parts[key] for key in disputed if key in parts})
        groups.setdefault(f"/{short_hash(name)[:4].hex()}" if disputed else "", {})[owner] = parts
    return groups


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
        owner: short_hash(*(key + part.hash for key, part in sorted(parts.items()) if key not in ignored)).hex()
        for owner, parts in states.items()
    }


def changed_attributes(before: Parts, now: Parts) -> list[str]:
    """By the parts that both have, and without ``retyped_attributes``."""
    changed = {part.attribute for key, part in now.items() if key in before and before[key].hash != part.hash}
    return sorted(changed - retyped_attributes(before, now))


def retyped_attributes(before: Parts, now: Parts) -> set[str]:
    """Those that cannot be compared."""
    return {now[key].attribute for key in _retyped(before, now)}


def key_in(attribute: str, key: bytes) -> bytes:
    """From ``Rules.THIRD`` on, the key of data begins with a hash of its attribute, because no record has the name."""
    return _prefix_of(attribute) + key[:4]


def without_attributes(parts: Parts, attributes: set[str]) -> Parts:
    """By ``key_in``."""
    prefixes = tuple(map(_prefix_of, attributes))
    return {key: part for key, part in parts.items() if not key.startswith(prefixes)}


def _prefix_of(attribute: str) -> bytes:
    return short_hash(attribute.encode(errors="replace"))[:2]


def _retyped(one: Parts, other: Parts) -> list[bytes]:
    return [key for key, part in one.items() if part.is_of_type and other.get(key, part).hash != part.hash]


def short_hash(*pieces: bytes) -> bytes:
    return blake2b(b"".join(pieces), digest_size=16).digest()
