"""These notes tell a restart what the ``applied_index`` of a machine with its own storage does not (S8).

**Outcomes.**  A restart rebuilds the table of sessions from the log, but does not call the machine for entries that it
has stored.  So each outcome is noted right after ``apply``, and is durable before a caller gets it.

That sync is avoided if the machine's transactions store (*carry*) the outcomes that the notes lack, so one is lost only
together with its command.  Only when they outgrow their space there do they move to the notes, before the commit.

A command may have an outcome in both places, because its result is stored before the commit that a deferred foreign key
can still refuse.  The carried one is the later, and counts.  But a noted rejection outranks a carried result, which
release 0.8.0 may have left there after such a commit.

**Expiries.**  ``expire`` may change the stored state without storing an index, and a rejected command stores none
either.  Applied again to the state after the expiry, that command might succeed.  So each expiry is noted durably
*before* the call, with the last command that changed ``next_expiry``.  If a machine has stored that command, and its
``next_expiry`` is later than the expiry, then it has stored the expiry, and so everything before it.  The note alone
proves nothing: the machine may have lost its last transactions.

A note cannot wait in the middle of an entry, and only an append needs no new file descriptor.  So the notes are
rewritten before a batch, which can wait (``is_rewrite_due``).

House rule: notes are written where the machine is called, like the machine's own writes.
"""

from contextlib import suppress

import msgpack

from trio_raft._calls.outcome_codec import is_rejection
from trio_raft._calls.session_table import NO_RESULT
from trio_raft._errors import StorageError, StorageFull, is_about_descriptors
from trio_raft._server.applying.history import MAX_EXPIRIES, ExpiryArguments, ExpiryPlace, MachineHistory
from trio_raft._server.notes import NotesFile
from trio_raft._server.raft.core.server import Server
from trio_raft._types.entry import LogIndex

SPARE_BYTES = 1 << 20
"""The notes file is compacted once it has doubled in size and grown by this many bytes more."""

_OUTCOME, _EXPIRY, _RANGE = range(3)


class MachineNotes:
    """A file of command outcomes and expiries, which a machine with its own storage needs after a restart.

    Methods that write raise StorageError.
    """

    def __init__(self, notes: NotesFile, server: Server, history: MachineHistory) -> None:
        self._notes = notes
        self._server = server
        self._history = history
        self._outcomes: dict[tuple[int, int, int], bytes] = {}
        """Outcomes loaded at the start, by session and sequence number; kept until the session table is rebuilt."""
        self._carried: dict[tuple[int, int, int], bytes] = {}
        """The packed outcomes that are not in the notes file yet, so that each database commit must store them."""
        self._rejected: set[tuple[int, int, int]] = set()
        """The commands whose rejection was in the notes at the start."""
        self._expiries: dict[ExpiryPlace, tuple[ExpiryArguments, LogIndex]] = {}
        """The recorded ``expire`` calls, each with the index of the last command that had changed ``next_expiry``."""
        self._noted_through = LogIndex(0)
        """The index up to which every call of ``expire`` is recorded in the notes file."""
        self._room = 0
        """Bytes that may be appended until a rewrite is due."""
        self._may_append = False
        """Is it safe to append to the file?  Not at the start or after a failure, as the last note may be torn."""
        self._is_synced = True
        self.has_failed = False
        """Has a write ever failed?  Otherwise a StorageError is the machine's own (X4)."""
        self.applied_index = LogIndex(0)
        """The applied index that the state machine reported at the start."""
        self.stored_through = LogIndex(0)
        """The last entry that the machine's stored state included at the start."""

    def load(self, applied_index: LogIndex, next_expiry: float) -> LogIndex:
        """Read the notes file at the start.  Returns the last entry that has affected the machine's stored state.

        The arguments are what the machine's methods of the same names have returned.
        """
        history = self._history
        for kind, key, value in self._notes.read(appended=True):
            if kind == _OUTCOME:
                self._outcomes[key] = value
            elif kind == _EXPIRY:
                self._keep_expiry(key, *value)
                history.note_expiry(key, value[0])
            else:
                history.expiries_after = max(history.expiries_after, key)
                history.expiries_through = max(history.expiries_through, value)
        storage = self._server.host.storage
        if storage is not None:
            self._load_carried(storage.carried_outcomes())
        self._noted_through = history.expiries_through
        self.applied_index = applied_index
        self.stored_through, affected_by = self._reached(applied_index, next_expiry)
        history.note_skipped(self.stored_through)
        return affected_by

    def _load_carried(self, carried: bytes) -> None:
        self._rejected = {key for key, outcome in self._outcomes.items() if is_rejection(outcome)}
        for _, key, outcome in _unpacked(carried):
            if not self._is_outranked(key, outcome):
                self._outcomes[key] = outcome
                self.carry_outcome(key, outcome)

    def _is_outranked(self, key: tuple[int, int, int], carried: bytes) -> bool:
        return key in self._rejected and not is_rejection(carried)

    def _reached(self, applied: LogIndex, next_expiry: float) -> tuple[LogIndex, LogIndex]:
        """The last entry that the stored state includes, and the last that affected it, if only by an expiry."""
        done = [
            (index, entry)
            for (entry, _), ((index, _, time), changed_at) in self._expiries.items()
            if changed_at <= applied and time < next_expiry
        ]
        return max([(applied, applied), *done])

    def outcome(self, command_id: tuple[int, int, int, int]) -> bytes:
        """The outcome of a command that the machine had stored before the start."""
        return self._outcomes.get(command_id[:3], NO_RESULT)

    @property
    def is_rewrite_due(self) -> bool:
        """Must ``rewrite`` come before the next batch?"""
        if self._may_append:
            return self._room <= 0
        return self._history.has_expiry or self._history.has_sessions

    def rewrite(self) -> None:
        """Compact the notes file.  If the disk is full, that is left to a later write.

        Raises StorageFull if no file descriptor is available.
        """
        self._may_append = False
        try:
            self._write(sync=False)
        except StorageFull as error:
            if is_about_descriptors(error):
                raise

    def begin_batch(self, applied: LogIndex, last: LogIndex) -> None:
        """Prepare the notes for a batch of the entries after ``applied``, up to ``last``."""
        if applied >= self.stored_through:
            self._outcomes.clear()
        if self._history.has_expiry and last > self.stored_through:
            # So a restart notices entries that were applied without notes, by an earlier release.
            self._noted_through = last
            with suppress(StorageFull):
                self._write(self._range(), sync=False)

    def note_outcome(self, command_id: tuple[int, int, int, int], outcome: bytes) -> None:
        """Append a session command's outcome, without a sync.  If the disk is full, a later write includes it."""
        self._is_synced = False
        with suppress(StorageFull):
            self._write((_OUTCOME, command_id[:3], outcome), sync=False)

    def carry_outcome(self, key: tuple[int, int, int], outcome: bytes) -> None:
        """Queue a command's outcome to be stored by the database's next commit, instead of in the notes file."""
        self._carried[key] = msgpack.packb((_OUTCOME, key, outcome))
        if self._is_outranked(key, outcome):
            self._is_synced = False  # Changed code accepts the command in a replay, so the notes must say so too.

    def before_commit(self, room: int) -> bytes:
        """Return the packed command outcomes that the database must store in its next commit.

        They exceed ``room`` bytes only if the disk of the notes file is full.
        """
        if self._carried_bytes() > room:
            self._carried = {key: note for key, note in self._carried.items() if self._is_needed(key)}
        if self._carried_bytes() > room or not self._is_synced:
            with suppress(StorageFull):
                self._write(sync=True)
        return b"".join(self._carried.values())

    def before_early_commit(self, key: tuple[int, int, int], outcome: bytes, room: int) -> bytes:
        """Return the packed outcomes for a database commit that comes before the running command has returned.

        They include ``outcome``, which that command has if this commit succeeds.  No later commit stores it.
        """
        self.carry_outcome(key, outcome)
        try:
            return self.before_commit(room)
        finally:
            self._carried.pop(key, None)

    def _carried_bytes(self) -> int:
        return sum(map(len, self._carried.values()))

    def _is_needed(self, key: tuple[int, int, int]) -> bool:
        return key in self._outcomes or self._server.sessions.is_unacknowledged(*key)

    def note_expiry(self, place: ExpiryPlace, arguments: ExpiryArguments, changed_at: LogIndex) -> None:
        """Durably record that ``expire`` is about to be called.  If this raises StorageFull, do not call it."""
        self._write((_EXPIRY, place, (arguments, changed_at)), sync=True)
        self._keep_expiry(place, arguments, changed_at)

    def end_batch(self) -> None:
        """Make the outcomes durable."""
        if not self._is_synced:
            with suppress(StorageFull):
                self._write(sync=True)

    def _keep_expiry(self, place: ExpiryPlace, arguments: ExpiryArguments, changed_at: LogIndex) -> None:
        self._expiries[place] = arguments, changed_at
        if len(self._expiries) > MAX_EXPIRIES:
            oldest = next(iter(self._expiries))
            self._history.forget_expiry(oldest)
            del self._expiries[oldest]

    def _range(self) -> object:
        return _RANGE, self._history.expiries_after, self._noted_through

    def _write(self, *notes: object, sync: bool) -> None:
        if sync:
            notes = (*_unpacked(b"".join(self._carried.values())), *notes)
        may_append, self._may_append = self._may_append, False
        try:
            if may_append:
                self._room -= self._notes.append(*notes, sync=sync)
            else:
                self._room = SPARE_BYTES + self._notes.replace([*self._still_needed(), *notes])
        except (StorageError, StorageFull):
            self.has_failed = True
            raise
        self._may_append = True
        self._is_synced |= sync
        if sync:
            self._carried.clear()

    def _still_needed(self) -> list[object]:
        outcomes = self._outcomes | {
            (index, term, sequence): outcome
            for index, term, _, _, _, kept, *_ in self._server.sessions.capture()
            for sequence, (_, outcome) in kept.items()
        }
        return [
            *((_OUTCOME, *item) for item in outcomes.items()),
            *((_EXPIRY, *item) for item in self._expiries.items()),
            self._range(),
        ]


def _unpacked(carried: bytes) -> list[tuple[int, tuple[int, int, int], bytes]]:
    """Decode the packed outcomes from a database.  A truncated last one is left out."""
    unpacker = msgpack.Unpacker(use_list=False, max_buffer_size=0)
    unpacker.feed(carried)
    return list(unpacker)
