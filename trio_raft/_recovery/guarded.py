"""The notes of a machine that guards its state (``_server/guard.py``), as the tools need them."""

from contextlib import suppress
from pathlib import Path
from typing import Any

from trio_raft._errors import LogCorrupt
from trio_raft._recovery.directories import names_in, owner_of, segment_headers, segments_in
from trio_raft._server.core.notes import CLOSING_NOTES, FENCE_NOTES, RECORD_NOTES, Notes, notes_in
from trio_raft._storage.files import Files, read_file, storage_errors
from trio_raft._types.messages import Incarnation
from trio_raft.abc import LogStore

LARGEST_NOTES = 1 << 32
"""Bytes.  The snapshot of a close has the whole state."""


def is_fenced(files: Files, directory: Path) -> bool:
    """Raises LogCorrupt and StorageError."""
    if f"{FENCE_NOTES}.notes" not in names_in(files, directory):
        return False
    owner = owner_of(segment_headers(files, directory, segments_in(files, directory)))
    return any(index for index, *_ in _read(files, directory, FENCE_NOTES, owner.new_incarnation))


def carry_over(
    files: Files, directory: Path, old: Incarnation, store: LogStore[Any, Any, Any], new: Incarnation
) -> None:
    """To a recovered directory, whose replay would otherwise be unchecked.  A node ignores notes on lost entries."""
    for name in (*CLOSING_NOTES, RECORD_NOTES, FENCE_NOTES):
        with suppress(LogCorrupt):
            if notes := _read(files, directory, name, old):
                Notes(store, name, new).replace(notes)


def _read(files: Files, directory: Path, name: str, incarnation: Incarnation) -> list[Any]:
    path = directory / f"{name}.notes"
    if path.name not in names_in(files, directory):
        return []
    with storage_errors(path, "reading"):
        data = read_file(files, path, max_bytes=LARGEST_NOTES)
    return notes_in(data, incarnation, path, appended=name == RECORD_NOTES)
