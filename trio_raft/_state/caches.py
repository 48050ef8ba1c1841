"""Tells whether a constructor has given a ``cached_property`` the value that it had when the snapshot was taken.

A cache is no state, so a restore forgets it.  But a constructor may also assign one.  So from format 4 on, a record
with an unsaved attribute stores a hash of each immutable cached value.  No digest counts it, and it is never set.
"""

import inspect
from contextlib import suppress

from trio_raft._state.graph import PLAIN
from trio_raft._state.layouts import CACHED, Layout
from trio_raft._state.leaves import LEAVES
from trio_raft._values.digest import Hasher
from trio_raft._values.digest_parts import short_hash

IMMUTABLE = {*PLAIN, *LEAVES} - {bytearray}


def hashes_of(owner: object, layout: Layout) -> dict[str, bytes | None]:
    """Return a hash of the value of each cached property of ``owner``, by the name under which it is stored."""
    return {name + CACHED: hash_of(cached(owner, name)) for name in sorted(layout.cached_properties)}


def hash_of(value: object) -> bytes | None:
    """Return a short hash of ``value``, or None unless its type is known to be immutable."""
    with suppress(Exception):  # A cache must not stop a snapshot.
        if type(value) in IMMUTABLE:
            return short_hash(Hasher(omits_defaults=False).leaf(value) or ascii(value).encode())
    return None


def cached(owner: object, name: str) -> object:
    """Return the value of the cached property ``name`` without computing it, or ``...`` if it has none yet."""
    found = inspect.getattr_static(owner, name, None)
    with suppress(AttributeError, TypeError):  # The slot is empty, or the owner has no ``__dict__``.
        return found.__get__(owner) if inspect.ismemberdescriptor(found) else vars(owner).get(name, ...)
    return ...
