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

Equal data has different hashes if a dict has become a record, for example.  So a digest also has *traits*, by which
``_server/trust/excuses.py`` recognizes such cases.  Each travels as an optional part whose key stands for the whole
trait.  Two members that have this key thus agree on it, and release 0.8.0 finds no difference in a trait.
"""

import enum
import struct
from collections.abc import Callable, Generator, Mapping
from hashlib import blake2b
from itertools import compress
from typing import NamedTuple, TypeVar

import attrs

from trio_raft._values.digest import digest_of

K = TypeVar("K")

_PACKED = struct.Struct("6s6sB")
_OPTIONAL, _OF_TYPE, _TRAIT = 1, 2, 4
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
    is_trait: bool = False

    @property
    def flags(self) -> int:
        return sum(compress((_OPTIONAL, _OF_TYPE, _TRAIT), (self.is_optional, self.is_of_type, self.is_trait)))


Parts = Mapping[bytes, Part]


class Topic(enum.IntEnum):
    """Says what a trait tells about its place."""

    DECLARED = 0
    """One sort of value that the annotation allows."""
    HELD = 1
    """The proportions of the sorts that a restore can convert into each other."""
    HIDING = 2
    """Which of the dicts would hide a blank entry."""
    SAMPLE = 3
    """What the factory of one of those makes, or one field of that."""
    HIDDEN = 4
    """That one of them does hide an entry."""
    SCOPE = 5
    """Which values a part covers.  The place is the key of that part."""
    COUNT = 6
    """How many dicts there are, if equal data in the same classes must have as many."""


class Trait(NamedTuple):
    """Tells how an attribute holds its data at one place.  Its ``repr`` must be the same in every process."""

    topic: Topic
    place: object
    value: object = None

    def as_part(self, attribute: str) -> tuple[bytes, Part]:
        about = bytes([self.topic]) + place_of(self.place)
        key = key_in(attribute, short_hash(about, ascii(self.value).encode()))
        return key, Part(about, is_optional=True, attribute=attribute, is_trait=True)


def place_of(place: object) -> bytes:
    return short_hash(ascii(place).encode())[:5]


def without_traits(parts: Parts) -> Parts:
    return {key: part for key, part in parts.items() if not part.is_trait}


def without_topic(parts: Parts, topic: Topic) -> Parts:
    return {key: part for key, part in parts.items() if not (part.is_trait and part.hash[0] == topic)}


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
        key: Part(value, bool(flags & _OPTIONAL), is_of_type=bool(flags & _OF_TYPE), is_trait=bool(flags & _TRAIT))
        for key, value, flags in _PACKED.iter_unpack(whole)
    }


def totals(states: Mapping[K, Parts]) -> dict[K, str]:
    """One hash for each state.  It leaves out an optional part that some lack, if the others agree on it."""
    states = {owner: without_traits(parts) for owner, parts in states.items()}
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
    """By the parts that both have."""
    return sorted({part.attribute for key, part in now.items() if before.get(key, part).hash != part.hash})


def retyped_attributes(before: Parts, now: Parts) -> set[str]:
    """Those whose parts about types differ."""
    return {*changed_attributes(before, {key: part for key, part in now.items() if part.is_of_type})}


def key_in(attribute: str, key: bytes) -> bytes:
    """From ``Rules.THIRD`` on, the key of data begins with a hash of its attribute, because no record has the name."""
    return prefix_of(attribute) + key[:4]


def prefix_of(attribute: str) -> bytes:
    return short_hash(attribute.encode(errors="replace"))[:2]


def short_hash(*pieces: bytes) -> bytes:
    return blake2b(b"".join(pieces), digest_size=16).digest()
