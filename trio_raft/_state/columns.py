"""Reads the attributes of many objects of one class at once, as a column for each name, so that a copy is quick.

CPython makes the ``__dict__`` of an object when it is first asked for.  A million new ones take memory for good, and
set off full garbage collections, which stall the event loop.  So ``without_dicts`` does not ask, where it can be sure.
"""

import gc
from itertools import repeat
from operator import attrgetter, is_, itemgetter
from typing import Any

from trio_raft._state.layouts import Layout

Columns = dict[str, list[Any]]


def uniform_columns(layout: Layout, objects: list[Any]) -> Columns | None:
    """Return a list of the objects' values for each attribute name; None unless all have the same attributes."""
    if layout.indirect_fields:
        return None
    try:
        columns = {name: list(map(slot.get, objects)) for name, slot in layout.slots.items()}
    except AttributeError:
        return None
    if layout.has_dict:
        states = list(map(vars, objects))
        orders = set(map(tuple, states))
        names = orders.pop()
        if orders or not {str}.issuperset(map(type, names)):
            return None
        columns |= {name: list(map(itemgetter(name), states)) for name in names if name not in layout.caches}
    return columns


def without_dicts(layout: Layout, objects: list[Any]) -> Columns | None:
    """Return a list of the objects' values for each field, without making CPython create their ``__dict__``.

    Returns None unless the garbage collector sees in each object exactly its fields, and then its class.
    """
    if not layout.reads_plainly:
        return None
    width = len(layout.fields) + 1
    held = gc.get_referents(*objects)
    if len(held) != width * len(objects) or not all(map(is_, held[width - 1 :: width], repeat(layout.cls))):
        return None
    columns = {name: held[place::width] for place, name in enumerate(layout.fields)}
    try:
        if not all(all(map(is_, map(attrgetter(name), objects), values)) for name, values in columns.items()):
            return None
    except AttributeError:
        return None
    # A deleted field reads as its default.  Another attribute with that value, which comes last, would pass for it.
    defaults = {id(getattr(layout.cls, name)) for name in layout.fields if hasattr(layout.cls, name)}
    return columns if defaults.isdisjoint(map(id, held[width - 2 :: width])) else None
