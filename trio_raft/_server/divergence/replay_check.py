"""After a start, the machine must do again what it had recorded, and this module checks that (V2, ``recording.py``).

A start applies the log again.  If a deploy has changed what old commands do, that would silently give another state.

    up to the recorded digest      a change that differs is only remembered, and the digest decides
    after it                       a change that differs refuses the replay at its last entry
    with the machine's storage     it does so at once, before more is stored

A refused replay stops a node that is alone.  For a member of a cluster, see ``refusal.py``.

The record lacks the last second before a crash, and the commands that were logged but never applied.  For a class, it
lacks wrong values since the last digest.  For calls that a database runs again, it lacks what hooks write, and values
that SQL computes.

House rule: ``Server.start_index`` is the last recorded entry, and ``last_applied`` reaches no checked entry before its
check has passed.  So nothing is read from a state that differs, and no snapshot is taken of it.
"""

import logging
from collections import Counter

from trio_raft._errors import UNDO_THE_DEPLOY, ReplayDiffers, advise_on_replay
from trio_raft._server.divergence.digests import Digest
from trio_raft._server.divergence.hashing import capture_now, hash_state
from trio_raft._server.divergence.outcomes import UNKNOWN
from trio_raft._server.divergence.replay_record import RecordedState, ReplayRecord
from trio_raft._server.divergence.tolerated_differences import comparable_parts, log_skipped, skipped_attributes
from trio_raft._server.raft.core.server import Server
from trio_raft._types.entry import LogIndex, LogPosition
from trio_raft._values.digest_parts import BESIDE, Parts, changed_attributes


class ReplayCheck:
    """Checks that replaying the log gives the same results as before the restart, and describes any difference."""

    def __init__(
        self, server: Server, record: ReplayRecord, *, begins_after: LogIndex, stored: LogIndex | None
    ) -> None:
        """``stored``: the last entry in the machine's own storage.  ``begins_after``: that, or the snapshot's."""
        self._is_stored = stored is not None
        self._is_rebuild = stored is not None and _is_rebuild(server, record, stored)
        self._server = server
        self._record = record
        self._first = LogIndex(begins_after + 1)
        _forget_invalid(server, record)
        self._state = self._state_to_check()
        self.proves_through = self._last_proven()
        """The last entry up to which a replay that gives another state is refused, or accepted by the operator."""
        _forget_accepted(server, record)
        record.earlier_states = record.kept_states()[:-1]  # The record stays in memory.
        self._state = self._state_to_check()
        self.last = self._last_recorded()
        """The index of the last entry whose replay is checked."""
        self._passed = begins_after
        self._accepted = server.config.accept_replay
        self._first_changed = 0
        self.same_state_at = LogIndex(0)
        """The entry after which the state had the recorded digest; 0 while none has been compared."""

    @property
    def _digest_index(self) -> LogIndex:
        return LogIndex(0) if self._state is None else self._state.position.index

    def _state_to_check(self) -> RecordedState | None:
        state = self._record.state
        return state if state is not None and state.position.index >= self._first else None

    def _last_recorded(self) -> LogIndex:
        return max(self._record.last.index if self._record.changes else LogIndex(0), self._digest_index)

    def _last_proven(self) -> LogIndex:
        host = self._server.host
        if self._state is not None and (host.has_digest_of_all_versions or self._state.code == host.code_key):
            return self._digest_index
        return self._last_recorded() if self._is_stored else LogIndex(0)

    @property
    def next_check(self) -> LogIndex:
        """The entry after which ``check`` is due; 0 if there is none."""
        is_due = self._passed < self.last and not self._is_stored
        return self._digest_index or LogIndex(self.last if is_due else 0)

    def has_same_writes(self, index: LogIndex) -> bool:
        """Has this command passed a check of its writes?  Without a storage, a checksum tells only of a rejection."""
        has_passed = self._server.host.storage is not None and index <= self._server.state.last_applied
        return has_passed and self._record.change_at(index) != UNKNOWN

    def note_restored(self, index: LogIndex) -> None:
        """Continue the check after a snapshot at ``index`` was restored, perhaps one from the leader."""
        self._first = LogIndex(index + 1)
        self._passed = index
        self._first_changed = 0
        if index >= self._digest_index:
            self._state = None

    def accept(self) -> None:
        """Drop the remaining checks, because the operator has accepted whatever this replay does."""
        self._record.forget_through(self.last)
        self._accepted = self.last
        self._state = None
        self._first_changed = 0

    def check_change(self, index: int, change: int) -> None:
        """Compare an entry's checksum with the recorded one, in the machine's thread if any.  Raises ReplayDiffers."""
        recorded = self._record.change_at(index)
        if recorded == UNKNOWN and self._needs_record(index):
            raise self._error(f"entry {index}, which the earlier code has logged, cannot be checked")
        if recorded in (UNKNOWN, change):
            return
        if self._is_stored:
            raise self._error(f"entry {index} has another outcome than before")
        self._first_changed = self._first_changed or index

    def _needs_record(self, index: int) -> bool:
        """A crash leaves a gap in the record.  With a storage, no digest shows what edited code would do there."""
        is_guarded = self._is_stored and index > self._accepted
        return is_guarded and self._server.deploys.old_calls.is_for_other_build(index)

    def difference_before(self, failed: LogIndex) -> ReplayDiffers | None:
        """The error to raise if the replay had already differed before the machine failed at entry ``failed``.

        That difference is the likely cause of the failure.  None if there was none.
        """
        if not self._first_changed:
            return None
        return self._error(f"entry {self._first_changed} has another outcome than before, and entry {failed} fails")

    async def check(self, index: LogIndex) -> None:
        """Verify the replay up to ``index``.  The caller holds ``machines_turn``.  Raises ReplayDiffers."""
        difference = None
        if (recorded := self._state) is not None:
            server = self._server
            digest = await hash_state(server, await capture_now(server), share=1.0)
            difference = self._difference(recorded, digest)
        first_changed = self._first_changed and f"entry {self._first_changed} has another outcome than before"
        if difference:
            raise self._error(difference + (f", and {first_changed}" if first_changed else ""))
        if difference is None and first_changed:
            raise self._error(first_changed)
        if difference is not None:
            self.same_state_at = index
        self._state = None
        self._passed = index
        self._first_changed = 0

    def _difference(self, recorded: RecordedState, digest: Digest | Exception) -> str | None:
        """Describe how ``digest`` differs from ``recorded``: empty if they agree, None if they are not comparable."""
        server = self._server
        is_same_code = server.host.has_digest_of_all_versions or recorded.code == server.host.code_key
        if isinstance(digest, Exception) or digest.scheme != recorded.digest.scheme or not is_same_code:
            return None
        if digest.parts:
            owner = server.versions.code.name
            skipped = skipped_attributes(recorded.digest.parts, digest.parts, is_replay=True)
            log_skipped(f"the check of {server.node_id}'s replay", owner, skipped)
            before, now = comparable_parts([recorded.digest.parts, digest.parts], without=skipped)
            names = changed_attributes(before, now)
            renamed = _changed_under_new_names(before, now)
            if skipped and not names and not renamed:
                return None
            what = ", ".join(f"{owner}.{name}" if name else "the state" for name in names or renamed)
            hint = "" if names else " under the name of an attribute or a field that is gone"
        else:
            what = "" if digest.hash == recorded.digest.hash else "the state"
            hint = ""
        return what and f"after entry {recorded.position.index}, {what} is not what it was{hint}"

    def _error(self, problem: str) -> ReplayDiffers:
        server = self._server
        term = server.state.log.term_at(max(self.last, server.state.log.base_index))
        error = ReplayDiffers(server.versions.code.name, self.last, term, problem)
        storage = server.host.storage
        if storage is not None and self._is_rebuild:
            # The record has gaps, so wrong code may have stored rows before it was refused.
            text = (
                f"{error.finding}. The rebuild has failed, and {storage.path} may hold wrong rows. Before you start "
                f"the earlier code or set accept_replay={self.last}, follow docs/runbook.md, 'A refused rebuild'."
            )
            error.args = (text,)
        elif storage is not None:
            advise_on_replay(error, f"The node stopped, and its log is unchanged. {UNDO_THE_DEPLOY}")
        elif self._is_stored:  # Such a machine stores an entry before the check, and cannot roll it back.
            effect = "The state machine may have stored the new result, so move its storage away"
            advise_on_replay(error, f"{effect}, but keep the data directory. {UNDO_THE_DEPLOY}")
        return error


def _is_rebuild(server: Server, record: ReplayRecord, stored: LogIndex) -> bool:
    """Does this start build the machine's storage anew, or go on with a replay that an earlier start did not finish?

    A node that is alone begins a term at each start, and records an entry of that term only once its replay has passed.
    Nothing tells what an unfinished replay began with, so one that only made up for a power cut counts too.
    """
    is_anew = not stored or stored < server.snapshots.restore_index
    return is_anew or server.state.current_term > record.last.term


def _changed_under_new_names(before: Parts, now: Parts) -> list[str]:
    """The attributes that seem both renamed and changed: old data is gone, and their new data does not match it.

    A class may drop data, as in a rollback of a deploy, or compute more.  Only both at once can hide a change.
    """
    lost = Counter(part.hash for key, part in before.items() if key not in now and not part.is_optional)
    gained = [part for key, part in now.items() if key not in before and key != BESIDE]  # A recovery may drop that.
    if lost <= Counter(part.hash for part in gained):
        return []
    return sorted({part.attribute for part in gained if not part.is_optional and part.hash not in lost})


def _forget_invalid(server: Server, record: ReplayRecord) -> None:
    """Drop from ``record`` the entries that the log lacks, as after a repair."""
    record.keep_only(server.host.checksum_scheme)
    if record.state is not None and not has_entry(server, record.state.position):
        record.state = None
    record.earlier_states = [each for each in record.earlier_states if has_entry(server, each.position)]
    if not has_entry(server, record.last):
        del record.changes[:]


def _forget_accepted(server: Server, record: ReplayRecord) -> None:
    accepted = server.config.accept_replay
    if record.changes and record.last.index - len(record.changes) < accepted:
        logging.getLogger("trio_raft").warning(
            "%s replays the entries up to %d unchecked, because accept_replay is set", server.node_id, accepted
        )
    record.forget_through(accepted)


def has_entry(server: Server, position: LogPosition) -> bool:
    log = server.state.log
    return position.index >= log.base_index and log.matches(position.index, position.term)
