"""Converts etcd's keys and ranges, which are bytes, to the store's, which are text.  UTF-8 preserves their order."""

import sys
from bisect import bisect_left

from trio_raft._etcd.replies import Code, Refusal
from trio_raft.store.raw import AFTER_ALL_KEYS

KEY_BYTES = 1 << 10
"""The length of the longest key that the store accepts, in bytes."""

NO_END = b"\0"


def key_to_write(key: bytes) -> str:
    """Decode the key of a put.  Raises Refusal if it is too long, or is not UTF-8."""
    if len(key) > KEY_BYTES:
        raise Refusal(Code.INVALID_ARGUMENT, f"trio-raft: the key has {len(key)} bytes, but the limit is {KEY_BYTES}")
    try:
        return key.decode()
    except UnicodeDecodeError:
        raise Refusal(Code.INVALID_ARGUMENT, "trio-raft: keys that are not UTF-8 are not supported") from None


def range_of(key: bytes, end: bytes) -> tuple[str, str | None]:
    """Convert etcd's key and range end to the store's.  A key that the store cannot have becomes an empty range."""
    start = _bound(key)
    if end:
        return start, max(start, AFTER_ALL_KEYS if end == NO_END else _bound(end))
    return start, None if start.encode() == key and len(key) <= KEY_BYTES else start


def _bound(bound: bytes) -> str:
    """Convert a range boundary, which may not be UTF-8, to a string that sorts at the same place among the keys."""
    bound = bound[: KEY_BYTES + 1]
    try:
        return bound.decode()
    except UnicodeDecodeError as error:
        head, rest = bound[: error.start].decode(), bound[error.start :]
    following = bisect_left(range(sys.maxunicode + 1), rest, key=lambda code: chr(code).encode(errors="surrogatepass"))
    if following > sys.maxunicode:
        return head + AFTER_ALL_KEYS
    return head + chr(0xE000 if 0xD800 <= following < 0xE000 else following)  # No key has a surrogate.
