"""This module keeps a member from dying twice of one command (L7).

A command that ends the process is never logged.  So its session sends it again, also to this member after its restart.
Therefore the leader notes in a file which command of a session is running.  If the next process finds one there, that
is a *suspect*.  It may be innocent, because a kill can come at any time.  So the leader first lets another member try
it, and refuses it only if it comes back, or if there is no other member.

Each leader runs a due ``expire``, and nobody can send that again as a new call.  So one death proves too little.  After
``MAX_DEATHS_IN_EXPIRY`` in a row, it counts as failed until the member's next start.  Another build begins a new count.

The file has one slot for the running command, and then one for each suspect.  A slot has a command's session index,
session term and sequence number, each as a little-endian u64; or zeros.  During ``expire``, the first slot has 0,
the CRC-32 of the build, and the number of the attempt.

House rule: the file is overwritten only after it was read, or a suspect would be forgotten.
"""

import struct
import zlib
from typing import Protocol

from trio_raft._types.entry import CommandId

MAX_SUSPECTS = 100
"""How many suspects are remembered.  Each has cost a restart, so the oldest have long had their answers."""

MAX_DEATHS_IN_EXPIRY = 2

_SLOT = struct.Struct("<QQQ")
_NO_COMMAND = bytes(_SLOT.size)


class Note(Protocol):
    """This protocol names what ``Suspects`` needs of ``_storage/running_note.py``."""

    def read(self, size: int) -> bytes | None: ...
    def write(self, data: bytes) -> None: ...
    def close(self) -> None: ...


class Suspects:
    """The commands of sessions during which a process of this member has ended.  Used in the machine's thread."""

    def __init__(self, note: Note | None, build: str) -> None:
        """``note`` is None in a simulation, and if the program has its own log store."""
        self._note = note
        self._build = zlib.crc32(build.encode())
        self._is_read = False
        self._is_command_noted = False
        self._deaths_in_expiry = 0
        self._suspects: list[bytes] = []
        """The slots of the suspects, oldest first."""
        self._left_to_others: set[bytes] = set()

    def has(self, command_id: CommandId) -> bool:
        if not self._is_read:
            self._read()
        return bool(self._suspects) and _slot_of(command_id) in self._suspects

    def leave_to_others(self, command_id: CommandId) -> bool:
        """Should another leader try this suspect?  True only once."""
        slot = _slot_of(command_id)
        is_first = slot not in self._left_to_others
        self._left_to_others.add(slot)
        return is_first

    def note_running(self, command_id: CommandId) -> None:
        """Note a command that is about to run, after ``has``."""
        self._is_command_noted = True
        self._write(_slot_of(command_id))

    def note_returned(self) -> None:
        self._is_command_noted = False
        self._write(_NO_COMMAND)

    def is_expiry_deadly(self) -> bool:
        if not self._is_read:
            self._read()
        return self._deaths_in_expiry >= MAX_DEATHS_IN_EXPIRY

    def note_expiring(self) -> None:
        """Note that ``expire`` is about to run, after ``is_expiry_deadly``.  A command that made it due stays noted."""
        if not self._is_command_noted:
            self._write(_SLOT.pack(0, self._build, self._deaths_in_expiry + 1))

    def note_expired(self) -> None:
        self._deaths_in_expiry = 0
        if not self._is_command_noted:
            self._write(_NO_COMMAND)

    def close(self) -> None:
        """Close the file at the end of a batch.  The next batch opens it again."""
        if self._note is not None:
            self._note.close()

    def _read(self) -> None:
        data = None if self._note is None else self._note.read((1 + MAX_SUSPECTS) * _SLOT.size)
        if data is not None:
            slots = [data[start : start + _SLOT.size] for start in range(0, len(data) - _SLOT.size + 1, _SLOT.size)]
            session, build, attempt = _SLOT.unpack(slots[0] if slots else _NO_COMMAND)
            if not session:
                self._deaths_in_expiry = attempt if build == self._build else 0
                slots[:1] = [_NO_COMMAND]
            self._suspects = [each for each in slots[1:] + slots[:1] if any(each)][-MAX_SUSPECTS:]
            self._is_read = True
            self._write(b"".join([_NO_COMMAND, *self._suspects]))

    def _write(self, data: bytes) -> None:
        if self._note is not None and self._is_read:
            self._note.write(data)


def _slot_of(command_id: CommandId) -> bytes:
    return _SLOT.pack(command_id.session_index, command_id.session_term, command_id.sequence)
