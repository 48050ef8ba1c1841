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
    """A stored enum member would become another, as the enum's values have changed.  The message has no state data."""


def members_of(layout: Layout | None) -> Members:
    """Return the ``(name, value)`` pairs of an enum stored by value, aliases after their members; otherwise ``()``."""
    if layout is None or layout.form is not Form.VALUE or not issubclass(layout.cls, enum.Enum):
        return ()
    return tuple((name, member._value_) for name, member in layout.cls.__members__.items())


def require_same_values(graph: Graph, declared: Declared, noted: dict[str, Members]) -> None:
    """Raise ShiftedEnum if an enum member in ``graph`` would change its meaning under the enum's current values.

    The graph must use the reader's class names.  ``noted`` has the old members, for formats that do not store them.
    """
    for block in graph.blocks:
        members = block.kind.members or noted.get(block.kind.label)
        if members and block.kind.form is Form.VALUE and (layout := declared.layout_named(block.kind.label)):
            _require_no_shift(layout, dict(members), {*block.content[0].values})


def _require_no_shift(layout: Layout, before: dict[str, Any], stored: set[Any]) -> None:
    now = dict(members_of(layout))
    old_names, new_names = ({value: name for name, value in reversed(each.items())} for each in (before, now))
    if issubclass(layout.cls, enum.Flag):
        stored = _flags_in(stored, {*old_names})
    for value, name in old_names.items():
        # Its name may have gone to another value, or its value to another name.
        known = [each for each in (name, new_names.get(value, "")) if each in before and each in now]
        if value in stored and known and all(before[each] != now[each] for each in known):
            moved = known[0]
            problem = (
                f"{layout.cls.__name__}.{moved} had the value {before[moved]!r:.200} and now has {now[moved]!r}, so "
                f"stored values would change their meaning. Give each member its earlier value, as in {moved} = "
                f"{before[moved]!r:.200}, and new members unused ones"
            )
            raise with_log_text(ShiftedEnum(problem))


def _flags_in(stored: set[Any], declared: set[Any]) -> set[int]:
    """Return the ``declared`` flags that are set in any ``stored`` value, except flags that combine others."""
    flags = {each for each in declared if type(each) is int and each}
    used = {flag for flag in flags if any(type(each) is int and each & flag == flag for each in stored)}
    return {flag for flag in used if not any(flag & other == other for other in used - {flag})}
