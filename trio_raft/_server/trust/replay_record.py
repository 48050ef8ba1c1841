"""This module reads and encodes the record against which a replay is checked (V2).

The record has checksums of the changes of entries, and the digest of one state.  ``applying/record.py`` writes it.
"""

import logging
import zlib
from array import array
from collections.abc import Iterator
from typing import Any, NamedTuple

import attrs

from trio_raft._errors import LogCorrupt
from trio_raft._server.notes import Notes
from trio_raft._server.trust.digests import Digest
from trio_raft._server.trust.outcomes import UNKNOWN, no_checksums
from trio_raft._types.entry import LOG_START, LogPosition
from trio_raft._values.digest_parts import packed, unpacked

MOST_ENTRIES = 1 << 21

FIRST_SCHEME = 1
"""See ``MachineHost.checksum_scheme``."""

_CHANGES, _STATE = range(2)


class RecordedState(NamedTuple):
    """This is the digest of the state after one entry, which a replay must reach again."""

    position: LogPosition
    digest: Digest
    code: int
    """``MachineHost.code_key``."""

    def note(self) -> object:
        digest = self.digest
        at = self.position
        return _STATE, at.index, at.term, digest.scheme, digest.hash, packed(digest.parts), self.code


@attrs.define
class ReplayRecord:
    """Holds what the notes say that the entries did before this start, so that a replay can be checked."""

    last: LogPosition = LOG_START
    changes: "array[int]" = attrs.field(factory=no_checksums)
    """The checksums of the entries up to that one."""
    state: RecordedState | None = None
    scheme: int = FIRST_SCHEME
    """The scheme of the checksums."""

    @classmethod
    def read(cls, notes: Notes) -> "ReplayRecord":
        """Blocks.  Raises StorageError."""
        record = cls()
        try:
            for kind, index, term, *rest in notes.read(appended=True):
                record.add(kind, LogPosition(index, term), rest)
        except LogCorrupt as error:
            logging.getLogger("trio_raft").warning("the replay cannot be checked, because %s is damaged", error.path)
        return record

    def add(self, kind: int, position: LogPosition, rest: list[Any]) -> None:
        if kind == _STATE:
            scheme, total, parts, code = rest
            self.state = RecordedState(position, Digest(scheme, total, unpacked(parts)), code)
            return
        scheme, data = (FIRST_SCHEME, rest[0]) if len(rest) == 1 else rest[1:]
        self.keep_only(scheme)
        changes = array("I", zlib.decompress(data))
        gap = position.index - len(changes) - self.last.index
        if gap < 0:
            del self.changes[gap:]
        elif self.changes:
            self.changes += no_checksums(min(gap, MOST_ENTRIES), UNKNOWN)
        self.changes += changes
        self.last = position
        self.forget_through(position.index - MOST_ENTRIES)

    def keep_only(self, scheme: int) -> None:
        """Forget the checksums of any other scheme."""
        if scheme != self.scheme:
            self.scheme = scheme
            del self.changes[:]

    def change_at(self, index: int) -> int:
        back = self.last.index - index
        return self.changes[-1 - back] if 0 <= back < len(self.changes) else UNKNOWN

    def forget_through(self, index: int) -> None:
        kept = max(self.last.index - index, 0)
        del self.changes[: max(len(self.changes) - kept, 0)]
        if self.state is not None and self.state.position.index <= index:
            self.state = None

    def notes(self) -> Iterator[object]:
        if self.changes:
            yield note_of_changes(self.last, self.changes, self.scheme)
        if self.state is not None:
            yield self.state.note()


def note_of_changes(last: LogPosition, changes: "array[int]", scheme: int) -> object:
    data = zlib.compress(changes, 1)
    if scheme == FIRST_SCHEME:
        return _CHANGES, last.index, last.term, data
    # Release 0.7.0 finds no checksums in this note, and ignores the further items.
    return _CHANGES, last.index, last.term, zlib.compress(b""), scheme, data
