"""This module reads and encodes the record against which a replay is checked (V2).

The record has checksums of the changes of entries, and the digests of some states.  ``recording.py`` writes it.

A start checks only the last digest in the notes.  The earlier ones are for ``recover --as-of``, which cuts the record
at its entry (``_recovery/rewind.py``).
"""

import logging
import zlib
from array import array
from bisect import bisect_right
from collections.abc import Iterator
from typing import Any, NamedTuple

import attrs

from trio_raft._errors import LogCorrupt
from trio_raft._server.divergence.digests import Digest
from trio_raft._server.divergence.outcomes import UNKNOWN, no_checksums
from trio_raft._server.notes import NotesFile
from trio_raft._types.entry import LOG_START, LogPosition
from trio_raft._values.digest_parts import packed, unpacked

MAX_ENTRIES = 1 << 21

MAX_STATES = 16
"""The most state digests that are kept when the record's file is compacted."""

FIRST_SCHEME = 1
"""The first version of the checksums of entries.  See ``MachineHost.checksum_scheme``."""

_CHANGES, _STATE = range(2)


class RecordedState(NamedTuple):
    """This is the digest of the state after one entry, which a replay must reach again."""

    position: LogPosition
    digest: Digest
    code: int
    """Identifies the version of the code that computed the digest (``MachineHost.code_key``)."""

    def note(self) -> object:
        digest = self.digest
        at = self.position
        return _STATE, at.index, at.term, digest.scheme, digest.hash, packed(digest.parts), self.code


@attrs.define
class ReplayRecord:
    """The checksums of entries and digests of states saved before a restart, against which the replay is checked."""

    last: LogPosition = LOG_START
    changes: "array[int]" = attrs.field(factory=no_checksums)
    """One checksum of what each entry changed, for consecutive entries that end at ``last``."""
    state: RecordedState | None = None
    scheme: int = FIRST_SCHEME
    """The version of the method by which the checksums in ``changes`` were computed."""
    earlier_states: list[RecordedState] = attrs.field(factory=list[RecordedState])
    """The state digests that were recorded before ``state``, in log order."""

    @classmethod
    def read(cls, notes: NotesFile) -> "ReplayRecord":
        """Load the record from its file; damage is only logged.  Blocks.  Raises StorageError."""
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
            if self.state is not None:
                self.earlier_states.append(self.state)
            self.state = RecordedState(position, Digest(scheme, total, unpacked(parts)), code)
            return
        scheme, data = (FIRST_SCHEME, rest[0]) if len(rest) == 1 else rest[1:]
        self.keep_only(scheme)
        changes = array("I", zlib.decompress(data))
        gap = position.index - len(changes) - self.last.index
        if gap < 0:
            del self.changes[gap:]
        elif self.changes:
            self.changes += no_checksums(min(gap, MAX_ENTRIES), UNKNOWN)
        self.changes += changes
        self.last = position
        self.forget_through(position.index - MAX_ENTRIES)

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
        del self.earlier_states[: bisect_right(self.earlier_states, index, key=lambda each: each.position.index)]

    def kept_states(self) -> list[RecordedState]:
        """The digests worth keeping: at most ``MAX_STATES``, spread evenly over the log, and ending with ``state``."""
        if self.state is None:  # An earlier one would take its place in the next start's check.
            return []
        last = self.state.position.index
        earlier = [each for each in self.earlier_states if each.position.index < last]
        return _thinned([*earlier, self.state])

    def notes(self) -> Iterator[object]:
        if self.changes:
            yield note_of_changes(self.last, self.changes, self.scheme)
        for state in self.kept_states():
            yield state.note()


def _thinned(states: list[RecordedState]) -> list[RecordedState]:
    """Reduce ``states`` to ``MAX_STATES``: keep both ends, and drop those whose removal leaves the smallest gaps."""
    kept = states[:MAX_STATES]

    def gap_without(place: int) -> int:
        return kept[place + 1].position.index - kept[place - 1].position.index

    for state in states[MAX_STATES:]:
        kept.append(state)
        del kept[min(range(1, MAX_STATES), key=gap_without)]
    return kept


def note_of_changes(last: LogPosition, changes: "array[int]", scheme: int) -> object:
    """Encode the checksums of the entries up to ``last``.  Earlier notes may end with them, in place of the None."""
    return _CHANGES, last.index, last.term, None, scheme, zlib.compress(changes, 1)
