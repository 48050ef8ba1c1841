"""Mark one entry of a stopped member as rejected (``_server/machine/rejected_entries.py``), or remove the mark.

House rule: this is the only tool that changes a data directory.  It replaces one file, after all checks.
"""

from collections.abc import Iterator
from contextlib import suppress
from itertools import takewhile
from pathlib import Path

from trio_raft._errors import ConfigurationError, LogCorrupt, RecoveryRefused
from trio_raft._recovery.atomic import write_file
from trio_raft._recovery.guarded import read_marks, read_notes
from trio_raft._recovery.log import OpenLog, open_log
from trio_raft._server.machine.rejected_entries import REJECTED_NOTES, note_of
from trio_raft._server.notes import APPLIED_NOTES, CLOSING_NOTES, RECORD_NOTES, encode_notes
from trio_raft._storage.files import OfflineFiles, ReportProgress, no_progress
from trio_raft._types.entry import Entry, LogIndex, LogPosition, Term, has_command, is_evaluated, is_part, recorded_in


def set_mark(
    directory: Path,
    *,
    index: int,
    term: int,
    undo: bool = False,
    files: OfflineFiles,
    progress: ReportProgress = no_progress,
) -> bool:
    """Mark a stopped member's log entry as rejected, or ``undo`` that.  See ``trio_raft.recovery.reject_entry``."""
    for name, number in (("index", index), ("term", term)):
        if type(number) is not int or number < 1:
            raise ConfigurationError(name, f"must be a positive integer, not {number!r:.100}")
    position = LogPosition(LogIndex(index), Term(term))
    with open_log(files, directory, shared=False, progress=progress) as log:
        incarnation = log.identity.new_incarnation
        marks = read_marks(files, directory, incarnation)
        resting = _resting_on(log, position)
        if undo:
            _require_removable(position, marks.pop(position, None))
            marks = {each: is_used for each, is_used in marks.items() if is_used or each not in resting}
        elif position in marks:
            return False
        else:
            _require_command(log, position)
            _require_unapplied(files, log, position)
            marks = {position: False} | resting | marks
        needed = {each: is_used for each, is_used in marks.items() if each.index > log.base.index}
        data = encode_notes([note_of(needed)], incarnation)
        write_file(files, directory / f"{REJECTED_NOTES}.notes", data, for_owner_of_directory=True)
    return True


def _resting_on(log: OpenLog, position: LogPosition) -> dict[LogPosition, bool]:
    """New marks for the later entries that their leader has run on this one's writes, and that are wrong without."""
    entries = takewhile(lambda each: each.term == position.term, log.entries(position.index, log.last.index))
    first = next(entries, None)
    if first is None or first.index != position.index or not _has_effects(first):
        return {}
    return {LogPosition(each.index, each.term): False for each in entries if _has_effects(each)}


def _has_effects(entry: Entry) -> bool:
    return is_evaluated(entry.record) and not is_part(entry.record) and recorded_in(entry.record).has_run


def _require_removable(position: LogPosition, is_used: bool | None) -> None:
    if is_used is None:
        raise RecoveryRefused(f"{_named(position)} has no mark. trio-raft log inspect lists the marks")
    if is_used:
        raise RecoveryRefused(
            f"this member has already passed {_named(position)} as rejected, so the mark stays. Keep the data "
            "directory, because the quorum may need it. Stop the writers, start all members, and run trio-raft verify. "
            "If the states differ, run trio-raft repair --keep with a member that has applied the entry, even against "
            "a majority"
        )


def _require_command(log: OpenLog, position: LogPosition) -> None:
    if log.snapshot is not None and position.index <= log.snapshot.index:
        raise RecoveryRefused(
            f"entry {position.index} is already in a snapshot, which ends at entry {log.snapshot.index}. So this "
            f"member will not run it"
        )
    entry: Entry | None = next(log.entries(position.index, position.index), None)
    if entry is None:
        raise RecoveryRefused(
            f"the log in {log.directory} has no entry {position.index}: it ends at {log.last.index}. Start this "
            f"member, and repeat the command only if it then stops or hangs"
        )
    if entry.term != position.term:
        raise RecoveryRefused(
            f"entry {entry.index} in {log.directory} is of term {entry.term}, not {position.term}. Take both numbers "
            f"from this member's error or status"
        )
    if not has_command(entry.record) and not _has_effects(entry):
        raise RecoveryRefused(f"{_named(position)} is no command of the state machine, and only those can be rejected")


def _require_unapplied(files: OfflineFiles, log: OpenLog, position: LogPosition) -> None:
    # Notes with an earlier term are about entries that a recovery has lost.
    applied = max((index for index, term in _applied(files, log) if term >= position.term), default=0)
    if applied >= position.index:
        raise RecoveryRefused(
            f"{log.identity.node_id} has applied {_named(position)}, and all entries up to {applied}, so a caller may "
            f"have its result. See docs/runbook.md, 'If a member has applied the entry'"
        )


def _applied(files: OfflineFiles, log: OpenLog) -> Iterator[tuple[int, int]]:
    """Yield the index and term of entries that the member's notes files show as applied.  Skips damaged files."""
    for name in (APPLIED_NOTES, RECORD_NOTES, *CLOSING_NOTES):
        with suppress(LogCorrupt):
            notes = read_notes(files, log.directory, name, log.identity.new_incarnation)
            if name == RECORD_NOTES:
                yield from ((index, term) for _, index, term, *_ in notes)
            elif name == APPLIED_NOTES:
                yield from notes
            else:
                yield from ((index, term) for index, term, *_ in notes[:1])


def _named(position: LogPosition) -> str:
    return f"entry {position.index} of term {position.term}"
