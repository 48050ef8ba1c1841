"""A start is refused if what is left in the data directory shows that files are missing (S13).

House rule: the refusal names the step that keeps the most data, and no step deletes a file.
"""

import shlex
from contextlib import suppress
from pathlib import Path

from trio_raft._errors import LogCorrupt, RaftError
from trio_raft._server.machine.storage import TransactionalStorage
from trio_raft._server.notes import closing_parts, notes_in
from trio_raft._settings.config import Config
from trio_raft.abc import StoredSnapshot


def explain_refusal(
    error: LogCorrupt,
    config: Config,
    directory: Path,
    storage: TransactionalStorage | None,
    snapshot: StoredSnapshot | None,
) -> None:
    """If a start has failed because files are missing, put the operator's steps into ``error``.  Blocks."""
    if not error.lacks_files:
        return
    database = ""
    if storage is not None and not storage.path.is_relative_to(directory):
        database = f"the database {storage.path} with its -wal and -shm"
    data = f"the data directory and {database}" if database else "the data directory"
    steps = (
        f"If trio-raft status on another member shows a leader, move {data} away, and start this node again: the "
        f"leader sends it all data. Otherwise stop all members, and run trio-raft recover with all their data "
        f"directories"
    )
    covered, file = (snapshot.position.index, snapshot.name) if snapshot else (0, "")
    for path in directory.glob("closing-?.notes"):
        with suppress(OSError, ValueError, RaftError):
            header, _, _ = closing_parts(notes_in(path.read_bytes(), None, path))
            covered, file = (header.last_index, str(path)) if header.last_index > covered else (covered, file)
    ends = f"The snapshot ends at entry {covered}. " if file else ""
    alone = "In a cluster of one, do this instead"  # An old snapshot cannot tell whether the cluster has grown.
    then = f". Before you start the new node, move {database} away" if database else ""
    if storage is not None and (stored := storage.index_in_file()) > covered:
        ends += f"The database ends at entry {stored}. "
        command = _command(config, directory, "import", str(storage.path), "--machine", "MODULE:CLASS")
        steps += f". In a cluster of one, or if no log or other database is as new, do this instead: {command}{then}"
    elif snapshot is None or snapshot.meta.configuration.members == (config.node_id,):
        # If the error is about one file, the others may reach further.  A salvage then takes the newer data.
        if file and error.path == directory and covered >= error.index:
            steps += f". {alone}: {_command(config, directory, 'snapshot', 'restore', file)}{then}"
        else:
            command = f"trio-raft recover --salvage {shlex.quote(str(directory))}"
            steps += f". {alone}: {command}. If a backup is newer than what that saves, restore the backup"
    finding = f"{error.path}: the log is gone, in whole or in part, probably because files were deleted"
    steps = f"Stop whatever deletes files there, and keep what is left. {steps} (docs/runbook.md, 'A deleted log')"
    error.args = (f"{finding}: {error.problem}. {ends}Nothing was changed. {steps}.",)


def _command(config: Config, directory: Path, *source: str) -> str:
    ids = "--node-id", config.node_id, "--cluster-id", f"{config.cluster_id}-2"
    return shlex.join(["trio-raft", *source, "--to", f"{directory}-2", *ids])
