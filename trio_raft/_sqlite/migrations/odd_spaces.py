"""This module refuses a migration with a no-break space, as in text that was pasted from a web page.

SQLite reads that character as a letter.  So ``name text not null`` may run without an error, and lose its constraint.
"""

from collections.abc import Sequence
from contextlib import suppress

from trio_raft._errors import ConfigurationError, odd_space_in
from trio_raft._sqlite.connections.script_text import file_of
from trio_raft._sqlite.connections.scripts import odd_space_problem
from trio_raft._sqlite.migrations.script_statements import Unreadable, as_meant

KEEP = "-- keep odd spaces"
"""Excuses all earlier scripts, because one that has run cannot be edited."""


def require_plain_spaces(name: str, scripts: Sequence[str]) -> None:
    """Raise ConfigurationError if a script has an odd space outside quotes and comments, and no later one keeps it."""
    for number, script in enumerate(scripts, start=1):
        if not odd_space_in(script) or any(KEEP in later for later in scripts[number:]):
            continue
        with suppress(Unreadable):  # Its run says what is wrong.
            for sql, line in as_meant(script).statements:
                if problem := odd_space_problem(sql):
                    raise ConfigurationError(
                        "",
                        f"line {line} of {file_of(script) or f'migration {number}'} of {name}: {problem}. If the "
                        f'script has already run, leave it, check its tables, and append the migration "{KEEP}"',
                    )
