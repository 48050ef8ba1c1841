"""This module refuses a script in which Django's ``sqlmigrate`` has left only a comment for a step in Python.

Such a step often fills a column from one that the script then drops.  It may also add rows, so an empty database is no
exception.

The refusal is a rule of the seventh format, and of each trial.  So a script that a cluster ran before still replays.
"""

import re
from collections.abc import Sequence

from trio_raft._sqlite.connections.script_text import QUOTE_OR_COMMENT, normalized
from trio_raft._sqlite.migrations.script_statements import Unreadable, first_word_in, up_statements

KEEP = "-- keep skipped steps"
"""Lets all earlier scripts run in a new database, too.  Once they have run in another, they cannot be edited."""

_PLACEHOLDER = re.compile(r"-- (THIS OPERATION|MIGRATION NOW PERFORMS OPERATION THAT) CANNOT BE WRITTEN AS SQL")
"""Matches the comment of Django 4.1 and later, and that of earlier versions."""


def require_no_python_step(script: str, later: Sequence[str]) -> None:
    """Raise Unreadable if the script has the comment outside its down section, and no later script keeps it."""
    if not _PLACEHOLDER.search(script) or any(KEEP in each for each in later):
        return
    for sql, line in up_statements(normalized(script)):
        for token in QUOTE_OR_COMMENT.finditer(sql):
            if _PLACEHOLDER.match(token.group()):
                raise Unreadable(
                    "Django has left out a step in Python here. Write the step in SQL, or end the script here and "
                    "write it in switch_version. Then delete this comment. If a cluster has already run the script, "
                    f'leave it, and append the migration "{KEEP}"',
                    line - sql.count("\n", 0, first_word_in(sql)) + sql.count("\n", 0, token.start()),
                )
