"""A digest in parts, for a state whose classes may differ between the members, as they do during a deploy.

One hash cannot serve there.  With the fields that have their defaults, it tells apart a class that has gained a field.
Without them, it misses a default that has changed.  So each attribute and each field has a hash of its own:

    the part                            hashes                             one side may lack it
    an attribute                        its values, each with its place    if it has its default
    a field of a class in that          the same                           if all its values may be the default
    the name of such a class            the places of its instances        always, because it may be renamed
    the name of a member of an enum     its value                          always

A field's key does not depend on the name of its class, but on the places of the instances.
"""

import struct
from collections.abc import Callable, Generator, Mapping
from hashlib import blake2b
from typing import NamedTuple, TypeVar

import attrs

from trio_raft._values.digest import digest_of

K = TypeVar("K")

RULES = "p2"
"""Unlike any ``StateOnDisk.rules``."""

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

    steps: Callable[[], Generator[None, None, tuple[Parts, str]]] | None = None
    """Makes the parts of its attributes, and a hash of the names that occur (``_state/hashing.py``)."""
    beside: object = None
    """What else the machine has, for one plain hash."""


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
        owner: short_hash(*(key + part.hash for key, part in sorted(parts.items()) if key not in ignored)).hex()
        for owner, parts in states.items()
    }


def changed_attributes(before: Parts, now: Parts) -> list[str]:
    """By the parts that both have."""
    return sorted({part.attribute for key, part in now.items() if key in before and before[key].hash != part.hash})


def short_hash(*pieces: bytes) -> bytes:
    return blake2b(b"".join(pieces), digest_size=16).digest()
