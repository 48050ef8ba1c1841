"""Packing, unpacking and sorting large values in many short calls.

A call into C keeps the GIL until it returns.  So one that takes a second stops the event loop, even from a thread.
Each function here gives the same result as that call, but often comes back to Python, where other threads get a turn.

Encoding a large call still blocks the event loop for up to half of the time that it takes.  It blocks without a break
for a record's attributes of unsupported types.
"""

import heapq
from collections.abc import Iterable
from typing import Any, cast

import msgpack

BYTES_AT_ONCE = 64 << 10
"""How many bytes msgpack unpacks before other threads can get the GIL: some milliseconds of work at most."""

ITEMS_AT_ONCE = 10_000

_NESTED: frozenset[type] = frozenset([list, tuple, dict])


def packed(plain: Any) -> bytes:
    """Like ``msgpack.packb``, but in many short calls, so that other threads get the GIL in between."""
    packer = cast("Any", msgpack).Packer(autoreset=False)

    def pack_all(values: Iterable[Any]) -> None:
        for value in values:
            kind = value.__class__
            if kind not in _NESTED or _is_short_and_flat(value):
                packer.pack(value)
            elif kind is dict:
                packer.pack_map_header(len(value))
                pack_all(each for pair in value.items() for each in pair)
            else:
                packer.pack_array_header(len(value))
                pack_all(value)

    pack_all([plain])
    return cast("bytes", packer.bytes())


def _is_short_and_flat(value: Any) -> bool:
    items = value.values() if value.__class__ is dict else value
    return len(items) <= ITEMS_AT_ONCE and _NESTED.isdisjoint(map(type, items))


def unpacked(data: bytes) -> Any:
    """Like ``msgpack.unpackb`` with keys of any type, but in short runs, so that other threads get the GIL."""
    unpacker = cast("Any", msgpack).Unpacker(
        _Reader(data), read_size=min(BYTES_AT_ONCE, len(data)), max_buffer_size=len(data), strict_map_key=False
    )
    plain = unpacker.unpack()
    if unpacker.tell() != len(data):
        raise ValueError("more data follows the value")
    return plain


class _Reader:
    """A file-like reader of bytes.  Unlike ``io.BytesIO``, its ``read`` runs in Python, so threads can switch."""

    def __init__(self, data: bytes) -> None:
        self._data = data
        self._position = 0

    def read(self, size: int) -> bytes:
        chunk = self._data[self._position : self._position + size]
        self._position += len(chunk)
        return chunk


def sorted_by_bytes(items: Iterable[Any]) -> list[Any]:
    """Sort ``items`` by their msgpack bytes, in short runs, so that other threads get the GIL in between."""
    pack = msgpack.Packer().pack
    values = list(items)
    if len(values) <= ITEMS_AT_ONCE:
        return sorted(values, key=pack)
    runs = [sorted(values[start : start + ITEMS_AT_ONCE], key=pack) for start in range(0, len(values), ITEMS_AT_ONCE)]
    return list(heapq.merge(*runs, key=pack))
