"""This module refuses to run a migration with a no-break space, as in text that was pasted from a web page.

SQLite reads that character as a letter.  So ``name text not null`` may run without an error, and lose its constraint.

The refusal is a rule of the fifth format.  So a script that a cluster ran before still runs in each replay of its log.
"""

from collections.abc import Sequence

from trio_raft._errors import odd_space_in
from trio_raft._sqlite.connections.scripts import odd_space_problem
from trio_raft._sqlite.migrations.script_statements import ParsedScript, Unreadable

KEEP = "-- keep odd spaces"
"""Lets all earlier scripts run in a new database, too.  Once they have run in another, they cannot be edited."""


def require_plain_spaces(script: ParsedScript, later: Sequence[str]) -> None:
    """Raise Unreadable if the script has an odd space outside quotes and comments, and no later one keeps it."""
    if not odd_space_in(script.text) or any(KEEP in each for each in later):
        return
    for sql, line in script.statements:
        if problem := odd_space_problem(sql):
            advice = f'If a cluster has already run the script, leave it, and append the migration "{KEEP}"'
            raise Unreadable(f"{problem}. {advice}", line)
