"""Compares two values, such as the states of two state machines, and names the parts that differ.

``parts`` describes a value as a flat dict: one text for each number and each string in it, by its place, for example
``accounts['ann'].balance``.  Two values are equal if their parts are equal.  So a comparison needs no ``__eq__``, works
between two processes, and can show the parts that differ instead of two long texts.

What a state machine may change without harm makes no difference here: the order of a set or a dict, a tuple in place of
a list, another class of mapping, and the address of an object in memory.

House rule: nothing here changes the value, except ``reorder_sets``, and this changes only the order.
"""

import enum
import sys
from collections import deque
from collections.abc import Iterator, Mapping
from contextlib import suppress
from functools import lru_cache
from types import BuiltinFunctionType, FunctionType, MemberDescriptorType, MethodType, ModuleType
from typing import Any

from trio_raft._values.sql_rows import is_row_class

Parts = Mapping[str, str]
"""The description of each part of a value, by its place."""

MOST_PARTS = 200_000
"""The rest of a larger value is not looked at."""

LINES_SHOWN = 4
"""How many differing parts a message names."""

TEXT_SHOWN = 60
"""How many characters of each part it shows."""

LIBRARIES = sys.stdlib_module_names | {"trio", "trio_raft"}
"""Their classes have no attributes that belong to a user's state."""

_PLAIN = (str, bytes, int, float, complex, type(None), enum.Enum)
_NAMED = (type, FunctionType, BuiltinFunctionType, MethodType, ModuleType)


def parts(value: object, place: str = "") -> Parts:
    """Describe every part of the value.  ``place`` is a name for the value itself."""
    found: dict[str, str] = {}
    _add_parts(value, place, found, set())
    return found


def _add_parts(value: Any, place: str, found: dict[str, str], enclosing: set[int]) -> None:
    if len(found) >= MOST_PARTS:
        return
    if isinstance(value, _PLAIN):
        found[place] = _plain_text(value)
        return
    if id(value) in enclosing:
        found[place] = "an object that contains itself"
        return
    summary, inner = _look_into(value)
    found[place] = summary
    enclosing.add(id(value))
    for name, each in inner:
        _add_parts(each, f"{place}{name}", found, enclosing)
    enclosing.discard(id(value))


def _look_into(value: Any) -> tuple[str, Iterator[tuple[str, Any]]]:
    """A summary of a value that is not plain, and what it contains, by name."""
    cls = _class_of(value)
    if issubclass(cls, Mapping):
        return _count(value), ((f"[{_as_text(key)}]", item) for key, item in list(value.items()))
    if issubclass(cls, list | tuple | deque) or is_row_class(cls):
        return _count(value), ((f"[{number}]", item) for number, item in enumerate(value))
    if issubclass(cls, set | frozenset):
        return _count(value), ((f"{{{_as_text(item)}}}", True) for item in list(value))
    if isinstance(value, _NAMED):
        return getattr(value, "__qualname__", value.__name__), iter(())
    if hasattr(cls, "tolist"):  # arrays
        return cls.__name__, iter([("", value.tolist())])
    if _library(cls) in LIBRARIES:
        text = repr(value)
        # The address of a lock, for example, says nothing.
        return cls.__name__ if " at 0x" in text else text, iter(())
    return cls.__name__, ((f".{name}", each) for name, each in fields(value).items())


def _count(value: Any) -> str:
    return f"{len(value)} item{'' if len(value) == 1 else 's'}"


def _plain_text(value: object) -> str:
    """Python refuses to write a very long integer in decimal."""
    return hex(value) if isinstance(value, int) and value.bit_length() > 2000 else repr(value)


def _as_text(value: Any) -> str:
    """A key or a member of a set, as one text that is the same in every process."""
    if isinstance(value, _PLAIN):
        return _plain_text(value)
    if issubclass(type(value), tuple):
        return f"({', '.join(map(_as_text, value))})"
    return " ".join(f"{place}={text}" for place, text in sorted(parts(value).items()))


def fields(value: Any) -> dict[str, Any]:
    """The attributes of an object that hold data.  Those of its class count, too: they may be defaults, or shared."""
    cls = _class_of(value)
    found = {name: getattr(value, name) for name in _class_names(cls) if hasattr(value, name)}
    return {**found, **getattr(value, "__dict__", {})}


@lru_cache(maxsize=256)
def _class_names(cls: type) -> tuple[str, ...]:
    """The names of slots, and of data in the class and in its base classes, but not in those of libraries."""
    return tuple(
        name
        for base in reversed(cls.__mro__)
        if _library(base) not in LIBRARIES
        for name, item in vars(base).items()
        if not name.startswith(("__", "_abc_")) and _holds_data(item)
    )


def _holds_data(item: object) -> bool:
    """Whether this item of a class is a slot or a value, and not a method or a property."""
    return isinstance(item, MemberDescriptorType) or not hasattr(type(item), "__get__")


def _class_of(value: object) -> Any:
    return type(value)


def _library(cls: type) -> str:
    return cls.__module__.partition(".")[0]


def compare(one: Parts, other: Parts, *, names: tuple[str, str]) -> str:
    """One line for each part that differs, but only a few lines; empty if all parts are equal.

    ``names`` says where each value was seen, for example ("after a restore", "without").
    """
    places = [place for place in {**one, **other} if one.get(place) != other.get(place)]
    lines: list[str] = []
    for place in places[:LINES_SHOWN]:
        texts = _excerpts(one.get(place, "missing"), other.get(place, "missing"))
        label = f"{place}: " if place else ""
        lines.append(f"  {label}{texts[0]} {names[0]}, {texts[1]} {names[1]}")
    if len(places) > LINES_SHOWN:
        lines.append(f"  and {len(places) - LINES_SHOWN} more")
    return "\n".join(lines)


def _excerpts(one: str, other: str) -> tuple[str, str]:
    """Both texts, shortened to the part around their first difference."""
    same = next((place for place, pair in enumerate(zip(one, other, strict=False)) if pair[0] != pair[1]), 0)
    start = max(0, same - TEXT_SHOWN // 2) if max(len(one), len(other)) > TEXT_SHOWN else 0
    return _excerpt(one, start), _excerpt(other, start)


def _excerpt(text: str, start: int) -> str:
    end = start + TEXT_SHOWN
    return f"{'…' if start else ''}{text[start:end]}{'…' if end < len(text) else ''}"


def reorder_sets(value: Any, *, room: int) -> None:
    """Give the sets in the value another order, as a restore may do.  Their members stay the same.

    The order of a set depends on the size of its table.  The table grows with ``room`` more members, and does not
    shrink when they are removed one by one.
    """
    for each in objects_in(value):
        if issubclass(type(each), set):
            fillers = _fillers(room)
            each.update(fillers)
            for filler in fillers:
                each.discard(filler)


@lru_cache
def _fillers(count: int) -> list[object]:
    """Always the same objects, so that the same steps give the same order again."""
    return [object() for _ in range(count)]


def objects_in(value: object) -> list[Any]:
    """The value and the objects in it, each once.  Plain values and the members of sets are left out."""
    return [each for each in values_in(value) if not isinstance(each, _PLAIN)]


def values_in(value: object) -> list[Any]:
    """As ``objects_in``, but also the texts.  An object that cannot be looked into counts as empty."""
    found: dict[int, Any] = {}
    texts: list[Any] = []
    waiting = [value]
    while waiting and len(found) < MOST_PARTS:
        each = waiting.pop()
        if isinstance(each, str):
            texts.append(each)
        elif not isinstance(each, _PLAIN) and id(each) not in found:
            found[id(each)] = each
            with suppress(Exception):
                waiting.extend(inner for _, inner in _look_into(each)[1])
    return [*found.values(), *texts]
