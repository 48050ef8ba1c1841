"""Sorts the items of a stored set that becomes a sequence.

Each member has stored them in another order, so their sequences would otherwise differ.
"""

from collections import deque
from collections.abc import Callable
from itertools import islice
from typing import Any

from trio_raft._state.graph import Graph, Number, new_packer
from trio_raft._state.layouts import CACHED

MAX_PARTS = 100
"""The most values within one item of a set that go into its sort key."""


def in_order(items: list[Any], graph: Graph, is_set: Callable[[str], bool]) -> list[Any] | None:
    """Sort a stored set's ``items``; None if two have the same sort key.  ``is_set`` is asked about class names."""
    pack = new_packer().pack
    by_key = {b"".join(map(pack, _first_parts(each, graph, is_set))): each for each in items}
    return [by_key[key] for key in sorted(by_key)] if len(by_key) == len(items) else None


def _first_parts(item: Any, graph: Graph, is_set: Callable[[str], bool]) -> list[Any]:
    """Return the first primitives and class names within ``item``, breadth first, for use as its sort key."""
    found: list[Any] = []
    pending = deque([item])
    while pending and len(found) < MAX_PARTS:
        value = pending.popleft()
        if value.__class__ is not Number:
            found.append(value)
            continue
        block, row = graph.find(value)
        if not block.kind.form.is_leaf:
            found.append(block.kind.label)
        if not is_set(block.kind.label):
            for column in block.content:
                pending += islice(column.part(block.places(row)), MAX_PARTS)
        columns = dict(zip(block.kind.names, block.fields, strict=True))
        pending += [columns[name].at(row) for name in sorted(columns) if not name.endswith(CACHED)]
    return found
