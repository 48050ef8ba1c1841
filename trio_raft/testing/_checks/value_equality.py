"""Equality for values with cycles, long chains and shared objects, where ``==`` would recurse along every path."""

import dataclasses
from collections import Counter, OrderedDict, deque
from collections.abc import Callable, Iterable
from functools import lru_cache, partial
from types import SimpleNamespace
from typing import Any

import attrs

from trio_raft._values.classes import field_order, is_mapped, is_model, is_record, type_of
from trio_raft.testing._checks.object_graph import state_fields

_SIMPLE = frozenset[type]({str, bytes, int, float, bool, type(None)})

_Pairs = Iterable[tuple[Any, Any]] | None
"""The pairs of items that must be equal for two values to be equal; None if the values are known to differ."""

_Pairing = Callable[[Any, Any], _Pairs]


def are_equal(one: object, other: object) -> bool:
    """Compare two values deeply, without recursion.  Raises what a hand-written ``__eq__`` raises.

    Dataclasses and the like without ``__eq__`` are equal if their attributes are.  A set or a dict differs from its
    copy if its keys are hashed by identity.
    """
    waiting = [(one, other)]
    seen: dict[tuple[int, int], object] = {}
    while waiting:
        left, right = pair = waiting.pop()
        if left is right:
            continue
        pairing = _pairing_of(type_of(left), type_of(right))
        if pairing is None:
            if not left == right:  # noqa: SIM201  # Its ``__ne__`` may be that of a base.
                return False
        elif seen.setdefault((id(left), id(right)), pair) is pair:
            parts = pairing(left, right)
            if parts is None:
                return False
            waiting += parts
    return True


@lru_cache(maxsize=1024)
def _pairing_of(cls: Any, other: Any) -> _Pairing | None:
    """The function that pairs up the contents of two values of these classes for comparison; None if ``==`` decides."""
    if cls is not other:
        pairings = {_of_collection(cls), _of_collection(other)}
        if pairings == {_of_mappings, _of_ordered_mappings}:
            return _of_mappings
        return _of_collection(cls) if cls.__eq__ is other.__eq__ else None
    if is_mapped(cls):
        return partial(_of_fields, list(field_order(cls)))
    if cls is SimpleNamespace or (is_record(cls) and cls.__eq__ is object.__eq__):
        return lambda left, right: _of_mappings(state_fields(left), state_fields(right))
    if is_model(cls) and cls.__eq__.__module__.startswith("pydantic."):
        return lambda left, right: [(_of_model(left), _of_model(right))]
    names = _compared_fields(cls)
    return _of_collection(cls) if names is None else partial(_of_fields, names)


def _of_collection(cls: Any) -> _Pairing | None:
    return next((pairing for base, pairing in _COLLECTIONS if cls.__eq__ is base.__eq__), None)


def _compared_fields(cls: Any) -> list[str] | None:
    """The fields that the ``__eq__`` of ``cls`` compares, if attrs or dataclasses generated it.

    None for any other ``__eq__``, or if an attrs field has its own comparison key.
    """
    code = getattr(cls.__eq__, "__code__", None)
    if code is None or not (code.co_filename.startswith("<attrs gen") or code.co_qualname.startswith("__create_fn__")):
        return None
    owner = next(each for each in cls.__mro__ if "__eq__" in vars(each))
    if dataclasses.is_dataclass(owner):
        return [each.name for each in dataclasses.fields(owner) if each.compare]
    if not attrs.has(owner) or any(getattr(each, "eq_key", None) for each in attrs.fields(owner)):
        return None
    return [each.name for each in attrs.fields(owner) if each.eq]


def _of_fields(names: list[str], left: object, right: object) -> _Pairs:
    return [(getattr(left, name), getattr(right, name)) for name in names]


def _of_model(model: Any) -> list[object]:
    values = [model.__dict__.get(name) for name in type_of(model).model_fields]
    return [values, model.__pydantic_extra__, model.__pydantic_private__]


def _of_sequences(left: Any, right: Any) -> _Pairs:
    if _SIMPLE.issuperset(map(type, left)):
        return () if list(left) == list(right) else None
    return zip(left, right, strict=True) if len(left) == len(right) else None


def _of_ordered_mappings(left: Any, right: Any) -> _Pairs:
    return [(list(left), list(right)), (list(left.values()), list(right.values()))]


def _of_counters(left: Any, right: Any) -> _Pairs:
    return _of_mappings(*({key: count for key, count in each.items() if count != 0} for each in (left, right)))


def _of_sets(left: Any, right: Any) -> _Pairs:
    return _of_mappings(dict.fromkeys(left), dict.fromkeys(right))


def _of_mappings(left: Any, right: Any) -> _Pairs:
    if len(left) != len(right):
        return None
    if not _SIMPLE.issuperset(map(type, left)):
        # A look-up would compare the keys by ``==``.  So they are paired by their hashes, unless two have the same.
        lefts, rights = ({hash(item[0]): item for item in each.items()} for each in (left, right))
        if len(lefts) == len(left):
            return _of_mappings(lefts, rights)
    return _of_sequences(left.values(), [right[key] for key in left]) if left.keys() == right.keys() else None


_COLLECTIONS: list[tuple[Any, _Pairing]] = [
    (list, _of_sequences),
    (tuple, _of_sequences),
    (deque, _of_sequences),
    (dict, _of_mappings),
    (OrderedDict, _of_ordered_mappings),
    (Counter, _of_counters),
    (set, _of_sets),
    (frozenset, _of_sets),
]
