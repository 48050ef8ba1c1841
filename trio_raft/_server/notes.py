"""Notes: what a server has learnt by applying entries, and could not learn again from its log after a restart.

The log store keeps them by name (``LogStore.write_notes``).  They are not replicated, and earlier releases ignore them.
Each note is a msgpack value behind its size and checksum.  The first one names the format and the log.

House rule: a note is a fact about committed entries, so it stays true.  But it may be missing.
"""

import struct
import zlib
from collections.abc import Iterable, Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

import attrs
import msgpack

from trio_raft._errors import RaftError, StorageError, error_text
from trio_raft._messages import Incarnation
from trio_raft.abc import LogStore

NOTES_VERSION = 1

_HEADER = struct.Struct("<II")


@attrs.frozen
class Notes:
    """The notes under one name.  Every method blocks, and raises StorageError; those that write also StorageFull."""

    _store: LogStore[Any, Any, Any]
    _name: str
    _incarnation: Incarnation

    def read(self) -> list[Any]:
        """The notes up to the first torn one.  Empty if they belong to another log or version."""
        with self._errors():
            return notes_in(self._store.read_notes(self._name), self._incarnation)

    def replace(self, notes: Iterable[object]) -> int:
        """Replace all notes, durably.  Returns the bytes written."""
        return self._write([(NOTES_VERSION, self._incarnation), *notes], append=False, sync=True)

    def append(self, *notes: object, sync: bool) -> int:
        """Add to what ``replace`` wrote.  Returns the bytes written."""
        return self._write(notes, append=True, sync=sync)

    def _write(self, notes: Iterable[object], *, append: bool, sync: bool) -> int:
        packed = map(msgpack.Packer().pack, notes)
        data = b"".join(_HEADER.pack(len(note), zlib.crc32(note)) + note for note in packed)
        with self._errors():
            self._store.write_notes(self._name, data, append=append, sync=sync)
        return len(data)

    @contextmanager
    def _errors(self) -> Iterator[None]:
        """The store may be the user's own."""
        try:
            yield
        except RaftError:
            raise
        except Exception as error:
            raise StorageError(Path(type(self._store).__name__), "keeping notes", error_text(error)) from error


def notes_in(data: bytes, incarnation: Incarnation) -> list[Any]:
    """What ``Notes.read`` finds in these bytes."""
    notes = list(_decode(data))
    return notes[1:] if notes[:1] == [(NOTES_VERSION, incarnation)] else []


def _decode(data: bytes) -> Iterator[Any]:
    end = 0
    while (start := end + _HEADER.size) < len(data):
        size, checksum = _HEADER.unpack_from(data, end)
        end = start + size
        if not size or zlib.crc32(data[start:end]) != checksum:
            return
        yield msgpack.unpackb(data[start:end], use_list=False)
