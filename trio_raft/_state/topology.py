"""A graph as its digest sees it: the parts that count, which objects are shared, and which lead to a cycle.

What does not count for equality does not count here: a field with ``compare=False``, an attribute beside the fields of
a record, a ``maxlen``, a factory.
"""

from array import array
from collections.abc import Generator, Iterator
from itertools import compress
from typing import Any, NamedTuple

from trio_raft._state.building import unknown_class
from trio_raft._state.declared import Declared
from trio_raft._state.graph import Block, Form, Graph, Kind, Number
from trio_raft._state.layouts import Layout
from trio_raft._values import classes
from trio_raft._values.digest import record_parts

STEP = 3000
"""Objects and items between two pauses."""

_PRIVATE = "__pydantic_private__"
_EXTRA = "__pydantic_extra__"

_OPEN, _FINITE, _ENDLESS = 1, 2, 3


class Sort(NamedTuple):
    """What is known of one ``Kind``."""

    layout: Layout
    is_record: bool
    """Do attributes count?"""
    counted: list[tuple[str, int]]
    """Their names, and the positions of their columns."""


class View:
    """Of a graph that has its index, and that this class has written."""

    def __init__(self, graph: Graph, declared: Declared) -> None:
        self.graph = graph
        self._declared = declared
        self._sorts: dict[Kind, Sort] = {}
        self._sort_of: dict[Block, Sort] = {}

    def sort_of(self, block: Block) -> Sort:
        sort = self._sort_of.get(block)
        if sort is None:
            sort = self._sort_of[block] = self._sorts.get(block.kind) or self._new_sort(block.kind)
        return sort

    def _new_sort(self, kind: Kind) -> Sort:
        layout = self._declared.layout_named(kind.label)
        if layout is None:
            raise unknown_class(kind.label, self._declared)
        names: list[str] = [*kind.names] if kind.form is Form.RECORD else []
        if classes.is_record(layout.cls) and not kind.form.is_leaf:
            names = [*record_parts(layout.cls)[0], _EXTRA, _PRIVATE]
        counted = [(name, kind.names.index(name)) for name in names if name in kind.names]
        sort = self._sorts[kind] = Sort(layout, bool(names) or kind.form is Form.RECORD, counted)
        return sort

    def fields(self, block: Block, row: int) -> Iterator[tuple[str, Any, bool]]:
        """Each name with its value, and whether that may be its default.  A model's other attributes begin with +."""
        for name, place in self.sort_of(block).counted:
            value = block.fields[place].at(row)
            if name not in (_PRIVATE, _EXTRA):
                yield name, value, block.at_default[place]
            elif value.__class__ is Number:
                inner, inner_row = self.graph.find(value)
                keys, values = (column.part(inner.places(inner_row)) for column in inner.content)
                yield from ((f"+{key}", each, True) for key, each in zip(keys, values, strict=True))

    def inner_objects(self, number: int) -> Iterator[int]:
        """Those that it has as parts, also leaves."""
        block, row = self.graph.find(number)
        if any(column.mask for column in block.fields):
            yield from (value for _, value, _ in self.fields(block, row) if value.__class__ is Number)
        for column in block.content:
            places = block.places(row)
            for start in range(places.start, places.stop if column.mask else 0, STEP):
                part = slice(start, min(start + STEP, places.stop))
                yield from compress(column.values[part], column.mask[part])


class Topology:
    """Of what one object leads to."""

    def __init__(self, view: View) -> None:
        self._view = view
        self.arrivals = array("i", [0]) * view.graph.count
        """For each object, the parts of others that it is."""
        self._marks = bytearray(view.graph.count)

    def is_endless(self, number: int) -> bool:
        """Does it lead to a cycle?"""
        return self._marks[number] == _ENDLESS

    def explore(self, first: int) -> Generator[None, None, None]:
        """Depth first, in steps."""
        marks = self._marks
        self.arrivals[first] = 1
        marks[first] = _OPEN
        path = [(first, self._view.inner_objects(first))]
        endless = bytearray(len(marks))
        work = 0
        while path:
            work += 1
            if not work % STEP:
                yield
            owner, parts = path[-1]
            part = next(parts, None)
            if part is None:
                path.pop()
                marks[owner] = _ENDLESS if endless[owner] else _FINITE
                if path and endless[owner]:
                    endless[path[-1][0]] = True
                continue
            self.arrivals[part] += 1
            if not marks[part]:
                marks[part] = _OPEN
                path.append((part, self._view.inner_objects(part)))
            elif marks[part] != _FINITE:
                endless[owner] = True
