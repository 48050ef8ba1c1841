"""A writer and a reader for each type.  A value is written by its class, and read as the type asked for.

cattrs is of no use here.  Its hooks coerce (``"no"`` is true), quote the value in errors, and go on after the first
error of a million; and which of them wins over a hook of ours depends on its version.

House rule: a writer or reader looks up those of its parts only when it runs.  So classes may refer to themselves, and
threads share nothing but caches.
"""

import functools
import itertools
import json
import math
import re
import traceback
from collections.abc import Callable, Iterable
from contextlib import suppress
from contextvars import ContextVar
from datetime import date, datetime, time, timedelta
from decimal import Decimal
from enum import Enum
from fractions import Fraction
from ipaddress import IPv4Address, IPv4Interface, IPv4Network, IPv6Address, IPv6Interface, IPv6Network
from pathlib import Path, PosixPath, PurePath, PurePosixPath
from types import GenericAlias, NoneType, UnionType
from typing import Any, Literal, Union, cast, get_args, get_origin
from uuid import UUID

import attrs

from trio_raft._values.classes import type_of
from trio_raft._values.hints import is_alias
from trio_raft.store._typed.bases import as_base, base_of, lazy_advice
from trio_raft.store._typed.coercions import Check
from trio_raft.store._typed.kinds import (
    CACHED,
    behind,
    fields_of,
    is_pydantic_class,
    is_record,
    kinds_of,
    name_of,
    origin_of,
    reachable,
)
from trio_raft.store._typed.misfit import Misfit, at, expected
from trio_raft.store._typed.models import dump_model, read_model, version_advice

PRIMITIVES = frozenset([NoneType, bool, int, float, str, bytes])
_ADDRESSES = IPv4Address, IPv6Address, IPv4Network, IPv6Network, IPv4Interface, IPv6Interface

_unions: ContextVar[dict[tuple[int, Any], Any]] = ContextVar("unions")
"""A cache of the values read as unions in the current ``read``, so that nested unions do not take exponential time."""


def write(value: Any) -> Any:
    """Convert a value to JSON's types and bytes.  The caller must have checked its depth.  Raises Misfit."""
    return _writer_of(type_of(value))(value)


def read(plain: Any, kind: Any, known: dict[str, Any] | None = None) -> Any:
    """Convert the stored value ``plain`` to the type ``kind``, or raise Misfit.

    For a class with fields, ``known`` gives ready values, by name, for fields that need not be read.
    """
    token = _unions.set({})
    try:
        return _read_record(plain, kind, known) if known else _structure(plain, kind)
    finally:
        _unions.reset(token)


def is_readable(kind: Any) -> bool:
    return _reader_of(kind) is not _read_for_pydantic


def _structure(plain: Any, kind: Any) -> Any:
    return _reader_of(kind)(plain, kind)


def fields_in(record: Any) -> dict[str, Any]:
    """Return the values of an instance's fields by name, leaving out the fields that are not set."""
    names = [field.name for field in fields_of(type_of(record))]
    values = {name: value for name in names if (value := getattr(record, name, _UNSET)) is not _UNSET}
    return values | (getattr(record, "__pydantic_extra__", None) or {})


_UNSET = object()

# ---------------------------------------------------------------------------------------- writing


def _write_primitive(value: Any) -> Any:
    kind = type_of(value)
    if kind not in PRIMITIVES:
        if base_of(kind):
            return write(as_base(value))
        raise Misfit(f"the type {kind.__name__} cannot be stored{lazy_advice(value) or version_advice(kind)}")
    if (kind is int and not -(1 << 63) <= value < 1 << 64) or (kind is float and not math.isfinite(value)):
        raise Misfit("a number must be finite, and an integer must fit into 64 bits")
    if kind is str and not value.isascii() and value.encode(errors="ignore").decode() != value:
        raise Misfit("a text must not contain a lone surrogate")
    return value


def _write_member(value: Any) -> Any:
    return write(value.value)


def _write_items(value: Any) -> list[Any]:
    items = _convert_each(_write_primitive if PRIMITIVES.issuperset(map(type_of, value)) else write, value)
    return sorted(items, key=_order) if isinstance(value, set | frozenset) else items


def _convert_each(convert: Callable[..., Any], *arguments: Iterable[Any]) -> list[Any]:
    """Like ``list(map(...))``, but adds the failing item's index to a Misfit.  Faster than ``at`` for a long list."""
    done: list[Any] = []
    try:
        done += map(convert, *arguments)
    except Misfit as misfit:
        raise Misfit(misfit.problem, len(done), *misfit.path) from None
    return done


def _order(plain: Any) -> tuple[str, Any]:
    """The sort key for a set's items, so that equal sets are stored as equal bytes in every process."""
    return type_of(plain).__name__, plain if isinstance(plain, int | float | str | bytes) else repr(plain)


def _write_dict(value: Any) -> dict[str, Any]:
    return {(text := _write_key(key)): at([text], write, item) for key, item in value.items()}


def _write_key(key: Any) -> str:
    try:
        return plain if isinstance(plain := write(key), str) else json.dumps(plain)
    except TypeError:
        raise Misfit("bytes cannot be the key of a dict") from None


def _write_record(value: Any) -> Any:
    values, fields = fields_in(value), fields_of(type_of(value))
    return {each.key: at(each.key, write, values[each.name]) for each in fields if each.name in values}


def _write_model(value: Any) -> Any:
    plain = write(dump_model(value, type_of(value)))
    _sort_sets(value, plain)
    return plain


def _sort_sets(value: Any, plain: Any) -> None:
    """Fix the order in ``plain``, pydantic's dump of ``value``, in place: sort sets, and reorder dict subclasses.

    pydantic writes a set in the order of its hashes, and an OrderedDict as if nothing had been moved.
    """
    kind, form = type_of(value), type_of(plain)
    if getattr(kind, "__pydantic_root_model__", False):
        _sort_sets(value.root, plain)
    elif form is dict and is_record(kind):
        for field in fields_of(kind):
            _sort_sets(getattr(value, field.name, None), plain.get(field.key, plain.get(field.name)))
    elif kind is form is dict:
        _sort_sets([*value.values()], [*plain.values()])
    elif form is base_of(kind) is dict:
        with suppress(Misfit):  # A serializer may have made it storable.
            items = {_write_key(key): item for key, item in as_base(value).items()}
            if items.keys() == plain.keys():
                for key, item in items.items():
                    plain[key] = plain.pop(key)
                    _sort_sets(item, plain[key])
    elif form is list and (kind in (list, tuple, set, frozenset) or base_of(kind) is list):
        for item, written in zip(value, plain, strict=False):
            _sort_sets(item, written)
        if kind in (set, frozenset):
            plain.sort(key=_order)


# ---------------------------------------------------------------------------------------- reading


def _datetime(text: str) -> datetime:
    if len(text) <= len("2000-01-01"):
        raise ValueError("a date has no time")
    return datetime.fromisoformat(text)


def _fraction(plain: str | int) -> Fraction:
    if not re.fullmatch(r"-?\d+([/.]\d+)?", str(plain), re.ASCII):
        raise ValueError("an exponent could make a number of any size")
    return Fraction(plain)


_SCALARS: dict[Any, tuple[tuple[type, ...], Callable[[Any], Any]]] = {
    NoneType: ((NoneType,), lambda _: None),
    bool: ((bool,), bool),
    int: ((int,), int),
    float: ((int, float), float),
    bytes: ((bytes,), bytes),
    bytearray: ((bytes,), bytearray),
    timedelta: ((int, float), lambda seconds: timedelta(seconds=seconds)),
    Decimal: ((str, int), Decimal),
    date: ((str,), date.fromisoformat),
    datetime: ((str,), _datetime),
    time: ((str,), time.fromisoformat),
    UUID: ((str,), UUID),
    Fraction: ((str, int), _fraction),
    **{kind: ((str,), kind) for kind in _ADDRESSES},
    str: ((str,), str),
    **{kind: ((str,), kind) for kind in (Path, PosixPath, PurePath, PurePosixPath)},
}
"""For each scalar type, the stored types that it is read from, and its parser.  A union tries them in this order."""


def _read_scalar(plain: Any, kind: Any) -> Any:
    forms, parse = _SCALARS[kind]
    if type(plain) not in forms:
        raise expected(kind, plain)
    try:
        return parse(plain)
    except (ValueError, ArithmeticError):
        raise Misfit(f"it is no valid {kind.__name__}") from None


def _means(plain: Any, choice: Any) -> bool:
    written = write(choice)
    return bool(written == plain) and (type(written) is bool) == (type(plain) is bool)


def _read_enum(plain: Any, kind: Any) -> Any:
    with suppress(Exception):
        member = kind(plain)  # Also a combination of flags, or what ``_missing_`` makes of a member that is new.
        if type(write(member)) is type(plain):
            return member
    return _read_choice(plain, kind)


def _read_choice(plain: Any, kind: Any) -> Any:
    for choice in get_args(kind) or kind:
        if _means(plain, choice):
            return choice
    raise Misfit(f"it is no member of {name_of(kind)}")


def _read_items(plain: Any, kind: Any) -> Any:
    origin, kinds = origin_of(kind), get_args(kind)
    if type_of(plain) is not list:
        raise expected(kind, plain)
    is_fixed = origin is tuple and ... not in kinds
    if is_fixed and len(plain) != len(kinds):
        raise Misfit(f"expected {len(kinds)} items, found {len(plain)}")
    if is_fixed:
        return tuple(_convert_each(_structure, plain, kinds))
    if kinds[0] in PRIMITIVES and {kinds[0]}.issuperset(map(type_of, plain)):
        return cast("Any", origin)(plain)
    return cast("Any", origin)(_convert_each(_structure, plain, itertools.repeat(kinds[0])))


def _read_dict(plain: Any, kind: Any) -> Any:
    if type_of(plain) is not dict:
        raise expected(kind, plain)
    keys, items = get_args(kind)
    found = {at([key], _read_key, key, keys): at([key], _structure, item, items) for key, item in plain.items()}
    if len(found) < len(plain):
        raise Misfit("two of its keys mean the same")
    return found


def _read_key(text: Any, kind: Any) -> Any:
    with suppress(Misfit):
        return _structure(text, kind)
    with suppress(Misfit, ValueError):
        return read(json.loads(text), kind)
    raise Misfit(f"expected {name_of(kind)} as the key")


def _read_record(plain: Any, kind: Any, known: dict[str, Any] | None = None) -> Any:
    if type_of(plain) is not dict:
        raise expected(kind, plain)
    cls, kinds = origin_of(kind), kinds_of(kind)
    arguments: dict[str, Any] = {}
    others: dict[str, Any] = {}
    for field in fields_of(cls):
        place = arguments if field.is_argument else others
        if known and field.name in known:
            place[field.key] = known[field.name]
        elif field.key in plain:
            place[field.key] = at(field.key, _structure, plain[field.key], kinds[field.name])
        elif field.is_required:
            raise Misfit(f"it is missing; expected {name_of(kinds[field.name])}", field.key)
    try:
        record = cls(**arguments)
        for name, value in others.items():
            object.__setattr__(record, name, value)
    except Exception as error:
        problem = f"{cls.__name__} refused it with {type(error).__name__}"
        raise Misfit(problem, *_refused_field(cls, arguments, error)) from None
    return record


def _refused_field(cls: Any, arguments: dict[str, Any], error: Exception) -> list[str]:
    """Return a list with the name of the attrs field whose validator or converter raised ``error``; empty if none did.

    attrs itself does not say which field it was.
    """
    fields = getattr(cls, "__attrs_attrs__", ())
    for frame, _ in traceback.walk_tb(error.__traceback__):
        for field in fields:
            if any(local is field for local in frame.f_locals.values()):  # A validator's argument is its field.
                return [field.alias]
    for field in fields:
        try:
            if callable(field.converter) and field.alias in arguments:
                field.converter(arguments[field.alias])
        except Exception as again:
            if type(again) is type(error):
                return [field.alias]
    return []


def _read_model(plain: Any, kind: Any) -> Any:
    def check(unconverted: set[Any] | None, written: Any) -> None:
        Check(_structure, _read_key, unconverted).value(stored, kind, written)

    stored, foreign = plain, _fields_with_attrs(kind)
    if foreign and getattr(kind, "__pydantic_root_model__", False):
        plain = _structure(plain, foreign["root"])
    elif foreign and type_of(plain) is dict:
        plain = plain | {key: at(key, _structure, plain[key], foreign[key]) for key in foreign if key in plain}
    try:
        return read_model(plain, origin_of(kind), _write_model, check)
    except Misfit:
        raise
    except Exception as error:
        raise Misfit(f"{name_of(kind)} refused it with {type(error).__name__}") from None


@functools.lru_cache(CACHED)
def _fields_with_attrs(model: Any) -> dict[str, Any]:
    """Return the types of a model's fields that contain an attrs class, by key.  pydantic needs those as instances."""
    found: dict[str, Any] = {}
    for field in fields_of(origin_of(model)):
        with suppress(TypeError):  # pydantic supports annotations that we cannot resolve.
            kind = kinds_of(model)[field.name]
            if any(attrs.has(origin_of(part)) for part, _ in reachable(kind, into_models=True)):
                found[field.key] = kind
    return found


def _read_for_pydantic(plain: Any, kind: Any) -> Any:
    """Pass on a value whose type only pydantic can read, converting just its items, which may be attrs classes."""
    shape = type_of(plain), len(get_args(kind))
    if shape in ((list, 1), (dict, 2)):
        return _structure(plain, GenericAlias(shape[0], get_args(kind)))
    return plain


def _read_union(plain: Any, kind: Any) -> Any:
    if type_of(plain) not in (list, dict):
        return _choose(plain, kind)
    if (key := (id(plain), kind)) not in (seen := _unions.get()):
        try:
            seen[key] = plain, _choose(plain, kind)  # Keep ``plain`` alive, so that nothing else gets its id.
        except Misfit as misfit:
            seen[key] = plain, misfit
    if isinstance(found := seen[key][1], Misfit):
        raise found
    return found


def _choose(plain: Any, kind: Any) -> Any:
    """Read ``plain`` as the member of the union ``kind`` that fits best.  Raises Misfit if none fits, or on a tie.

    The order of the members does not count, because Python's caches treat ``A | B`` and ``B | A`` as the same.
    """
    misfits: list[Misfit] = []
    for members in _candidates(plain, kind):
        fitting: dict[Any, Any] = {}
        for member in members:
            try:
                fitting[member] = _structure(plain, member)
            except Misfit as misfit:
                misfits.append(misfit)
        if len(fitting) > 1:
            raise Misfit(f"it fits {' and '.join(map(name_of, fitting))}; tell them apart with a Literal field")
        if fitting:
            return fitting.popitem()[1]
    shallow = [misfit for misfit in misfits if not misfit.problem.startswith("expected")]
    raise next(
        (misfit for misfit in misfits if misfit.path), shallow[0] if len(shallow) == 1 else expected(kind, plain)
    )


def _candidates(plain: Any, union: Any) -> list[list[Any]]:
    """Return the union's member types to try for ``plain``, in groups of equally good matches, the best first."""
    records, others = _members(union)
    if not records or type_of(plain) is not dict:
        return others + [[record] for record in records]
    ranks: dict[tuple[int, int], list[Any]] = {}
    for record in [record for record in records if _has_tags(plain, record)] or records:
        keys = {field.key for field in fields_of(origin_of(record))}
        ranks.setdefault((len(plain.keys() - keys), len(keys - plain.keys())), []).append(record)
    # A damaged value of one class must not pass as another class that ignores more of its fields.
    unknown = min(ranks)[0]
    best = [ranks[rank] for rank in sorted(ranks) if rank[0] == unknown]
    return others + best if unknown else best + others


def _has_tags(plain: Any, record: Any) -> bool:
    kinds = kinds_of(record)
    return all(
        any(_means(plain[field.key], choice) for choice in get_args(kinds[field.name]))
        for field in fields_of(origin_of(record))
        if field.key in plain and get_origin(kinds[field.name]) is Literal
    )


@functools.lru_cache(CACHED)
def _members(union: Any) -> tuple[list[Any], list[list[Any]]]:
    """Split a union's member types into classes with named fields, and the others in the order in which to try them."""
    order = [*_SCALARS, Any]
    members = sorted(get_args(union), key=lambda each: (order.index(each) if each in order else -1, repr(each)))
    records = [each for each in members if is_record(each) and not getattr(each, "__pydantic_root_model__", False)]
    return records, [[each] for each in members if each not in records]


# ---------------------------------------------------------------------------------------- the tables


def _among(*classes: type) -> Callable[[Any], bool]:
    return lambda kind: isinstance(kind, type) and issubclass(kind, classes)


_WRITERS: list[tuple[Callable[[Any], bool], Callable[[Any], Any]]] = [
    (_among(Enum), _write_member),
    (_among(str, bytes), _write_primitive),
    (_among(Path, type(PurePath())), lambda value: write(value.as_posix())),  # With slashes, which all systems read.
    (is_pydantic_class, _write_model),
    (is_record, _write_record),
    (_among(Decimal, UUID, PurePath, *_ADDRESSES), lambda value: write(str(value))),
    (_among(Fraction), lambda value: f"{value.numerator}/{value.denominator}"),  # In a union, "2" would be a Decimal.
    (_among(bytearray), bytes),
    (_among(timedelta), lambda value: value.total_seconds()),
    (_among(date, time), lambda value: value.isoformat()),
    (_among(dict), _write_dict),
    (_among(list, tuple, set, frozenset), _write_items),
]

_READERS: list[tuple[Callable[[Any], bool], Callable[[Any, Any], Any]]] = [
    (lambda kind: kind is Any, lambda plain, _: plain),
    (lambda kind: kind in _SCALARS, _read_scalar),
    (_among(Enum), _read_enum),
    (lambda kind: is_pydantic_class(origin_of(kind)), _read_model),
    (is_record, _read_record),
    (is_alias, lambda plain, kind: _structure(plain, behind(kind))),
    (lambda kind: get_origin(kind) is Literal, _read_choice),
    (lambda kind: get_origin(kind) in (Union, UnionType), _read_union),
    (lambda kind: get_origin(kind) is dict and len(get_args(kind)) == 2, _read_dict),
    (lambda kind: get_origin(kind) in (list, tuple, set, frozenset), _read_items),
]


@functools.lru_cache(CACHED)
def _writer_of(cls: Any) -> Callable[[Any], Any]:
    return next((writer for handles, writer in _WRITERS if handles(cls)), _write_primitive)


@functools.lru_cache(CACHED)
def _reader_of(kind: Any) -> Callable[[Any, Any], Any]:
    return next((reader for handles, reader in _READERS if handles(kind)), _read_for_pydantic)
