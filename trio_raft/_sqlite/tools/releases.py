"""This module tells, without a node or a file, whether a release of a database class can roll."""

from trio_raft._calls.versions import FIRST_VERSION
from trio_raft._formats import LATEST_FORMAT
from trio_raft._sqlite.database import IN_MEMORY
from trio_raft._sqlite.machine import ReplicatedSQLite
from trio_raft._sqlite.tools import offline
from trio_raft._types.entry import LogIndex, Term
from trio_raft.abc import Committed


def why_release_waits(kind: type[ReplicatedSQLite], done: int) -> str:
    """Why the migrations of ``kind`` after the first ``done`` wait for all members; empty if they only add.

    Raises ConfigurationError, and what the first ``done`` migrations or ``switch_version`` raise on empty tables.
    """
    machine = offline.instance_of(kind, IN_MEMORY)
    host = machine._raft_host()
    entry = Committed(LogIndex(0), Term(0), None, version=FIRST_VERSION + done)
    try:
        machine._raft_open().take_format(LATEST_FORMAT, entry)
        host.switch_version(entry)
        return host.why_migrations_wait()
    finally:
        machine._raft_close()
