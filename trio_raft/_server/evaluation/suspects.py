"""This module keeps a member from dying twice of one command (L7).

A command that ends the process is never logged.  So its session sends it again, also to this member after its restart.
Therefore the leader notes in a file which command of a session is running.  If the next process finds one there, that
is a *suspect*.  It may be innocent, because a kill can come at any time.  So the leader first lets another member try
it, and refuses it only if it comes back, or if there is no other member.

The file has one slot for the running command, and then one for each suspect.  A slot has a command's session index,
session term and sequence number, each as a little-endian u64; or zeros.

House rule: the file is never synced, because it has to outlast only the process.  Without it, commands still run.
"""

import os
import struct
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path

from trio_raft._types.entry import CommandId

FILE_NAME = "running-command"

MAX_SUSPECTS = 100
"""How many suspects are remembered.  Each has cost a restart, so the oldest have long had their answers."""

_SLOT = struct.Struct("<QQQ")
_NO_COMMAND = bytes(_SLOT.size)


class Suspects:
    """The commands of sessions during which a process of this member has ended.  Used in the machine's thread."""

    def __init__(self, directory: Path | None) -> None:
        """``directory``: the data directory; None in a simulation, and if the program has its own log store."""
        self._path = None if directory is None else directory / FILE_NAME
        self._descriptor: int | None = None
        self._suspects: list[bytes] | None = None
        """The slots of the suspects, oldest first; None until the file is read."""
        self._left_to_others: set[bytes] = set()

    @contextmanager
    def watching(self) -> Iterator[None]:
        """A context manager around the calls of the other methods for one batch.  It closes the file."""
        try:
            yield
        finally:
            if self._descriptor is not None:
                with suppress(OSError):
                    os.close(self._descriptor)
                self._descriptor = None

    def has(self, command_id: CommandId) -> bool:
        if self._descriptor is None and self._path is not None:
            with suppress(OSError):
                self._open(self._path)
        return bool(self._suspects) and _slot_of(command_id) in (self._suspects or ())

    def leave_to_others(self, command_id: CommandId) -> bool:
        """Should another leader try this suspect?  True only once."""
        slot = _slot_of(command_id)
        is_first = slot not in self._left_to_others
        self._left_to_others.add(slot)
        return is_first

    def note_running(self, command_id: CommandId) -> None:
        """Note a command that is about to run, after ``has``."""
        self._write(_slot_of(command_id))

    def note_returned(self) -> None:
        self._write(_NO_COMMAND)

    def _open(self, path: Path) -> None:
        self._descriptor = os.open(path, os.O_RDWR | os.O_CREAT, 0o600)
        if self._suspects is None:
            data = os.pread(self._descriptor, (1 + MAX_SUSPECTS) * _SLOT.size, 0)
            slots = [data[start : start + _SLOT.size] for start in range(0, len(data), _SLOT.size)]
            self._suspects = [each for each in slots[1:] + slots[:1] if any(each)][-MAX_SUSPECTS:]
            self._write(b"".join([_NO_COMMAND, *self._suspects]))

    def _write(self, data: bytes) -> None:
        if self._descriptor is not None:
            with suppress(OSError):  # A full disk must not refuse a command that the log has room for.
                os.pwrite(self._descriptor, data, 0)


def _slot_of(command_id: CommandId) -> bytes:
    return _SLOT.pack(command_id.session_index, command_id.session_term, command_id.sequence)
