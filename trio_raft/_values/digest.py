"""A hash of a value that is the same for equal values, in every process (``StateMachine.state_digest``).

The order of a dict or a set does not count.  Nor do differences that a snapshot may bring about: a tuple that has
become a list, an int that has become a float.

House rule: this is compared between versions of the package, so it never changes.
"""

import dataclasses
import datetime
import decimal
import enum
import uuid
from collections.abc import Generator, Mapping, Sequence, Set
from hashlib import blake2b
from typing import Any

import attrs

STEP = 2000
"""Values between two pauses.  A text or bytes count once for each KiB."""

DEEPEST = 200

Steps = Generator[None, None, bytes]
"""Yields now and then, so that its caller may pause."""


def digest_of(value: object) -> Steps:
    """Raises TypeError for a value of an unknown type, and ValueError for one that contains itself."""
    return blake2b((yield from _Hasher().of(value, 0)), digest_size=16).digest()


class _Hasher:
    def __init__(self) -> None:
        self._work = 0

    def of(self, value: Any, depth: int) -> Steps:
        """Bytes that stand for the value, and are no prefix of those of another."""
        if (leaf := self._leaf(value)) is not None:
            return leaf
        if depth > DEEPEST:
            raise ValueError(f"the value contains itself, or has more than {DEEPEST} levels")
        parts = _fields_of(value)
        if isinstance(parts, Sequence):
            ordered = blake2b(digest_size=16)
            for item in parts:
                ordered.update(self._leaf(item) or (yield from self.of(item, depth + 1)))
                if self._work > STEP:
                    self._work = 0
                    yield
            return b"[" + ordered.digest()
        # A sum does not depend on the order.
        total = 0
        for key, item in parts.items() if isinstance(parts, Mapping) else ((each, None) for each in parts):
            pair = self._leaf(key) or (yield from self.of(key, depth + 1))
            pair += self._leaf(item) or (yield from self.of(item, depth + 1))
            total += int.from_bytes(blake2b(pair, digest_size=16).digest())
            if self._work > STEP:
                self._work = 0
                yield
        return b"{" + (total % (1 << 128)).to_bytes(16)

    def _leaf(self, value: Any) -> bytes | None:
        """None if the value has parts."""
        self._work += 1
        if isinstance(value, _TEXTS):
            self._work += len(value) >> 10
            if isinstance(value, str):
                return b"s%d:%s" % (len(data := value.encode(errors="surrogatepass")), data)
            return b"b%d:%s" % (len(value), value)
        if value is None:
            return b"n"
        if isinstance(value, int) or (isinstance(value, float) and value.is_integer()):
            return b"i%x;" % int(value)
        if isinstance(value, float):
            return b"f%s;" % value.hex().encode()
        if isinstance(value, enum.Enum):
            return self._leaf(str(value.name))
        if isinstance(value, _AS_TEXT):
            return b"t" + _as_text(value).encode() + b";"
        return None


_TEXTS = (str, bytes, bytearray)
_AS_TEXT = (decimal.Decimal, datetime.date, datetime.time, datetime.timedelta, uuid.UUID)


def _as_text(value: object) -> str:
    if isinstance(value, decimal.Decimal) and value.is_finite():
        # Not as a fraction: that of 1e999999999 would block the event loop.
        sign, digits, exponent = value.as_tuple()
        text = "".join(map(str, digits)).rstrip("0")
        return f"{'-' * sign}{text}e{int(exponent) + len(digits) - len(text)}" if text else "0"
    if isinstance(value, datetime.datetime) and value.tzinfo is not None:
        return str(value.astimezone(datetime.UTC))
    return str(value)


def _fields_of(value: Any) -> Mapping[Any, Any] | Sequence[Any] | Set[Any]:
    """A collection as it is; of a class, the fields that count for equality."""
    kind: Any = value.__class__
    if kind in (tuple, list, dict):  # Only faster.
        return value  # type: ignore[no-any-return]
    if attrs.has(kind):
        return {each.name: getattr(value, each.name) for each in attrs.fields(kind) if each.eq}
    if dataclasses.is_dataclass(kind):
        return {each.name: getattr(value, each.name) for each in dataclasses.fields(kind) if each.compare}
    if any(issubclass(kind, each) for each in (Mapping, Sequence, Set)):
        return value  # type: ignore[no-any-return]
    if hasattr(kind, "model_fields"):  # pydantic
        return dict(value)
    raise TypeError(f"it has a {kind.__name__}; convert that to plain values, dataclasses or attrs classes")
