"""Copies a small state without copying its objects, so that a query's change can be noticed and undone.

For each mutable object, the copy has the parts that it had.  That is several times as quick as encoding the state, and
so are the comparison and the undoing.
"""

from collections import defaultdict
from collections.abc import Iterable, Mapping
from contextlib import suppress
from itertools import islice
from operator import is_
from typing import Any, NamedTuple

from trio_raft._state.declared import Declared
from trio_raft._state.factories import NO_SAMPLE, equals_sample, sample_of
from trio_raft._state.graph import PLAIN
from trio_raft._state.layouts import Layout
from trio_raft._values.classes import are_alike, type_of

OBJECT_STEPS = 4
"""The cost of copying one object, where copying one primitive value costs 1."""


class _Object(NamedTuple):
    """Records the attributes and items that one object had when the state was copied."""

    attribute: str
    """The name of the first attribute of the state through which the object was reached."""
    value: Any
    layout: Layout
    attributes: dict[str, Any]
    content: list[list[Any]]


class ShallowCopy:
    """Remembers the parts of each object in a state, to compare them later and to put them back.

    It stops after ``most_steps`` steps, and is then of no use.
    """

    def __init__(self, declared: Declared, state: Mapping[str, Any], *, most_steps: int) -> None:
        self.steps = 0
        self._objects: list[_Object] = []
        pending = list(state.items())
        seen: set[int] = set()
        for attribute, value in pending:
            layout = None if type(value) in PLAIN or id(value) in seen else declared.layout_of(type_of(value))
            if layout is None or (layout.leaf is not None and layout.cls is not bytearray):
                continue
            seen.add(id(value))
            self.steps += OBJECT_STEPS + (len(value) if layout.content or layout.leaf else 0)
            if self.steps > most_steps:
                return
            found = _Object(attribute, value, layout, layout.attributes(value), _content_of(value, layout))
            self._objects.append(found)
            self.steps += len(found.attributes)
            for parts in found.attributes.values(), *found.content:
                if not PLAIN.issuperset(map(type, parts)):
                    pending += [(attribute, each) for each in parts]

    def forget_missing_keys(self) -> None:
        """Remove the entries that reads of missing keys have added to each ``defaultdict`` since the copy.

        A dict keeps all its new entries if one of them is known to differ from what its factory makes.
        """
        for _, value, layout, _, content in self._objects:
            if issubclass(layout.cls, defaultdict) and len(value) > len(content[0]) and value.default_factory:
                items: Iterable[tuple[Any, Any]] = value.items()
                added = list(islice(items, len(content[0]), None))
                sample = sample_of(value.default_factory)
                if sample is NO_SAMPLE or all(equals_sample(item, sample) for _, item in added):
                    for key, _ in added:
                        del value[key]

    def changed_attribute(self) -> str:
        """Return the name of a state attribute whose objects have changed since the copy; empty if there is none."""
        for each in self._objects:
            now = each.layout.attributes(each.value)
            if now.keys() != each.attributes.keys():
                return each.attribute
            before = [[*each.attributes.values()], *each.content]
            after = [[*map(now.get, each.attributes)], *_content_of(each.value, each.layout)]
            if not all(map(_are_same, before, after)):
                return each.attribute
        return ""

    def put_back(self) -> None:
        for _, value, layout, attributes, content in self._objects:
            for name in layout.attributes(value).keys() - attributes.keys():
                with suppress(AttributeError):  # The name belongs to an indirect field, which is restored below.
                    object.__delattr__(value, name)
            for name, part in attributes.items():
                if put := layout.setter(name):
                    put(value, part)
            if layout.cls is bytearray:
                value[:] = content[0]
            elif layout.content is not None and layout.content.add is not None:
                layout.content.base.clear(value)
                for parts in zip(*content, strict=True):
                    layout.content.add(value, *parts)


def _content_of(value: Any, layout: Layout) -> list[list[Any]]:
    if layout.content is not None:
        return [list(column(value)) for column in layout.content.columns]
    return [list(value)] if layout.leaf else []


def _are_same(before: list[Any], after: list[Any]) -> bool:
    return len(before) == len(after) and (all(map(is_, before, after)) or all(map(are_alike, before, after)))
