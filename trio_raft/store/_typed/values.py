"""Typed values: dataclasses, attrs classes and pydantic models, to and from what JSON has.

The store keeps only plain values, without the names of classes.  So the shell and other programs can read them, and the
reader says which type it wants.

House rule: nothing is converted by guessing.  ``"5"`` is no int, and ``"no"`` is no bool.  A write reads its value back
and compares, so it refuses whatever would be lost or changed, for whatever reason.
"""

import functools
import operator
from collections.abc import Callable, Hashable, Iterable
from datetime import datetime, time
from decimal import Decimal
from enum import Enum
from types import GenericAlias
from typing import Any

from trio_raft._values.classes import type_of
from trio_raft._values.hints import Hint
from trio_raft.store._errors import InvalidArgument
from trio_raft.store._format.commands_v1 import VALUE_BYTES
from trio_raft.store._typed.bases import as_base, base_of
from trio_raft.store._typed.converter import PRIMITIVES, fields_in, is_readable, read, write
from trio_raft.store._typed.kinds import (
    CACHED,
    is_pydantic_class,
    is_record,
    kinds_of,
    name_of,
    reachable,
    resolve,
)
from trio_raft.store._typed.misfit import Misfit, at
from trio_raft.store._typed.models import adapter_of, keeps_enums, version_advice

ANY: Any = Any
"""The default of ``value_type``: the value as it is stored."""

MAX_DEPTH = 64
"""The deepest that lists, dicts and instances may be nested in a value."""


def is_typed(value: object) -> bool:
    return _has_fields(type_of(value)) and not isinstance(value, tuple)


def to_plain(value: object, what: str) -> Any:
    """Convert a dataclass, attrs instance or model to JSON's types and bytes.  ``what`` names it in errors.

    Raises TypeError if no value of its class can be read, and InvalidArgument if this one would not read back the same.
    """

    def convert() -> Any:
        _size(value, MAX_DEPTH, {})
        _check_round_trip(value, plain := write(value))
        return plain

    try:
        check_value_type(type(value))
    except TypeError as error:
        raise TypeError(f"{what} cannot be stored: {error}") from None
    return _reported(convert, what, type(value))


def check_value_type(value_type: Any) -> None:
    """Raises TypeError if no value can be read as this type."""
    if value_type is not ANY:
        _kind_of(value_type)


def from_plain(plain: Any, value_type: Any, what: str) -> Any:
    """Convert a stored value to ``value_type``.

    Raises InvalidArgument if it does not fit.  The message names ``what`` and the field, but never shows the value.
    """
    if value_type is ANY:
        return plain
    kind = _kind_of(value_type)
    try:
        return _reported(lambda: read(plain, kind), what, kind)
    except InvalidArgument as error:
        error.http_status = 500  # The program has chosen the type, and the value is stored already.
        raise


def _reported(convert: Callable[[], Any], what: str, kind: Any) -> Any:
    try:
        return convert()
    except Misfit as misfit:
        problem = str(misfit)
    except RecursionError:
        problem = "it is nested too deeply"
    except Exception as error:  # From the program's code, such as ``__hash__`` or a serializer.
        problem = f"converting it raised {type(error).__name__}"
    # Outside of the handlers, so that no chained error has the value.
    raise InvalidArgument(f"{what:.300} does not fit {name_of(kind):.100}: {problem}")


def _kind_of(value_type: Any) -> Any:
    try:
        hash(value_type)
    except TypeError:  # ``Annotated`` may hold anything.
        return _checked.__wrapped__(value_type)
    return _checked(value_type)


@functools.lru_cache(CACHED)
def _checked(value_type: Any) -> Any:
    if not isinstance(kind := resolve(Hint(value_type)), Hashable):
        raise TypeError(f"value_type must be a type, such as list[int], not {name_of(kind)}")
    for part, place in reachable(kind, into_models=False):
        if is_pydantic_class(part):
            adapter_of(part)
        elif not is_readable(part):
            problem = f"{place or 'value_type'} has {name_of(part):.100}, which the store cannot convert"
            advice = ". Use JSON types, dataclasses, or the other types in docs/keys.md, 'Typed values'"
            raise TypeError(problem + (version_advice(part) or advice))
    return kind


@functools.lru_cache(CACHED)
def _has_fields(cls: Any) -> bool:
    return is_record(cls)


def _parts(value: Any) -> Iterable[tuple[Any, Any]]:
    """Return a value's direct children, each as ``(field name, index or [dict key], child)``."""
    if _has_fields(cls := type_of(value)):
        return fields_in(value).items()
    if issubclass(cls, dict):
        return (([key if type_of(key) in PRIMITIVES else str(key)], item) for key, item in value.items())
    return enumerate[Any](value) if issubclass(cls, list | tuple | set | frozenset) else ()


def _size(value: Any, depth: int, known: dict[int, tuple[Any, int]]) -> int:
    """Return a lower bound on the value's stored bytes.

    Raises Misfit if the value is too large or nested too deeply, which bounds the work of all later steps.
    """
    cls = type_of(value)
    if issubclass(cls, (str, bytes, bytearray)):
        size = 1 + len(value)
    elif cls in PRIMITIVES:
        size = 1
    elif id(value) in known:  # A small value may have one part at countless places.
        size = known[id(value)][1]
    elif not depth:
        raise Misfit(f"the value contains itself, or is nested more than {MAX_DEPTH} levels deep")
    elif cls in (list, tuple, set, frozenset) and (len(value) > VALUE_BYTES or _are_numbers(value)):
        size = 1 + len(value)
    else:
        _check_version(cls)
        size = 1
        for step, part in _parts(value):
            if (size := size + at(step, _size, part, depth - 1, known)) > VALUE_BYTES:
                break
        known[id(value)] = value, size
    if size > VALUE_BYTES:
        raise Misfit(f"the value has more than {VALUE_BYTES} bytes")
    return size


def _check_version(cls: Any) -> None:
    """Raise Misfit if ``cls`` is a pydantic model that is incomplete, or needs a newer pydantic.

    The check of the annotations may have missed this class, because it may be in a field of type ``Any``.
    """
    try:
        if _has_fields(cls) and is_pydantic_class(cls):
            adapter_of(cls)
    except TypeError as error:
        raise Misfit(str(error)) from None


def _are_numbers(items: Any) -> bool:
    return {int, float, bool}.issuperset(map(type_of, items))


def _check_round_trip(value: Any, plain: Any) -> None:
    cls = type_of(value)
    # Only the reader says what ``T`` is in a ``Box[T]``.  So the values in such fields are checked as their own types.
    if not is_typed(value):
        unbound = [*_parts(value if isinstance(value, Enum) else as_base(value))]
    elif is_pydantic_class(cls) or not (names := _generic_fields(cls)):
        return _compare(value, read(plain, _checked(cls)))
    else:
        unbound = [(name, part) for name, part in fields_in(value).items() if name in names]
        _compare(value, read(plain, cls, dict(unbound)))
    for step, part in unbound:
        at(step, _check_round_trip, part, write(part) if is_typed(part) else None)
    return None


@functools.lru_cache(CACHED)
def _generic_fields(cls: Any) -> list[str]:
    """Return the names of a generic class's fields whose types depend on its type parameters."""
    if not (count := len(getattr(cls, "__parameters__", ()))):
        return []
    one, other = (kinds_of(GenericAlias(cls, (argument,) * count)) for argument in (Ellipsis, NotImplemented))
    return [name for name in one if one[name] != other[name]]


def _compare(before: Any, after: Any) -> None:
    """Raise Misfit if ``after``, the value as it was read back, differs from the original, ``before``.

    This is stricter than ``==``, which takes True for 1, and may leave out fields.
    """
    if before is after:
        return
    cls = type_of(before)
    if cls is not type(after) and base_of(cls) and type_of(after) in (base_of(cls), float):
        cls = type_of(before := as_base(before))
    if cls is not type(after) and (cls, type_of(after)) != (int, float):
        raise Misfit(f"its {name_of(cls)} would come back as {name_of(type_of(after))}")
    if cls in PRIMITIVES:
        is_same = before == after
    elif issubclass(cls, set | frozenset):
        twins = {item: item for item in after}
        if is_same := before == after:
            for item in before:
                _compare(item, twins[item])
    elif _has_fields(cls) or issubclass(cls, list | tuple | dict):
        is_same = _compare_parts(before, after)
    else:
        # A time keeps its offset, but not its zone; NaN is not equal to itself.
        is_same = str(before) == str(after) if cls in (datetime, time, Decimal) else before == after
    if not is_same:
        raise Misfit("it would come back changed")


def _compare_parts(before: Any, after: Any) -> bool:
    if type_of(before) is dict:
        try:
            _compare(set(before), set(after))
        except Misfit:
            raise Misfit("its keys would come back changed") from None
        after = {key: after[key] for key in before}
    elif type_of(before) in (list, tuple) and len(before) == len(after) and all(map(operator.is_, before, after)):
        return True
    old, new = [*_parts(before)], [*_parts(after)]
    if not keeps_enums(type_of(before)):
        old = [(step, part.value if isinstance(part, Enum) else part) for step, part in old]
    for (step, part), (_, twin) in zip(old, new, strict=False):
        at(step, _compare, part, twin)
    return len(old) == len(new)
