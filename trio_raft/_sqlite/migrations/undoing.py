"""This module finds the statements of a script that undo an earlier one, as those of a down section do.

    a statement that                 undoes one that
    drops a table, index or the like created it, changed its columns, or has dropped it in a rebuild
    drops or adds a column           added or dropped it
    renames a table or a column      gave it its present name
    deletes rows                     inserted into that table
    creates, or inserts              dropped that object, or deleted from that table
    updates a column, or replaces    did the same

House rule: this is part of a rule of the seventh format (``down_headings.py``), so it may find no more than it does.
"""

import re
from collections.abc import Iterable, Iterator
from typing import NamedTuple

from trio_raft._sqlite.connections.scripts import NAME, unquoted, without_comments

_IN_SCHEMA = rf"(?:{NAME} \s* \. \s*)?"
_OBJECT = rf"(?:table|index|view|trigger) \b (?:\s+ if (?:\s+ not)? \s+ exists \b)? \s* {_IN_SCHEMA} ({NAME})"
_TABLE = rf"\s* {_IN_SCHEMA} ({NAME}) \s*"
_ALTER = rf"alter \s+ table \b {_TABLE}"
_COLUMN = rf"\b (?:\s+ column \b)? \s* ({NAME})"
_OR = r"(?:\s+ or \s+ \w+)?"

_STATEMENTS = {
    verb: re.compile(rf"\s* {pattern}", re.ASCII | re.IGNORECASE | re.VERBOSE)
    for verb, pattern in {
        "create": rf"create \s+ (?: (?:unique|virtual) \s+ )? {_OBJECT}",
        "drop": rf"drop \s+ {_OBJECT}",
        "add column": rf"{_ALTER} add {_COLUMN}",
        "drop column": rf"{_ALTER} drop {_COLUMN}",
        "rename": rf"{_ALTER} rename \s+ to \b \s* ({NAME})",
        "rename column": rf"{_ALTER} rename {_COLUMN} \s* to \b \s* ({NAME})",
        "replace": rf"(?:insert \s+ or \s+)? replace \s+ into \b {_TABLE}",
        "insert": rf"insert {_OR} \s+ into \b {_TABLE}",
        "delete": rf"delete \s+ from \b {_TABLE}",
        "update": rf"update \b {_OR} {_TABLE} set \b \s* ({NAME})",
    }.items()
}
"""For each verb, the pattern of a statement's beginning.  Its groups are the names that the statement is about."""

_Change = tuple[str, ...]
"""A verb, followed by names in lower case."""


class Undoing(NamedTuple):
    """Says that one statement undoes another.  Both are given by their positions in the script."""

    earlier: int
    later: int
    is_usual: bool
    """Do up sections often have such a pair, too?  For example, they drop an index and create it again."""


def undoings_in(statements: Iterable[str]) -> Iterator[Undoing]:
    """Yield each statement that undoes earlier ones, with the first of those."""
    awaited: dict[_Change, int] = {}
    for position, sql in enumerate(statements):
        change = _change_of(sql)
        if change in awaited:
            yield Undoing(awaited[change], position, is_usual=change[0] in ("create", "insert", "replace", "update"))
        for opposite in _opposites_of(change):
            awaited.setdefault(opposite, position)


def _change_of(sql: str) -> _Change:
    text = without_comments(sql)
    for verb, pattern in _STATEMENTS.items():
        if found := pattern.match(text):
            return verb, *(unquoted(name).lower() for name in found.groups())
    return ()


def _opposites_of(change: _Change) -> list[_Change]:
    match change:
        case "create", name:
            return [("drop", name)]
        case "drop", name:
            return [("create", name), change]
        case "add column", table, column:
            return [("drop column", table, column), ("drop", table)]
        case "drop column", table, column:
            return [("add column", table, column), ("drop", table)]
        case "rename", old, new:
            return [("rename", new, old)]
        case "rename column", table, old, new:
            return [("rename column", table, new, old), ("drop", table)]
        case "insert", table:
            return [("delete", table)]
        case "replace", table:
            return [("delete", table), change]
        case "delete", table:
            return [("insert", table), ("replace", table)]
        case "update", _, _:
            return [change]
        case _:
            return []
