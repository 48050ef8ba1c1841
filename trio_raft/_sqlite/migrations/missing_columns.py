"""This module refuses a copy that selects a missing column in double quotes, as Drizzle's rebuild does for a new one.

SQLite reads such a name as a text, so ``insert into new ("code") select "code" from old`` stores "code" in each row.
Hand-written scripts often mean such texts.  So a text only counts as a mistake if it is selected from a table, and is
all that goes into the column with that very name.

The refusal is a rule of each trial, while the script can still be edited.  From the seventh format on, it also holds
without a trial, but only if a row was copied.  So an old script still replays, and still runs on empty tables.
"""

import re
import sqlite3
from collections.abc import Iterator, Sequence

from trio_raft._sqlite.connections.connection import Connection
from trio_raft._sqlite.connections.scripts import NAME, quoted, unquoted, without_comments

KEEP = "-- keep quoted texts"
"""Lets all earlier scripts run in a new database, too.  Once they have run in another, they cannot be edited."""

_FLAGS = re.ASCII | re.IGNORECASE | re.VERBOSE
_COPY = re.compile(
    rf"""\s* (?: insert (?:\s+ or \s+ \w+)? | replace ) \s+ into \s* (?:{NAME} \s* \. \s*)? (?P<table> {NAME} ) \s*
    (?: \( (?P<columns> (?: {NAME} | [\s,] )*+ ) \) )? \s* select \b (?:\s* (?:distinct|all) \b)?""",
    _FLAGS,
)
_TOKEN = re.compile(rf"{NAME} | \S", _FLAGS)
_ONLY_QUOTED_NAME = re.compile(rf"""\s* (?P<name> (?:"[^"]*")++ ) \s* (?: (?:as\b)? \s* {NAME} \s* )?""", _FLAGS)


def missing_column_problem(db: Connection, sql: str, later: Sequence[str], *, is_trial: bool) -> str:
    """What to tell if the statement that has just run took a missing column for a text; otherwise empty.

    ``later``: the scripts after the statement's own.  Raises sqlite3.Error.
    """
    if '"' not in sql or not (is_trial or db.rules.checks_generated_scripts):
        return ""
    text = without_comments(sql)
    copy = _COPY.match(text)
    if copy is None or any(KEEP in each for each in later) or (not is_trial and db.run("select changes()") == [(0,)]):
        return ""
    missing = [unquoted(each["name"]) for each in _own_names(db, copy) if not _is_column(db, each)]
    if not missing:
        return ""
    return (
        f"the old table has no column {', '.join(map(quoted, missing))}, so each row would get that name as its value. "
        "Remove the column from both lists, or select its value. If a cluster has already run the script, leave it, "
        f'and append the migration "{KEEP}"'
    )


def _own_names(db: Connection, copy: re.Match[str]) -> Iterator[re.Match[str]]:
    """Yield the selected terms that are just the name of the column into which they go, in double quotes."""
    if copy["columns"]:
        columns = [unquoted(each) for each in _TOKEN.findall(copy["columns"]) if each != ","]
    else:
        columns = [name for (name,) in db.run("select name from pragma_table_info(?)", [unquoted(copy["table"])])]
    for column, (start, end) in zip(columns, _selected_terms(copy.string, copy.end()), strict=False):
        term = _ONLY_QUOTED_NAME.fullmatch(copy.string, start, end)
        if term and unquoted(term["name"]).lower() == column.lower():
            yield term


def _selected_terms(sql: str, start: int) -> list[tuple[int, int]]:
    """The start and the end of each term of the ``select`` whose list begins at ``start``; none without ``from``."""
    terms: list[tuple[int, int]] = []
    depth = 0
    word = ""
    for token in _TOKEN.finditer(sql, start):
        previous, word = word, token.group().lower()
        if word in ("(", ")"):
            depth += 1 if word == "(" else -1
        elif depth == 0 and word == ",":
            terms.append((start, token.start()))
            start = token.end()
        elif depth == 0 and word == "from" and previous != "distinct":
            return [*terms, (start, token.start())]
        elif depth == 0 and word == "select":
            break
    return []


def _is_column(db: Connection, term: re.Match[str]) -> bool:
    """Does the term's statement compile with the name in backticks, which SQLite never reads as a text?"""
    name = unquoted(term["name"]).replace("`", "``")
    try:
        with db.trusted():
            db.prepare(f"{term.string[: term.start('name')]}`{name}`{term.string[term.end('name') :]}")
    except sqlite3.OperationalError as error:
        if error.sqlite_errorcode != sqlite3.SQLITE_ERROR:  # The statement has just run, so only the name can be wrong.
            raise
        return False
    return True
