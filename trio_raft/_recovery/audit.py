"""The audit log of a recovered data directory: ``audit.jsonl``, one line of JSON for each recovery.

House rule: the line is durable before a node can start on the directory.
"""

import json
from collections.abc import Mapping
from pathlib import Path

from trio_raft._recovery.as_json import plain
from trio_raft._runtime.environment import date_and_time
from trio_raft._storage.files import Files, storage_errors
from trio_raft._version import VERSION

AUDIT_NAME = "audit.jsonl"


def write_audit(files: Files, directory: Path, action: str, facts: Mapping[str, object]) -> None:
    """Create the audit log of a new data directory, with its first line.  The caller syncs the directory.

    Raises StorageFull, StorageError.
    """
    entry = {"when": date_and_time(), "action": action, "version": VERSION, **facts}
    line = json.dumps(plain(entry)).encode() + b"\n"
    path = directory / AUDIT_NAME
    with storage_errors(path, "writing", needed=len(line)):
        descriptor = files.create(path)
        try:
            files.write(descriptor, line, offset=0)
            files.sync(descriptor)
        finally:
            files.close(descriptor)
