"""Says which values are equal across two versions of a program.  It uses none of the library's code."""

import dataclasses
import enum
from collections import deque
from collections.abc import Mapping, Set
from datetime import date
from decimal import Decimal
from pathlib import Path

from tests.deploys.model import COMPUTED, SPARE

SHIFTED = " under another member's name"


def text_of(value):
    """What a command makes of an argument."""
    return describe(value, is_loose=True)


def describe(value, *, is_loose=False, has_order=True, without=(), unset=(SPARE, COMPUTED)):
    """Equal for the values that the manual's table of digests calls equal.

    ``is_loose``: also for those that a restore converts into each other.  The fields in ``without`` do not count, nor
    those that begin as one of ``unset``.  ``has_order``: does the order of a sequence count?
    """

    def counts(name):
        return not isinstance(name, str) or not (name in without or name.startswith(unset))

    def joined(kind, texts, *, is_ordered=False):
        return f"{'' if is_loose else kind}({', '.join(texts if is_ordered and not is_loose else sorted(texts))})"

    def pairs(mapping):
        return [f"{text(key)}: {text(item)}" for key, item in mapping.items() if counts(key)]

    def text(each):
        if (fields := _fields(each)) is not None:
            return joined("record", pairs(fields))
        if isinstance(each, Mapping):
            return joined("dict", pairs(each))
        if isinstance(each, Set):
            return joined("set", map(text, each))
        if isinstance(each, list | tuple | deque):
            return joined("list", map(text, each), is_ordered=has_order)
        return _leaf(each, is_loose=is_loose)

    return text(value)


def _leaf(value, *, is_loose):
    if isinstance(value, enum.Enum):
        text = repr(value.value) if is_loose or isinstance(value, int | str) else f"enum({value.value!r})"
        return text + SHIFTED if not is_loose and _has_shifted(value) else text
    if isinstance(value, Decimal | Path | date):
        return repr(str(value)) if is_loose else f"{type(value).__name__}({value})"
    if isinstance(value, bool | float) and value == int(value):
        return repr(int(value))
    return repr(bytes(value) if isinstance(value, bytearray) else value)


def _has_shifted(member):
    """Drawn enums are in alphabetical order.  A new name is only a renaming."""
    return member.name in "ABC" and "ABC".index(member.name) != list(type(member)).index(member)


def _fields(value):
    """None unless it is a record."""
    kind = type(value)
    if dataclasses.is_dataclass(kind):
        names = [field.name for field in dataclasses.fields(kind)]
    elif hasattr(kind, "__attrs_attrs__"):
        names = [field.name for field in kind.__attrs_attrs__]
    else:
        names = getattr(kind, "model_fields", None) or getattr(kind, "_fields", None)
    return names and {name: getattr(value, name, "<missing>") for name in names}
