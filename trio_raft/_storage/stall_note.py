"""A line of text in the data directory that names a call of the state machine which has not returned.

``trio-raft status`` prints it when the node cannot answer, or no longer runs.  The file, ``trio-raft.stalled``, stays
until the call ends or the node starts again.

House rule: the note is only an aid, so no function here raises, and none syncs.
"""

from contextlib import suppress
from pathlib import Path

from trio_raft._errors import one_line
from trio_raft._storage.files import OsFiles, removed_after_failure

NAME = "trio-raft.stalled"
MAX_NOTE_BYTES = 16 << 10
"""The most bytes that are read from the note's file."""


def write_stall_note(directory: Path, text: str) -> None:
    """Write the file that tells the operator which call of the state machine hangs.  An empty text removes it."""
    files = OsFiles()
    with suppress(OSError):
        files.remove(directory / NAME)
    if not text:
        return
    with suppress(OSError), removed_after_failure(files, directory / NAME):
        descriptor = files.create(directory / NAME)
        try:
            files.write(descriptor, f"{text}\n".encode(errors="backslashreplace"), offset=0)
        finally:
            files.close(descriptor)


def read_stall_note(directory: Path) -> str:
    """Read the note that says which call of the state machine hangs; empty if it is missing or incomplete."""
    files = OsFiles()
    try:
        descriptor = files.open(directory / NAME, write=False)
        try:
            data = files.read(descriptor, size=min(files.size(descriptor), MAX_NOTE_BYTES), offset=0)
        finally:
            files.close(descriptor)
    except OSError:
        return ""
    # An incomplete note is ignored: a command that is cut short might name another entry.
    return one_line(data[:-1].decode(errors="replace"), longest=MAX_NOTE_BYTES) if data.endswith(b"\n") else ""
