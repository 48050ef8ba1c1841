"""Refuses a graph whose keys would take too long to hash, or overflow the stack.

The hash of a tuple or a frozen record visits all its parts, and a shared part once for each path.  So a hundred tuples
can take for ever.  No command could have built such a key.
"""

from collections import deque
from collections.abc import Iterator, Mapping
from itertools import compress

from trio_raft._state.graph import Block, Column, Damaged, Graph
from trio_raft._state.layouts import Layout

MAX_DEPTH = 20_000
"""The deepest nesting allowed in a dict or set key.  Python hashes tuples on the C stack, without a limit."""

FREE_VISITS = 100_000_000
VISITS_PER_VALUE = 1000
"""How many objects the hashing of all keys may visit per value in the graph, in addition to ``FREE_VISITS``."""


def require_hashable_keys(graph: Graph, layouts: Mapping[Block, Layout]) -> None:
    """Raise Damaged if hashing the dict and set keys in ``graph`` would take too long, or overflow the stack."""
    keys = [block.content[0] for block, layout in layouts.items() if layout.needs_hashes(block)]
    if not keys:
        return
    nested = {block: columns for block, layout in layouts.items() if (columns := _hashed_objects(block, layout))}
    if not nested:
        return
    deque(graph.index(), maxlen=0)
    size = sum(len(column.values) for block in layouts for column in (*block.fields, *block.content))
    visits_left = FREE_VISITS + VISITS_PER_VALUE * size
    costs = _Costs(graph, nested, most_visits=visits_left)
    for column in keys:
        visits_left -= sum(map(costs.visits_of, compress(column.values, column.mask)))
    _require_quick(visits_left >= 0)


def _hashed_objects(block: Block, layout: Layout) -> list[Column]:
    """Return the columns of ``block`` that refer to objects which the class's ``__hash__`` is known to visit."""
    if layout.cls.__hash__ is vars(tuple)["__hash__"]:
        columns = block.content or block.fields
    else:
        names = layout.hashed_fields or ()
        columns = [each for name, each in zip(block.kind.names, block.fields, strict=True) if name in names]
    return [each for each in columns if each.mask]


class _Costs:
    """Counts the objects that the hash of a key would visit, and how deep it would go, without hashing it."""

    def __init__(self, graph: Graph, nested: Mapping[Block, list[Column]], *, most_visits: int) -> None:
        self._graph = graph
        self._nested = nested
        self._most_visits = most_visits
        self._visits = [0] * graph.count
        self._depths = [0] * graph.count

    def visits_of(self, key: int) -> int:
        visits = self._visits
        depths = self._depths
        stack = [key]
        while stack:
            number = stack.pop()
            if number < 0:  # All parts of object ``~number`` are done.
                parts = list(self._parts(~number))
                visits[~number] = 1 + sum(map(visits.__getitem__, parts))
                depths[~number] = 1 + max(map(depths.__getitem__, parts), default=0)
                _require_quick(visits[~number] <= self._most_visits and depths[~number] <= MAX_DEPTH)
            elif not depths[number]:
                depths[number] = MAX_DEPTH  # Reaching this object again before it is done means a cycle.
                stack += ~number, *self._parts(number)
        return visits[key]

    def _parts(self, number: int) -> Iterator[int]:
        block, row = self._graph.find(number)
        for column in self._nested.get(block, ()):
            places = block.places(row) if column in block.content else [row]
            yield from (column.values[each] for each in places if column.mask[each])


def _require_quick(holds: bool) -> None:
    if not holds:
        raise Damaged("a key contains itself, or is nested too deeply to be hashed")
