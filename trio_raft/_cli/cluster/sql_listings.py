"""Translates the *listings* of the sqlite3 shell, ``.tables``, ``.indexes`` and ``.schema``, into SQL."""

import re

_TERMINATOR = "case when type in ('view', 'index') and instr(sql, '--') then '\n;' else ';' end"
"""Ends a statement.  SQLite keeps a comment at the end of a view or an index, which must not swallow the semicolon."""

_QUERIES = {
    ".tables": "select name from sqlite_master where type in ('table', 'view') and {} order by name",
    ".indexes": "select name from sqlite_master where type = 'index' and {} order by name",
    ".schema": f"select sql || {_TERMINATOR} as sql from sqlite_master where {{}} order by rowid",
}
_NOT_INTERNAL = "name not glob 'sqlite_*' and name not glob '_trio_raft*'"

_COMMAND = re.compile(r"""(?P<name>\.\w+)(?:[ \t]+(?:'(?P<single>[^']*)'|"(?P<double>[^"]*)"|(?P<bare>[^\s;]+)))?""")
"""Matches a dot command with at most one argument, which may be in quotes."""


def listing_query(text: str) -> str | None:
    """Return the query for a listing such as ``.schema user%``, or None if ``text`` is no listing."""
    command = _COMMAND.fullmatch(text.strip("; \t\r\n"))
    if command is None or command["name"] not in _QUERIES:
        return None
    pattern = command["single"] or command["double"] or command["bare"] or "%"
    escaped = pattern.replace("'", "''")
    return _QUERIES[command["name"]].format(f"{_NOT_INTERNAL} and tbl_name like '{escaped}'")
