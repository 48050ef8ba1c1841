"""This module words the command with which the operator rejects one entry, so that all errors print the same."""

import shlex
from pathlib import Path


def reject_command(directory: Path, index: int, term: int) -> str:
    """The shell command that rejects a log entry on the member with this data directory."""
    return shlex.join(["trio-raft", "reject", str(directory.absolute()), "--index", str(index), "--term", str(term)])
