"""What the annotations of typed values mean, and which fields their classes have.

House rule: the other modules see only *kinds*, which ``resolve`` makes.  A kind is hashable, and has no quotes, type
variables or qualifiers.  A collection always has its arguments.
"""

import dataclasses
import functools
import sys
import typing
from collections import abc
from collections.abc import Iterator
from types import GenericAlias, NoneType, UnionType
from typing import Annotated, Any, Literal, NewType, TypeVar, Union, cast, get_args, get_origin

import attrs

CACHED = 1024
"""So many types are remembered."""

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
    """A field of a record."""

    name: str
    key: str
    """Its name in the stored value, and in the constructor."""
    is_required: bool
    is_argument: bool = True
    """Does the constructor take it?"""


def class_of(value: object) -> Any:
    return type(value)


def origin_of(kind: Any) -> Any:
    return get_origin(kind) or kind


def is_model(kind: Any) -> bool:
    """Is it a model or dataclass of pydantic?  A program that has one has imported pydantic."""
    return isinstance(kind, type) and hasattr(kind, "__pydantic_validator__") and "pydantic" in sys.modules


def is_record(kind: Any) -> bool:
    """Is it a class with fields: a dataclass, an attrs class, a model, a NamedTuple or a TypedDict?"""
    marks = "__dataclass_fields__", "__attrs_attrs__", "_field_defaults", "__required_keys__"
    return isinstance(origin := origin_of(kind), type) and (
        any(hasattr(origin, mark) for mark in marks) or is_model(origin)
    )


def is_alias(kind: Any) -> bool:
    # By name, because typing_extensions has its own.
    return bool(class_of(origin_of(kind)).__name__ == "TypeAliasType")


def name_of(kind: Any) -> str:
    """A kind as errors show it."""
    origin, arguments = origin_of(kind), get_args(kind)
    if origin in (Union, UnionType):
        return " | ".join(map(name_of, arguments))
    if origin is Literal:
        return f"Literal[{', '.join(map(repr, arguments))}]"
    name = "None" if kind is NoneType else "..." if kind is ... else getattr(origin, "__name__", None)
    name = name or f"an instance of {class_of(kind).__name__}"
    return f"{name}[{', '.join(map(name_of, arguments))}]" if arguments else name


def resolve(hint: Any, variables: dict[Any, Any]) -> Any:
    """The kind that an annotation means.  ``variables``: the kinds that its type variables stand for."""
    origin, arguments = origin_of(hint), get_args(hint)
    if isinstance(origin, TypeVar) or origin is cast("Any", typing).Self:
        return variables[hint] if hint in variables else resolve(_unless_named(hint), {})
    if isinstance(origin, NewType):
        return resolve(origin.__supertype__, variables)
    if origin is Annotated or getattr(origin, "_name", "") in ("Final", "Required", "NotRequired", "ReadOnly"):
        return resolve(arguments[0], variables) if arguments else Any
    if origin is cast("Any", abc).Callable:
        return origin  # Its arguments are a list.
    if origin is Literal or not (arguments or isinstance(origin, type)):
        return NoneType if hint is None else hint
    inner = tuple(resolve(each, variables) for each in arguments)
    if origin in (Union, UnionType):
        return cast("Any", Union)[inner]
    if collection := _COLLECTIONS.get(origin):
        return GenericAlias(collection, inner if hasattr(hint, "__args__") else _BARE.get(collection, (Any,)))
    return GenericAlias(origin, inner) if inner else Any if hint is object else hint


def _unless_named(variable: Any) -> Any:
    if not isinstance(variable, TypeVar):
        return Any
    if getattr(variable, "has_default", bool)():
        return cast("Any", variable).__default__
    bound = cast("Any", Union)[variable.__constraints__ or variable.__bound__ or Any]
    return _evaluated(variable, {"bound": bound})["bound"]


@functools.lru_cache(CACHED)
def fields_of(cls: Any) -> list[Field]:
    """The fields of a record's class, in their order."""
    if is_model(cls):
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
    # ``__required_keys__`` is wrong where annotations are quoted.
    marks = {
        name: getattr(get_origin(hint), "_name", "") for name, hint in _evaluated(cls, cls.__annotations__).items()
    }
    return [
        Field(name, name, mark == "Required" or (mark != "NotRequired" and name in cls.__required_keys__))
        for name, mark in marks.items()
    ]


@functools.lru_cache(CACHED)
def kinds_of(record: Any) -> dict[str, Any]:
    """The kind of each field of a record, by its name.  Raises TypeError."""
    cls = origin_of(record)
    if is_model(cls):
        return {name: resolve(each.annotation, {}) for name, each in cls.__pydantic_fields__.items()}
    kinds = dict.fromkeys((field.name for field in fields_of(cls)), Any)
    for base, variables in _bases(record):
        declared = {each.name: each.type or Any for each in getattr(base, "__attrs_attrs__", ()) if not each.inherited}
        declared = declared if "__attrs_attrs__" in vars(base) else getattr(base, "__annotations__", {})
        # A TypedDict repeats the annotations of its bases, without their arguments.
        is_repeated = [name for name in declared if issubclass(base, dict) and kinds.get(name) is not Any]
        hints = _evaluated(base, {name: declared[name] for name in kinds if name in declared.keys() - is_repeated})
        kinds |= {name: resolve(hint, variables | {typing.Self: record}) for name, hint in hints.items()}
    return kinds


def _bases(record: Any) -> list[tuple[Any, dict[Any, Any]]]:
    """The base classes and then the class itself, each with what its type variables stand for."""
    found, cls = {origin_of(record): _variables_of(record)}, origin_of(record)
    for child in (classes := [cls]):
        bases: Any = child.__dict__.get("__orig_bases__", ()) + child.__bases__
        for base in bases:
            if isinstance(origin := origin_of(base), type) and origin not in found:
                found[origin] = _variables_of(resolve(base, found[child]))
                classes.append(origin)
    return [(base, found[base]) for base in reversed(classes if issubclass(cls, dict) else cls.__mro__)]


def _variables_of(kind: Any) -> dict[Any, Any]:
    return dict(zip(getattr(origin_of(kind), "__parameters__", ()), get_args(kind), strict=False))


@functools.lru_cache(CACHED)
def behind(alias: Any) -> Any:
    """The kind that a ``type`` statement names."""
    origin = origin_of(alias)
    return resolve(_evaluated(origin, {"value": origin.__value__})["value"], _variables_of(alias))


def _evaluated(owner: Any, hints: dict[str, Any]) -> dict[str, Any]:
    """These annotations without quotes.  ``owner``: the class or alias in which they stand."""
    if not hints:
        return {}
    # As in ``get_type_hints``, the module comes first: the default of a field ``date`` must not hide that class.
    names = {**getattr(owner, "__dict__", {}), **vars(sys.modules["builtins"])}
    names |= getattr(sys.modules.get(owner.__module__), "__dict__", {})
    names |= {each.__name__: each for each in (owner, *getattr(owner, "__type_params__", ()))}
    try:
        return typing.get_type_hints(type("Holder", (), {"__annotations__": hints}), {}, names, include_extras=True)
    except (NameError, AttributeError, SyntaxError) as error:
        problem = f"cannot resolve the annotations of {owner.__name__}: {error}"
        raise TypeError(f"{problem}. Define or import that at the top of the module") from None


def reachable(kind: Any, *, into_models: bool) -> Iterator[tuple[Any, str]]:
    """This kind and all that it consists of, each once, with the field in which it stands.  Raises TypeError."""
    places = {kind: ""}
    for each in (kinds := [kind]):
        yield each, places[each]
        if is_record(each) and (into_models or not is_model(each)):
            parts = {part: f"{origin_of(each).__name__}.{name}" for name, part in kinds_of(each).items()}
        else:
            inner = [behind(each)] if is_alias(each) else () if get_origin(each) is Literal else get_args(each)
            parts = {part: places[each] for part in inner if part is not ...}
        kinds += [part for part in parts if part not in places]
        places = parts | places
        if len(kinds) > CACHED:
            raise TypeError(f"it consists of more than {CACHED} types")
