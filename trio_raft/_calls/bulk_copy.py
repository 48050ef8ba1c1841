"""Copying a large command in two steps, of which the first takes a fraction of the time of encoding it.

The first step takes the command apart.  All values of one class at one level are handled together, by loops in C: the
items of all lists become one list, and so does each attribute of all records.  That leaves a few long lists of values
that cannot change.  The second step builds the copies from them.  It is the slow one, because new objects keep the
garbage collector busy, and it can wait.

House rule: a function reads its values before it returns, and builds their copies only when its iterator is asked.
"""

import enum
import functools
import types
from collections import deque
from collections.abc import Callable, Iterator
from itertools import chain, compress, islice, repeat
from operator import is_
from typing import Any, cast

from trio_raft._calls.arguments import CONSTANTS
from trio_raft._values.classes import field_names, is_named_tuple, is_record, type_of
from trio_raft._values.library import library_shape
from trio_raft._values.plain import BULK, SCALARS, Budget


def bulk_copy(command: object, steps: int) -> Iterator[Any] | None:
    """Capture the command's current value, and return an iterator that builds and yields one copy of it.

    Returns None if the command exceeds the work limit ``steps``, or has a part of an unsupported type.
    """
    try:
        return BulkCopier(steps).of_all([command])
    except Exception:  # Also for a slot without a value, and for a value that contains itself.
        return None


class BulkCopier:
    """Copies many values at once.  Raises Exhausted beyond a work limit, and TypeError for an unsupported type."""

    def __init__(self, steps: int) -> None:
        self._budget = Budget(steps=steps)

    def of_all(self, values: list[Any]) -> Iterator[Any]:
        kinds = set(map(type, values))
        if all(map(is_constant, kinds)):
            return iter(values)
        if len(kinds) == 1:
            return self.of_kind(kinds.pop(), values)
        kind_of_each = list(map(type, values))
        sources = {
            kind: self.of_kind(kind, list(compress(values, map(is_, kind_of_each, repeat(kind))))) for kind in kinds
        }
        return map(next, map(sources.__getitem__, kind_of_each))

    def of_kind(self, kind: Any, values: list[Any]) -> Iterator[Any]:
        if is_constant(kind):
            return iter(values)
        self._budget.spend(0, len(values))
        if kind is bytearray:
            return map(bytearray, list(map(bytes, values)))
        if kind in (list, tuple, set, frozenset, dict):
            contents = self._contents(values)
            if kind is dict:
                items = self.of_all(list(chain.from_iterable(map(cast("Any", dict).values, values))))
                contents = map(zip, contents, repeat(items))
            return map(kind, contents)
        if is_named_tuple(kind) and not kind.__dictoffset__:
            return map(cast("Any", tuple).__new__, repeat(kind), self._contents(values))
        columns = {each: self.of_all(list(map(each.__get__, values))) for each in _descriptors(kind)}
        return _records(kind, len(values), columns)

    def _contents(self, collections: list[Any]) -> Iterator[Any]:
        """For each collection, an iterator over the copies of its items."""
        lengths = list(map(len, collections))
        self._budget.spend(0, sum(lengths) // BULK)
        return map(islice, repeat(self.of_all(list(chain.from_iterable(collections)))), lengths)


def _records(kind: type, count: int, columns: dict[Any, Iterator[Any]]) -> Iterator[Any]:
    records: list[Any] = list(map(object.__new__, repeat(kind, count)))
    for descriptor, column in columns.items():
        deque(map(cast("Callable[[Any, Any], None]", descriptor.__set__), records, column), maxlen=0)
    yield from records


@functools.lru_cache(maxsize=1024)
def is_constant(kind: type) -> bool:
    is_value = kind in CONSTANTS or kind in SCALARS or issubclass(kind, enum.Enum) or library_shape(kind) is not None
    return is_value and kind is not bytearray


@functools.lru_cache(maxsize=1024)
def _descriptors(kind: Any) -> list[Any]:
    """The descriptors of a record class's slots and ``__dict__``.  Raises TypeError if it may have other state."""
    members = {name: each for base in reversed(kind.__mro__) for name, each in base.__dict__.items()}
    state = {
        name: each for name, each in members.items() if type(each) is types.MemberDescriptorType or name == "__dict__"
    }
    others = {name for name, each in members.items() if hasattr(type_of(each), "__set__") and name not in state}
    if not is_record(kind) or others & field_names(kind):
        raise TypeError(kind)
    object.__new__(kind)  # Raises for a class that derives from a built-in value.
    return list(state.values())
