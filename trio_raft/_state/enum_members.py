"""Refuses a snapshot that holds a member of an enum whose value has shifted, because it would become another member.

A member is stored as its value.  From format 4 on, a snapshot also has the names and values of each enum that it holds.
So this check needs neither an annotation nor the node's own notes, unlike that of ``_classes/enums.py``.

House rule: only stored members count, and a value that has only got a new name is a renamed member.
"""

import enum
from typing import Any

from trio_raft._log_text import with_log_text
from trio_raft._state.declared import Declared
from trio_raft._state.graph import Form, Graph, Members
from trio_raft._state.layouts import Layout


class ShiftedEnum(ValueError):
    """A stored member would change its meaning.  The text has only what the program's code declares."""


def members_of(layout: Layout | None) -> Members:
    """Empty unless it is an enum that is stored by value.  Aliases and combinations of flags are left out."""
    if layout is None or layout.form is not Form.VALUE or not issubclass(layout.cls, enum.Enum):
        return ()
    return tuple((member._name_, member._value_) for member in layout.cls)


def require_same_values(graph: Graph, declared: Declared) -> None:
    """The graph has the reader's labels.  Raises ShiftedEnum."""
    for block in graph.blocks:
        if block.kind.members and (layout := declared.layout_named(block.kind.label)):
            _require_no_shift(layout, dict(block.kind.members), {*block.content[0].values})


def _require_no_shift(layout: Layout, before: dict[str, Any], stored: set[Any]) -> None:
    cls = layout.cls
    now = dict(members_of(layout))
    names = {value: name for name, value in now.items()}
    for name, value in before.items():
        # Its name may have gone to another value, or its value to another member.
        moved = name if name in now else names.get(value, "")
        if moved in before and before[moved] != now[moved] and _is_lost(cls, name, value, stored):
            problem = (
                f"{cls.__name__}.{moved} had the value {before[moved]!r:.200} and now has {now[moved]!r}, so stored "
                f"values would change their meaning. Give each member its earlier value, as in {moved} = "
                f"{before[moved]!r:.200}, and new members unused ones"
            )
            raise with_log_text(ShiftedEnum(problem))


def _is_lost(cls: Any, name: str, value: Any, stored: set[Any]) -> bool:
    """Is this earlier member stored, and does no alias keep its value?"""
    if name in cls.__members__ and cls[name]._value_ == value:
        return False
    if issubclass(cls, enum.Flag) and isinstance(value, int):
        return any(isinstance(each, int) and each & value for each in stored)
    return value in stored
