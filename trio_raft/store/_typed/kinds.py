"""What the annotations of typed values mean, and which fields their classes have.

House rule: the other modules see only *kinds*: normalised types, which ``resolve`` makes.  A kind is hashable, and has
no quotes, type variables or qualifiers.  A collection always has its arguments.

The code shared with the annotations of commands is in ``_values/hints.py``.
"""

import dataclasses
import functools
import sys
import typing
from collections import abc
from collections.abc import Generator, Iterator
from contextlib import contextmanager
from types import GenericAlias, NoneType, UnionType
from typing import Any, Literal, NewType, TypeVar, Union, cast, get_args, get_origin

import attrs

from trio_raft._values.annotations import annotations_of, field_type
from trio_raft._values.classes import is_typed_dict, type_of
from trio_raft._values.hints import Hint, is_alias

CACHED = 1024
"""The size of each cache of information about types, and the most types that one ``value_type`` may consist of."""

_COLLECTIONS: dict[Any, Any] = {
    **dict.fromkeys((list, abc.Sequence, abc.MutableSequence), list),
    **dict.fromkeys((dict, abc.Mapping, abc.MutableMapping), dict),
    **dict.fromkeys((set, abc.Set, abc.MutableSet), set),
    frozenset: frozenset,
    tuple: tuple,
}
_BARE: dict[Any, tuple[Any, ...]] = {dict: (Any, Any), tuple: (Any, ...)}


@attrs.frozen
class Field:
    """One field of a dataclass, attrs class, pydantic model, NamedTuple or TypedDict."""

    name: str
    key: str
    """The field's name in the stored value, and in the class's constructor."""
    is_required: bool
    is_argument: bool = True
    """Whether the class's constructor takes the field as an argument."""


def origin_of(kind: Any) -> Any:
    return get_origin(kind) or kind


def is_pydantic_class(kind: Any) -> bool:
    """Whether ``kind`` is a pydantic model or dataclass.  Needs no import: a program with one has imported pydantic."""
    return isinstance(kind, type) and hasattr(kind, "__pydantic_validator__") and "pydantic" in sys.modules


def is_record(kind: Any) -> bool:
    """Whether ``kind`` is a class with fields: a dataclass, attrs class, pydantic model, NamedTuple or TypedDict."""
    marks = "__dataclass_fields__", "__attrs_attrs__", "_field_defaults", "__required_keys__"
    return isinstance(origin := origin_of(kind), type) and (
        any(hasattr(origin, mark) for mark in marks) or is_pydantic_class(origin)
    )


def name_of(kind: Any) -> str:
    """Return the name of a type as error messages show it, such as ``list[int]``."""
    origin, arguments = origin_of(kind), get_args(kind)
    if origin in (Union, UnionType):
        return " | ".join(map(name_of, arguments))
    if origin is Literal:
        return f"Literal[{', '.join(map(repr, arguments))}]"
    name = "None" if kind is NoneType else "..." if kind is ... else getattr(origin, "__name__", None)
    name = name or f"an instance of {type_of(kind).__name__}"
    return f"{name}[{', '.join(map(name_of, arguments))}]" if arguments else name


def resolve(hint: Hint) -> Any:
    """Normalise an annotation to a type without quoted names, type variables or qualifiers.  Raises TypeError."""
    if hint.owner is not None:  # Otherwise there is no place in which to look up quoted names.
        hint = hint.unquoted(owner_first=True)
    origin = hint.origin
    if isinstance(origin, TypeVar):
        return resolve(hint._replace(owner=origin).bound())
    if isinstance(origin, NewType):
        return resolve(Hint(origin.__supertype__, origin))
    if meant := hint.unwrapped():
        return resolve(meant)
    if origin in (object, cast("Any", typing).Self, typing.Final):
        return Any
    if origin is cast("Any", abc).Callable:
        return origin  # Its arguments are a list.
    if origin is Literal or not (hint.arguments or isinstance(origin, type)):
        return NoneType if origin is None else hint.kind
    inner = tuple(map(resolve, hint.arguments))
    if origin in (Union, UnionType):
        return cast("Any", Union)[inner]
    if collection := _COLLECTIONS.get(origin):
        return GenericAlias(collection, inner if hasattr(hint.kind, "__args__") else _BARE.get(collection, (Any,)))
    return GenericAlias(origin, inner) if inner else hint.kind


@functools.lru_cache(CACHED)
def fields_of(cls: Any) -> list[Field]:
    """Return the fields of a dataclass, attrs class, pydantic model, NamedTuple or TypedDict, in order."""
    if is_pydantic_class(cls):
        return [
            Field(name, each.validation_alias if isinstance(each.validation_alias, str) else name, each.is_required())
            for name, each in cls.__pydantic_fields__.items()
        ]
    if hasattr(cls, "__attrs_attrs__"):
        return [
            Field(
                each.name,
                each.alias if each.init else each.name,
                each.init and each.default is attrs.NOTHING,
                each.init,
            )
            for each in attrs.fields(cls)
        ]
    if hasattr(cls, "__dataclass_fields__"):
        return [
            Field(each.name, each.name, each.init and each.default is each.default_factory, each.init)
            for each in dataclasses.fields(cls)  # Without a default, both are MISSING.
        ]
    if hasattr(cls, "_field_defaults"):
        return [Field(name, name, name not in cls._field_defaults) for name in cls._fields]
    with _naming(cls):
        return [Field(name, name, Hint(cls).requires(name, key)) for name, key in Hint(cls).typed_keys().items()]


@functools.lru_cache(CACHED)
def kinds_of(record: Any) -> dict[str, Any]:
    """Return the resolved type of each field of the class ``record``, by name.  Raises TypeError."""
    cls = origin_of(record)
    if is_pydantic_class(cls):
        return {name: resolve(Hint(each.annotation)) for name, each in cls.__pydantic_fields__.items()}
    names = [field.name for field in fields_of(cls)]
    with _naming(cls):
        hints = Hint(record).typed_keys() if is_typed_dict(cls) else _declared(Hint(record))
        return {name: resolve(hints[name]) if name in hints else Any for name in names}


def _declared(record: Hint) -> dict[str, Hint]:
    """Return the annotations of a class and its bases, each with the scope of the class that declares it."""
    bases = {base.origin: base for base in reversed([*record.bases()])}
    found: dict[str, Hint] = {}
    for cls in reversed(record.origin.__mro__):
        for name, annotation in _own_annotations(cls).items():
            hint = bases.get(cls, Hint(cls)).inside(annotation)
            found[name] = hint._replace(variables=(*hint.variables, (typing.Self, record)))
    return found


def _own_annotations(cls: Any) -> dict[str, Any]:
    if "__attrs_attrs__" not in vars(cls):
        return annotations_of(cls)
    # A field of attrs may have its type as an argument, or have none.
    return {each.name: field_type(cls, each.name, each.type or Any) for each in attrs.fields(cls) if not each.inherited}


@functools.lru_cache(CACHED)
def behind(alias: Any) -> Any:
    """Return the resolved type that an alias made by a ``type`` statement stands for.  Raises TypeError."""
    with _naming(origin_of(alias)):
        return resolve(Hint(alias).aliased())


@contextmanager
def _naming(owner: Any) -> Generator[None, None, None]:
    """Add the name of ``owner`` to a TypeError raised in the block, to say whose annotations are wrong."""
    try:
        yield
    except TypeError as error:
        raise TypeError(f"in the annotations of {owner.__name__}: {error}") from None
    except RecursionError:
        advice = "An alias that contains itself needs a type statement or TypeAliasType"
        raise TypeError(f"the annotations of {owner.__name__} have no end. {advice}") from None


def reachable(kind: Any, *, into_models: bool) -> Iterator[tuple[Any, str]]:
    """Yield the type ``kind`` and each type inside it, once, with the field in which it occurs.  Raises TypeError."""
    places = {kind: ""}
    for each in (kinds := [kind]):
        yield each, places[each]
        if is_record(each) and (into_models or not is_pydantic_class(each)):
            parts = {part: f"{origin_of(each).__name__}.{name}" for name, part in kinds_of(each).items()}
        else:
            inner = [behind(each)] if is_alias(each) else () if get_origin(each) is Literal else get_args(each)
            parts = {part: places[each] for part in inner if part is not ...}
        kinds += [part for part in parts if part not in places]
        places = parts | places
        if len(kinds) > CACHED:
            raise TypeError(f"it consists of more than {CACHED} types")
