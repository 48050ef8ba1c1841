"""The operations of ``raw``, and their layout in a command.

An operation is flat msgpack: its class's index in ``_KINDS``, and then its fields.  An outcome is
``[revision, count, items]``, with a key and a record for each key; or, of a transaction, with the outcomes of the
branch that has run.

House rule: once released, these layouts never change.
"""

from collections.abc import Sequence
from operator import attrgetter
from types import NoneType
from typing import Any, Literal, TypeAlias

import attrs
import msgpack

from trio_raft.store._errors import InvalidArgument
from trio_raft.store._format.commands_v1 import COMMIT_BYTES, KEY_BYTES, MAX_ITEMS, VALUE_BYTES, check_name, check_size

MAX_DEPTH = 32
"""The deepest that transactions may be nested."""

AFTER_ALL_KEYS = "\U0010ffff" * (KEY_BYTES // 4 + 1)
"""A string that sorts after every key, to use as the ``end`` of a range without an upper bound.

A prefix followed by this string is the ``end`` of the keys that begin with that prefix.
"""


@attrs.frozen
class Read:
    """Read one key; or, if ``end`` is given, the keys from ``key`` up to but excluding ``end``, in order."""

    key: str
    end: str | None = None
    limit: int | None = None
    """The most records to return.

    The result still counts the whole range.  A count above 10,000 may include keys that have just expired.
    """
    values: bool = True
    """Whether to return the keys' values.  If false, the records' values are left empty."""


@attrs.frozen
class Write:
    """Set a key.  A ``value`` or ``lease`` of None keeps the current one, and raises Conflict if the key is absent."""

    key: str
    value: bytes | None
    lease: int | None = 0
    """The id of a numbered lease with which the key ends, or 0.  Raises LeaseLost if there is no such lease."""
    previous: bool = False
    """Whether to return the record that the write replaces."""


@attrs.frozen
class Erase:
    """Delete a key or a range, as ``Read`` selects it."""

    key: str
    end: str | None = None
    previous: bool = False
    """Whether to return the deleted records."""


@attrs.frozen
class Compare:
    """A condition of a transaction: ``field operator operand`` must be true of the key's ``Record``.

    With ``end``, it must be true of every record in the range.  If there is no record, the numeric fields count as 0,
    and no comparison of the value holds.
    """

    key: str
    field: Literal["value", "created", "modified", "version", "lease"]
    operator: Literal["==", "!=", "<", ">"]
    operand: bytes | int
    end: str | None = None


@attrs.frozen
class Transaction:
    """Run ``success`` if all comparisons hold, and else ``failure``, in order and as one revision.

    All comparisons, also nested ones, see the store as it was before.  A read sees the earlier writes.
    """

    compare: Sequence[Compare] = ()
    success: Sequence["Operation"] = ()
    failure: Sequence["Operation"] = ()


Operation: TypeAlias = Read | Write | Erase | Transaction

_KINDS: list[tuple[Any, list[tuple[type, ...]]]] = [
    (Read, [(str,), (str, NoneType), (int, NoneType), (bool,)]),
    (Write, [(str,), (bytes, NoneType), (int, NoneType), (bool,)]),
    (Erase, [(str,), (str, NoneType), (bool,)]),
    (Compare, [(str,), (str,), (str,), (bytes, int), (str, NoneType)]),
    (Transaction, [(tuple,), (tuple,), (tuple,)]),
]
"""Each class of operation or comparison, with the types that each of its fields may have."""

_LAYOUTS = {kind: (place, attrgetter(*attrs.fields_dict(kind))) for place, (kind, _) in enumerate(_KINDS)}

_MALFORMED = "a part of the operation has the wrong type or is too large: see Read, Write, Erase and Transaction"


def pack_operation(operation: Operation) -> bytes:
    """Encode an operation as msgpack.  Raises InvalidArgument, but only ``operation_in`` validates it fully."""
    try:
        packed = msgpack.packb(_flat(operation, MAX_DEPTH))
    except (KeyError, TypeError, OverflowError, UnicodeEncodeError):
        raise InvalidArgument(_MALFORMED) from None
    check_size("transaction", len(packed), COMMIT_BYTES)
    return packed


def operation_in(packed: bytes) -> Operation:
    """Decode and validate an operation.  Raises InvalidArgument for any malformed bytes that a client may send."""
    check_size("transaction", len(packed), COMMIT_BYTES)
    try:
        flat = msgpack.unpackb(packed, use_list=False, max_array_len=MAX_ITEMS, max_map_len=0)
        operation: Operation = _Parser().part(flat, MAX_DEPTH, is_comparison=False)
    except InvalidArgument:
        raise
    except (LookupError, TypeError, ValueError, msgpack.UnpackException):
        raise InvalidArgument(_MALFORMED) from None
    return operation


def may_write(operation: Operation) -> bool:
    if isinstance(operation, Transaction):
        return any(map(may_write, [*operation.success, *operation.failure]))
    return not isinstance(operation, Read)


def check_lease_id(lease: int) -> None:
    if not -(1 << 63) <= lease < 1 << 63:
        raise InvalidArgument("the id of a lease must be from -2**63 to 2**63 - 1")


def _flat(part: Operation | Compare, depth: int) -> tuple[object, ...]:
    place, fields_of = _LAYOUTS[part.__class__]
    if not isinstance(part, Transaction):
        return place, *fields_of(part)
    _check_depth(depth)
    return place, *([_flat(each, depth - 1) for each in parts] for parts in fields_of(part))


def _check_depth(depth: int) -> None:
    if not depth:
        raise InvalidArgument(f"transactions are nested more than {MAX_DEPTH} levels deep")


class _Parser:
    def __init__(self) -> None:
        self._parts = 0

    def part(self, flat: Any, depth: int, *, is_comparison: bool) -> Any:
        place: int
        place, *fields = flat
        kind, types = _KINDS[place]
        if (kind is Compare) != is_comparison:
            raise TypeError
        for at, (field, allowed) in enumerate(zip(fields, types, strict=True)):
            if field.__class__ not in allowed:
                name = f"{kind.__name__}.{attrs.fields(kind)[at].name}"
                raise InvalidArgument(f"{name} must be of type {allowed[0].__name__}, not {type(field).__name__}")
        self._parts += 1
        if self._parts > MAX_ITEMS:
            raise InvalidArgument(f"a transaction has at most {MAX_ITEMS} comparisons and operations: split it")
        if kind is not Transaction:
            return _checked(kind(*fields))
        _check_depth(depth)
        compare = [self.part(each, depth - 1, is_comparison=True) for each in fields[0]]
        branches = ([self.part(each, depth - 1, is_comparison=False) for each in branch] for branch in fields[1:])
        return Transaction(compare, *branches)


def _checked(part: Read | Write | Erase | Compare) -> Read | Write | Erase | Compare:
    if isinstance(part, Write):
        check_name("key", part.key)
        check_size("value", len(part.value or b""), VALUE_BYTES)
        check_lease_id(part.lease or 0)
    elif isinstance(part, Read) and (part.limit or 0) < 0:
        raise InvalidArgument("the limit must not be negative")
    elif isinstance(part, Compare):
        is_known = part.field in ("value", "created", "modified", "version", "lease")
        is_comparable = isinstance(part.operand, bytes) == (part.field == "value")
        if not (is_known and is_comparable and part.operator in ("==", "!=", "<", ">")):
            raise InvalidArgument("a comparison has an unknown field or operator, or an operand of another type")
    return part
