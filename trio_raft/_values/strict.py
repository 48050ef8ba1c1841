"""Strict structuring: plain data becomes typed values without any coercion.

cattrs coerces by default.  It turns an int in a bytes field into that many zero bytes, "false" into True, and "abc" in
a tuple of server ids into three voters.  Here each value must have exactly the type of its field, and integers and
floats must be in the converter's range.  Messages (``_transport/frames.py``) and commands (``_calls/command_codec.py``)
each have a converter of their own, because their ranges differ.

House rule: every hook compares ``type(value)``; ``isinstance`` would accept a bool as an int.
"""

import enum
import functools
import math
import re
import reprlib
import types
from collections.abc import Callable, Mapping
from typing import Any, TypeVar, cast, get_args, get_origin

import attrs
import cattrs

from trio_raft._log_text import with_log_text

Structure = Callable[[Any, Any], Any]
EnumT = TypeVar("EnumT", bound=enum.Enum)


@attrs.frozen(kw_only=True)
class Numbers:
    """The numbers that a converter accepts."""

    lowest: int
    highest: int
    finite: bool
    """If true, infinities and NaN are refused."""


def strict_converter(numbers: Numbers, *, detailed: bool) -> cattrs.Converter:
    """A converter for attrs classes, primitives, enums, and tuples, lists, frozensets and mappings of these.

    Structuring a value that does not fit raises TypeError or ValueError.  With ``detailed``, it raises a group of
    errors that ``cattrs.transform_error`` turns into one line for each wrong field, with its path; this is slower.
    """
    converter = cattrs.Converter(detailed_validation=detailed)
    for primitive in (str, bytes, bool, types.NoneType):
        converter.register_structure_hook(primitive, _exactly(primitive))
    converter.register_structure_hook(int, _integer(numbers))
    converter.register_structure_hook(float, _float(numbers))
    converter.register_structure_hook_factory(_is_enum, _enum)
    converter.register_structure_hook_factory(_is_sequence, _sequence)
    converter.register_structure_hook_factory(_is_mapping, _mapping)
    return converter


def require(value: object, expected: type) -> None:
    """Raise TypeError unless the value has exactly this type."""
    if type(value) is not expected:
        # Shortened, because the value may be as large as a frame.
        text = f"expected {expected.__name__}, got {value_and_type(value)}"
        # A variable with the error would make a reference cycle, which keeps a refused generator alive.
        raise with_log_text(TypeError(text), f"expected {expected.__name__}, got {type(value).__name__}")


def require_integer(value: object, numbers: Numbers) -> None:
    """Raise TypeError or ValueError unless the value is an int, not a bool, in the range."""
    require(value, int)
    if not numbers.lowest <= value <= numbers.highest:  # type: ignore[operator]
        raise ValueError(f"expected an integer from {numbers.lowest} to {numbers.highest}, got {value}")


# cattrs looks up the hooks of classes by inheritance: the hooks of int and str also receive IntEnum and StrEnum.  They
# must pass these on to the hook for enums; otherwise the value would stay a number or a string.


def _exactly(expected: type) -> Structure:
    def hook(value: Any, kind: Any) -> Any:
        if type(value) is not expected:
            require(value, expected)
        return _enum(kind)(value, kind) if isinstance(kind, enum.EnumType) else value

    return hook


def _integer(numbers: Numbers) -> Structure:
    lowest, highest = numbers.lowest, numbers.highest

    def hook(value: Any, kind: Any) -> Any:
        if type(value) is not int or not lowest <= value <= highest:
            require_integer(value, numbers)
        return _enum(kind)(value, kind) if isinstance(kind, enum.EnumType) else value

    return hook


def _float(numbers: Numbers) -> Structure:
    def hook(value: Any, _: Any) -> Any:
        require(value, float)
        if numbers.finite and not math.isfinite(value):
            raise ValueError(f"expected a finite number, got {value}")
        return value

    return hook


def _is_enum(kind: Any) -> bool:
    return isinstance(kind, enum.EnumType)


@functools.cache
def _enum(kind: type[EnumT]) -> Structure:
    # The key includes the type, because True and 1.0 are equal to 1.
    members: dict[tuple[Any, Any], EnumT] = {(type(member.value), member.value): member for member in kind}

    def hook(value: Any, _: Any) -> EnumT:
        member = members.get((cast("Any", type(value)), value))
        if member is None:
            raise ValueError(f"{reprlib.repr(value)} is not a value of {kind.__name__}")
        return member

    return hook


def _is_sequence(kind: Any) -> bool:
    return get_origin(kind) in (tuple, list, frozenset)


def _sequence(kind: Any, converter: cattrs.Converter) -> Structure:
    arguments = get_args(kind)
    if get_origin(kind) is tuple and arguments[1:] != (Ellipsis,):
        return _fixed_tuple(arguments, converter)
    build: Any = get_origin(kind)
    item_kind = arguments[0]
    structure_item = converter.get_structure_hook(item_kind)

    def hook(value: Any, _: Any) -> Any:
        require(value, list)
        return build([structure_item(item, item_kind) for item in value])

    return hook


def _fixed_tuple(kinds: tuple[Any, ...], converter: cattrs.Converter) -> Structure:
    parts = [(converter.get_structure_hook(kind), kind) for kind in kinds]

    def hook(value: Any, _: Any) -> Any:
        require(value, list)
        if len(value) != len(parts):
            raise ValueError(f"expected {len(parts)} items, got {len(value)}")
        return tuple([structure(item, kind) for (structure, kind), item in zip(parts, value, strict=True)])

    return hook


def _is_mapping(kind: Any) -> bool:
    return get_origin(kind) in (dict, Mapping)


def _mapping(kind: Any, converter: cattrs.Converter) -> Structure:
    key_kind, value_kind = get_args(kind)
    structure_key = converter.get_structure_hook(key_kind)
    structure_value = converter.get_structure_hook(value_kind)

    def hook(value: Any, _: Any) -> Any:
        require(value, dict)
        return {structure_key(key, key_kind): structure_value(item, value_kind) for key, item in value.items()}

    return hook


class _ShortRepr(reprlib.Repr):
    """Gives the texts of ``reprlib.repr``, without first making the whole ``repr`` of a huge blob."""

    def repr_bytes(self, value: bytes, level: int) -> str:
        if value.__class__ is bytes and len(value) > 2 * self.maxother:
            quotes = bytes(quote for quote in b"'\"" if quote in value)  # These decide how ``repr`` quotes.
            value = value[: self.maxother] + quotes + value[-self.maxother :]
        return self.repr_instance(value, level)


_short_repr = _ShortRepr().repr


def value_and_type(value: object) -> str:
    """Describe ``value`` and its type for an error message.

    The text has no memory address, because it may become a command's outcome, which must be equal on all members.
    """
    text = _short_repr(value)
    name = type(value).__name__
    return name if re.search(r"[0-9a-fA-F]{6}>", text) else f"{text} ({name})"
