"""This module keeps checksums of what the newest commands have done here, if the machine guards its state (V3).

Hashing a whole state is slow, so it happens seldom.  These checksums are cheap, and show a difference at once.

Each entry has two.  That of its *change* is what a database has written, and for other machines whether the command was
rejected.  That of its *result* is what its caller gets.  Both are 0 for an entry without a command.

    who uses them        which            a difference
    the leader           both             starts a comparison of digests (``mismatches.py``)
    a replay             the changes      refuses the replay (``replay_check.py``)

A correct deploy may change results, for example by a new field.  So they only raise the question.

House rule: the machine's thread writes only the slots of the running batch, and the event loop reads earlier ones.
"""

import zlib
from array import array
from collections.abc import Callable
from typing import Any, TypeVar

from trio_raft._calls.method_results import MethodResult
from trio_raft._errors import Rejected
from trio_raft._types.entry import LogIndex, Recorded
from trio_raft.abc import Committed

T = TypeVar("T")

KEPT = 1 << 18
"""The least number of recent entries whose checksums are kept: several seconds of the fastest writes."""

UNKNOWN = 0xFFFF_FFFF
"""The placeholder for an entry whose checksum is unknown.  No real checksum of a change has this value."""

Span = tuple[int, int, int]
"""The first and the last of some entries, and the checksum of their outcomes."""


def no_checksums(count: int = 0, value: int = 0) -> "array[int]":
    return array("I", [value]) * count


class OutcomeChecksums:
    """Holds the checksums of this server's newest entries, for the leader's comparison and the check of a replay."""

    def __init__(self) -> None:
        self.first = LogIndex(1)
        """The index of the oldest entry whose checksums are kept."""
        self._changes = no_checksums()
        self._results = no_checksums()
        self.has_state = False
        """Has any command ever reached the machine?  Until then, its class may change freely."""
        self.last_command = 0
        """The index of the last command that has reached the machine since the start."""
        self._reported = 0
        self._checked_through = 0
        self._check: Callable[[int, int], None] = lambda _index, _change: None

    def check_replay(self, through: int, check: Callable[[int, int], None]) -> None:
        """Have ``check``, which may raise, called with each command's index and change checksum up to ``through``."""
        self._checked_through = through
        self._reported = through
        self._check = check

    def begin_after(self, index: LogIndex) -> None:
        """Drop all checksums, because the machine has loaded the state at ``index`` without applying entries."""
        self.first = LogIndex(index + 1)
        self.has_state = index > 0
        del self._changes[:]
        del self._results[:]

    def begin_batch(self, last: int) -> None:
        """Allocate space for the checksums of the entries up to ``last``, and drop the oldest if there are too many."""
        if len(self._changes) > 2 * KEPT:
            self.first = LogIndex(self.first + KEPT)
            del self._changes[:KEPT]
            del self._results[:KEPT]
        missing = last + 1 - self.first - len(self._changes)
        if missing > 0:
            room = bytes(self._changes.itemsize * (missing + 1024))
            self._changes.frombytes(room)
            self._results.frombytes(room)

    def watching(
        self, apply: Callable[[Committed[Any]], T], encode: Callable[[T], bytes], *, notes_changes: bool
    ) -> Callable[[Committed[Any]], T]:
        """Wrap ``apply`` to record each outcome's checksum.  ``notes_changes``: does it call ``note_change`` itself?"""
        changes = self._changes
        results = self._results

        def apply_and_note(entry: Committed[Any]) -> T:
            index = entry.index
            self.has_state = True
            self.last_command = index
            is_logged = entry.command.__class__ is Recorded  # Then so is the outcome, which builds may read otherwise.
            try:
                result = apply(entry)
            except Rejected as error:
                # Hash the error's type, not its text, which may depend on the version of Python.
                results[index - self.first] = zlib.crc32(b"Rejected" if is_logged else type(error).__name__.encode())
                self.note_change(index, 0 if notes_changes else 1)
                raise
            if result is not None and not is_logged:
                results[index - self.first] = _checksum(result, encode)
            if index <= self._checked_through:
                self._check(index, changes[index - self.first])
            return result

        return apply_and_note

    def note_change(self, index: int, checksum: int) -> None:
        """Record the 32-bit checksum of what the running command changed, or 0 for nothing.  Raises ReplayDiffers."""
        change = checksum % UNKNOWN
        self._changes[index - self.first] = change
        if index <= self._checked_through:
            self._check(index, change)

    def changes(self, first: int, last: int) -> "array[int]":
        """The checksums of the changes of these entries, which must be applied and kept."""
        return self._changes[first - self.first : last + 1 - self.first]

    def checksum(self, first: int, last: int) -> int | None:
        """One checksum of the outcomes of these applied entries.  None if they are not all kept."""
        if first < self.first:
            return None
        results = self._results[first - self.first : last + 1 - self.first]
        return zlib.crc32(results, zlib.crc32(self.changes(first, last)))

    def next_span(self, applied: int, *, term_began: int = 0) -> Span | None:
        """The range and checksum of the entries applied since the last call, to send to the leader; or None.

        A span ends before the entry ``term_began``, so that a leader can tell whether it gave those results itself.
        """
        first = max(self._reported + 1, self.first)
        last = min(applied, term_began - 1) if first < term_began else applied
        if first > last:
            return None
        self._reported = last
        return first, last, self.checksum(first, last) or 0


def _checksum(result: Any, encode: Callable[[Any], bytes]) -> int:
    if result.__class__ is int:
        return (result + 1) % UNKNOWN
    if isinstance(result, MethodResult):
        result = result.data
    if result.__class__ is str:
        return zlib.crc32(result.encode(errors="replace"))
    return zlib.crc32(result if result.__class__ is bytes else encode(result))
