"""The command with which the operator rejects one entry, as errors and problems print it."""

import shlex
from pathlib import Path


def reject_command(directory: Path, index: int, term: int) -> str:
    """For the member with this data directory."""
    return shlex.join(["trio-raft", "reject", str(directory.absolute()), "--index", str(index), "--term", str(term)])
