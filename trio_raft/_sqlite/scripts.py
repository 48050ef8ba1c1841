"""Splits an SQL script.  Python's ``executescript`` would commit the transaction first."""

import re
import sqlite3
from collections.abc import Iterator

# Only for speed: ``complete_statement`` reads the whole statement again at each semicolon.
_QUOTE_COMMENT_OR_SEMICOLON = re.compile(r"""'[^']*'|"[^"]*"|`[^`]*`|\[[^]]*]|--[^\n]*|/\*.*?(?:\*/|\Z)|;""", re.DOTALL)


def statements_in(script: str) -> Iterator[str]:
    """The last one may lack its semicolon, or be only a comment."""
    start = 0
    for token in _QUOTE_COMMENT_OR_SEMICOLON.finditer(script):
        if token.group() != ";":
            continue
        statement = script[start : token.end()]
        if sqlite3.complete_statement(statement):  # Not inside a trigger.
            yield statement
            start = token.end()
    if rest := script[start:].strip():
        yield rest


def quoted(name: str) -> str:
    """The name of a table or a column, for use in SQL."""
    return '"' + name.replace('"', '""') + '"'
