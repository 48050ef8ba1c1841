"""Preserves the identity of shared objects, such as a user in two dicts, in the first format of snapshots.

A command that changes such an object changes it everywhere.  A restored replica must do the same, but the codec writes
each place by itself.  So a snapshot also has *marks*, which give these places one label::

    marks = [label, {step: marks}]

The label is 0 for an object that only contains shared ones.  A step is a position, or the name of an attribute.
"""

from collections.abc import Iterable, Mapping
from itertools import count
from typing import Any, cast

from trio_raft._calls.bulk_copy import is_constant
from trio_raft._values.classes import is_record, state_of, type_of

Marks = list[Any]


def shared_in(values: Iterable[Any]) -> dict[int, int]:
    """Find the objects that are referenced more than once in ``values``, and map the ``id`` of each to a label."""
    objects = list(values)
    seen: set[int] = set()
    labels: dict[int, int] = {}
    for each in objects:
        if is_constant(type_of(each)) or (type_of(each) in (tuple, frozenset) and not each):
            continue
        if id(each) in seen:
            labels.setdefault(id(each), len(labels) + 1)
        else:
            seen.add(id(each))
            objects += [part for _, part in _parts(each)]
    return labels


def marks_of(value: Any, labels: Mapping[int, int], *, offset: int = 0) -> Marks | None:
    """The tree that locates shared objects in ``value``, or None.  ``offset`` is the position of its first item."""
    inner: dict[int | str, Marks] = {}
    for step, part in _parts(value, offset):
        if marks := marks_of(part, labels):
            inner[step] = marks
    label = labels.get(id(value), 0)
    return [label, inner] if label or inner else None


def _parts(value: Any, offset: int = 0) -> Iterable[tuple[int | str, Any]]:
    kind = type_of(value)
    if kind is list or kind is tuple:
        return zip(count(offset), value)
    if kind is dict:
        return zip(count(offset), value.values())
    if kind in (str, int, float, bytes) or not is_record(kind):
        return ()
    return state_of(value).items()


def joined(value: Any, marks: Marks, known: dict[int, Any]) -> Any:
    """Restore sharing in a decoded value: places with one label get one object.  ``known`` has the labels so far."""
    label, inner = marks
    if label in known:
        return known[label]
    if inner:
        changed = {step: joined(part, inner[step], known) for step, part in _parts(value) if step in inner}
        value = _with_parts(value, changed)
    if label:
        known[label] = value
    return value


def _with_parts(value: Any, changed: Mapping[Any, Any]) -> Any:
    kind = type_of(value)
    if tuple in kind.__mro__:
        items = [changed.get(step, part) for step, part in _parts(value)]
        return cast("Any", tuple).__new__(kind, items)
    if kind is list or kind is dict:
        keys = list(value) if kind is dict else range(len(value))
        for position, part in changed.items():
            value[keys[position]] = part
    else:
        for name, part in changed.items():
            object.__setattr__(value, name, part)
    return value
