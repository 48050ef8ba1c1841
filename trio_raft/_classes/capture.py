"""A copy of the state that later commands do not change, for snapshots and digests.

Commands wait while the state is captured, so that is only the first step of ``_calls/bulk_copy.py``.  The copies are
built later, in slices.  So no single step holds the GIL for long, and a snapshot needs memory for only one slice.
"""

from collections import Counter, deque
from collections.abc import Iterator, Mapping, Sequence
from functools import cached_property, lru_cache
from itertools import chain, repeat
from operator import itemgetter
from typing import Any

from trio_raft._calls.arguments import copy_of
from trio_raft._calls.bulk_copy import BulkCopier, is_constant
from trio_raft._values.classes import declared_fields, is_record, slots_of, type_of
from trio_raft._values.plain import UNLIMITED

SLICE = 2000
"""Items of a collection that are copied and encoded together."""

_SLICED = (list, dict, set, frozenset, tuple)


class Copier(BulkCopier):
    """Copies the attributes of one state, and notes which objects it has met more than once."""

    def __init__(self) -> None:
        super().__init__(UNLIMITED)
        self._originals: list[list[Any]] = []
        """Kept, so that no other object gets one of their ids."""
        self.labels: dict[int, int] = {}
        """By the id of the original, for each shared object.  Empty before ``find_shared``."""
        self.built: dict[int, tuple[int, object]] = {}
        """By the id of a copy of a shared object: its label, and the copy."""

    def note(self, original: object) -> None:
        """This object is a part of the state."""
        self._originals.append([original])

    def of_kind(self, kind: Any, values: list[Any]) -> Iterator[Any]:
        try:
            copies = self._by_fields(kind, values) or super().of_kind(kind, values)
        except (TypeError, AttributeError):  # It is no plain record, or a slot has no value.
            copies = iter([copy_of(each) for each in values])
        if is_constant(kind) or kind in (tuple, frozenset):
            return copies
        self._originals.append(values)
        return self._labelled(values, copies)

    def _by_fields(self, kind: Any, records: list[Any]) -> Iterator[Any] | None:
        """Half the work of copying each ``__dict__``.  Only for many records that have their fields, and no more."""
        names = _fields_in_dict(kind)
        if not names or len(records) < SLICE:
            return None
        states = list(map(vars, records))
        if set(map(len, states)) != {len(names)}:
            return None
        try:
            columns = {name: list(map(itemgetter(name), states)) for name in names}
        except KeyError:
            return None
        return _records(kind, len(records), {name: self.of_all(column) for name, column in columns.items()})

    def _labelled(self, originals: list[Any], copies: Iterator[Any]) -> Iterator[Any]:
        if not self.labels:
            yield from copies
            return
        for original, copy in zip(originals, copies, strict=False):
            if id(original) in self.labels:
                self.built[id(copy)] = self.labels[id(original)], copy
            yield copy

    def find_shared(self) -> None:
        """Call this before any copy is built.  It reads only ids, so the state may have changed."""
        counts = Counter[int]()
        for group in self._originals:
            counts.update(map(id, group))
        shared = (each for each, count in counts.items() if count > 1)
        self.labels = {each: label for label, each in enumerate(shared, start=1)}


@lru_cache(maxsize=1024)
def _fields_in_dict(kind: Any) -> tuple[str, ...]:
    """The fields of a record that has all its state in its ``__dict__``.  Empty for any other class."""
    if not is_record(kind) or kind.__new__ is not object.__new__ or not kind.__dictoffset__ or slots_of(kind):
        return ()
    names = tuple(field.name for field in declared_fields(kind))
    members = [each for base in kind.__mro__ for name, each in base.__dict__.items() if name in names]
    return () if any(hasattr(type_of(each), "__set__") for each in members) else names


def _records(kind: type, count: int, columns: Mapping[str, Iterator[Any]]) -> Iterator[Any]:
    records: list[Any] = list(map(object.__new__, repeat(kind, count)))
    for name, column in columns.items():
        deque(map(object.__setattr__, records, repeat(name), column), maxlen=0)
    yield from records


class Captured:
    """The value of one attribute.  Raises RecursionError if it contains itself."""

    def __init__(self, value: Any, copier: Copier) -> None:
        self.kind: Any = value.__class__
        self.identity = id(value)
        self.length = len(value) if self.kind in _SLICED else 0
        self._keys: list[Any] = []
        if self.length <= SLICE:
            self._copies = [copier.of_all([value])]
            return
        copier.note(value)
        if self.kind is dict:
            self._keys = list(value)  # Keys cannot change.
        items = list(value.values() if self.kind is dict else value)
        self._copies = [copier.of_all(items[start : start + SLICE]) for start in range(0, self.length, SLICE)]

    @property
    def is_sliced(self) -> bool:
        return self.length > SLICE

    @property
    def slice_count(self) -> int:
        return len(self._copies)

    def slices(self) -> Iterator[Any]:
        """Builds the copy: the whole value, or values of its type with ``SLICE`` items each.  Call it once."""
        for number, copies in enumerate(self._copies):
            if not self.is_sliced:
                yield next(copies)
            elif self.kind is dict:
                yield dict(zip(self._keys[number * SLICE : (number + 1) * SLICE], copies, strict=True))
            else:
                yield self.kind(copies)

    def whole(self) -> object:
        """A value that is equal to the captured one.  A long list or dict is built only as it is read."""
        if not self.is_sliced:
            return next(self.slices())
        if self.kind is dict:
            return _LazyDict(self)
        if self.kind is list:
            return _LazyList(self)
        return self.kind(chain.from_iterable(self._copies))


class _Lazy:
    def __init__(self, captured: Captured) -> None:
        self._length = captured.length
        self._slice_count = captured.slice_count
        self._unbuilt = captured.slices()
        self._built: list[Any] = []

    def __len__(self) -> int:
        return self._length

    def _slices(self) -> Iterator[Any]:
        for number in range(self._slice_count):
            if number == len(self._built):
                self._built.append(next(self._unbuilt))
            yield self._built[number]


class _LazyDict(_Lazy, Mapping[Any, Any]):
    def __iter__(self) -> Iterator[Any]:
        return chain.from_iterable(self._slices())

    def items(self) -> Any:
        return chain.from_iterable(each.items() for each in self._slices())

    def __getitem__(self, key: Any) -> Any:
        return self._whole[key]

    @cached_property
    def _whole(self) -> dict[Any, Any]:
        return dict(self.items())


class _LazyList(_Lazy, Sequence[Any]):
    def __iter__(self) -> Iterator[Any]:
        return chain.from_iterable(self._slices())

    def __getitem__(self, place: Any) -> Any:
        return self._whole[place]

    def __eq__(self, other: Any) -> bool:
        return bool(self._whole == getattr(other, "_whole", other))

    __hash__ = None  # type: ignore[assignment]

    @cached_property
    def _whole(self) -> list[Any]:
        return list(self)
