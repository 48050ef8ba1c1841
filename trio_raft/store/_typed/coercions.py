"""Finds what pydantic has read by guessing, such as ``True`` for an enum's 1, or a date for a ``datetime``.

Its strict mode permits some guesses.  And it is of no use behind a validator that runs first, or with binary data,
where it refuses the model's own form.  So a value that pydantic has accepted is compared with the annotations.

House rule: whatever the model itself writes at a place is right there, and so is what the program's validators convert.
"""

import functools
from collections.abc import Callable
from contextlib import suppress
from datetime import datetime, timedelta
from types import UnionType
from typing import Any, Literal, Union, get_args, get_origin

import attrs

from trio_raft._values.annotations import hints_with_extras
from trio_raft._values.classes import type_of
from trio_raft._values.hints import is_alias
from trio_raft.store._typed.kinds import (
    CACHED,
    Field,
    behind,
    fields_of,
    is_pydantic_class,
    is_record,
    kinds_of,
    origin_of,
)
from trio_raft.store._typed.misfit import Misfit, at

NOTHING: Any = object()

_AFTERWARDS = {"AfterValidator", "PlainSerializer", "WrapSerializer", "SerializeAsAny", "Tag", "Discriminator"}
"""The names of pydantic's annotations that do not change which input a field accepts."""
_TIMES = {"AwareDatetime", "NaiveDatetime", "PastDatetime", "FutureDatetime"}
"""pydantic's classes that stand for a ``datetime``."""


@attrs.frozen
class Check:
    read_leaf: Callable[[Any, Any], object]
    """Reads a stored value as a type without parts, by the strict rules for dataclass fields.  Raises Misfit."""
    read_key: Callable[[Any, Any], object]
    unconverted: set[Any] | None
    """The fields that reached pydantic as stored, unchanged by a "before" validator.  None means all fields."""

    def value(self, plain: Any, kind: Any, written: Any) -> None:
        """Raise Misfit if the stored value ``plain`` fits the type ``kind`` only by coercion.

        ``written`` is what the model itself serialises at this place, which is always accepted; or NOTHING.
        """
        if type_of(plain) is kind or (written is not NOTHING and is_same(plain, written)):
            return
        origin, kinds, form = origin_of(kind), get_args(kind), type_of(plain)
        if is_alias(kind):
            with suppress(TypeError):  # pydantic supports annotations that we cannot resolve.
                self.value(plain, behind(kind), written)
        elif origin in (Union, UnionType):
            self._union(plain, kinds, written)
        elif _is_record(kind):
            self._record(plain, kind, written)
        elif origin is Literal or not kinds:
            self._leaf(plain, kind)
        elif form is dict and len(kinds) == 2:
            for key, item in plain.items():
                if (twin := part_at(written, key)) is NOTHING:
                    at([key], self._key, key, kinds[0])
                at([key], self.value, item, kinds[1], twin)
        elif form is list and not (len(kinds) == 1 and {*kinds}.issuperset(map(type_of, plain))):
            is_fixed = origin is tuple and ... not in kinds
            for index, (item, each) in enumerate(zip(plain, kinds if is_fixed else kinds[:1] * len(plain))):  # noqa: B905
                at(index, self.value, item, each, part_at(written, index))
        elif form is not list and origin in (list, tuple, set, frozenset, dict):
            self.read_leaf(plain, kind)

    def _leaf(self, plain: Any, kind: Any) -> None:
        if type_of(plain) is str and (kind in (bytes, bytearray) or (kind is timedelta and "P" in plain[:2])):
            return  # pydantic itself writes these types as such strings.
        self.read_leaf(plain, datetime if getattr(kind, "__name__", "") in _TIMES else kind)

    def _key(self, text: Any, kind: Any) -> None:
        with suppress(Misfit):
            return self.value(text, kind, NOTHING)
        self.read_key(text, kind)
        return None

    def _union(self, plain: Any, members: tuple[Any, ...], written: Any) -> None:
        misfits: list[Misfit] = []
        for member in members:
            try:
                return self.value(plain, member, written)
            except Misfit as misfit:
                misfits.append(misfit)
        raise max(misfits, key=lambda misfit: len(misfit.path))

    def _record(self, plain: Any, kind: Any, written: Any) -> None:
        cls = origin_of(kind)
        kinds, is_prepared = _checked_fields(kind), _is_prepared(cls)
        if getattr(cls, "__pydantic_root_model__", False):
            if "root" in kinds and not is_prepared:
                self.value(plain, kinds["root"], written)
        elif type_of(plain) is list and tuple in cls.__mro__:
            for index, (item, field) in enumerate(zip(plain, fields_of(cls), strict=False)):
                at(index, self.value, item, kinds.get(field.name, Any), part_at(written, index))
        elif type_of(plain) is dict:
            for field in _tags_first(kind):
                key = field.key if field.key in plain else field.name
                if key not in plain:
                    continue
                twin = part_at(written, key)
                # An equal value, such as True for 1, has needed no validator.
                if not is_prepared or self.unconverted is None or key in self.unconverted or plain[key] == twin:
                    at(key, self.value, plain[key], kinds[field.name], twin)
        elif plain is None and not is_prepared:
            raise Misfit(f"expected {cls.__name__}, found None")


def is_same(plain: Any, other: Any) -> bool:
    """Whether two values are equal and have the same types throughout.  Unlike ``==``, tells 1 from True and 1.0."""
    if type_of(plain) is not type_of(other):
        return False
    if type_of(plain) is dict:
        return plain.keys() == other.keys() and all(is_same(item, other[key]) for key, item in plain.items())
    if type_of(plain) is list:
        return len(plain) == len(other) and all(map(is_same, plain, other))
    return bool(plain == other)


def part_at(plain: Any, *path: Any) -> Any:
    """Return the part of ``plain`` that the keys and indexes in ``path`` lead to; NOTHING if there is none."""
    for step in path:
        is_index = type_of(plain) is list and type_of(step) is int and step < len(plain)
        plain = plain[step] if is_index or (type_of(plain) is dict and step in plain) else NOTHING
    return plain


def part_in_error(plain: Any, error: Any) -> Any:
    """Return the part of ``plain`` that a pydantic error points to, skipping steps that name a union's member."""
    for step in error["loc"]:
        plain = plain if (part := part_at(plain, step)) is NOTHING else part
    return plain


_is_record = functools.lru_cache(CACHED)(is_record)


@functools.lru_cache(CACHED)
def _tags_first(record: Any) -> list[Field]:
    """Return a class's fields to check, ``Literal`` ones first, so that the wrong member of a union fails at once."""
    kinds = _checked_fields(record)
    fields = [field for field in fields_of(origin_of(record)) if field.name in kinds]
    return sorted(fields, key=lambda field: get_origin(kinds[field.name]) is not Literal)


@functools.lru_cache(CACHED)
def _is_prepared(cls: Any) -> bool:
    """Whether the class has a custom ``__init__`` or a model validator that sees the input before pydantic does."""
    decorators = getattr(cls, "__pydantic_decorators__", None)
    validators = [*decorators.model_validators.values(), *decorators.root_validators.values()] if decorators else []
    return getattr(cls, "__pydantic_custom_init__", False) or any(each.info.mode != "after" for each in validators)


@functools.lru_cache(CACHED)
def _checked_fields(record: Any) -> dict[str, Any]:
    """Return, by name, the types of the fields to check for coercion: those that no custom validator converts."""
    cls = origin_of(record)
    try:
        kinds = kinds_of(record)
        if is_pydantic_class(cls):
            hints = {name: [each.annotation, *each.metadata] for name, each in cls.__pydantic_fields__.items()}
        else:
            hints = {name: [each] for name, each in hints_with_extras(cls).items()}
    except (TypeError, NameError):  # pydantic supports annotations that we cannot resolve.
        return {}
    decorators = getattr(cls, "__pydantic_decorators__", None)
    validators = [*decorators.field_validators.values(), *decorators.validators.values()] if decorators else []
    converted = {name for each in validators if each.info.mode != "after" for name in each.info.fields}
    if not hints or "*" in converted or (not is_pydantic_class(cls) and hasattr(cls, "__get_pydantic_core_schema__")):
        return {}
    return {name: kind for name, kind in kinds.items() if name not in converted and not _converts(hints.get(name, []))}


def _converts(annotations: list[Any]) -> bool:
    """Whether the annotations contain, at any depth, a validator that sees the stored value before pydantic does."""
    for part in (parts := [*annotations]):
        is_hook = hasattr(part, "__get_pydantic_core_schema__") and not isinstance(origin_of(part), type)
        if is_hook and type_of(part).__name__ not in _AFTERWARDS:
            return True
        inner = [*get_args(part), *([origin_of(part).__value__] if is_alias(part) else [])]
        parts += [each for each in inner if not any(each is seen for seen in parts)]
    return False
