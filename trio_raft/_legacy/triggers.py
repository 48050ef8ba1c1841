"""This module finds the entries that release 0.7.0 has applied, because they may compute other rows today.

That release had triggers on the program's tables, which could change the order of a statement's rows.  The node takes a
snapshot at its first start, and warns if it must apply those entries again before that is done.
"""

import logging
from contextlib import suppress

from trio_raft._errors import StorageFull
from trio_raft._runtime.environment import Worker
from trio_raft._server.divergence.replay_record import FIRST_SCHEME, ReplayRecord
from trio_raft._server.machine.stored_data import StoredData
from trio_raft._server.notes import RECORD_NOTES
from trio_raft._types.entry import LogIndex

NOTES_NAME = "triggers"

_FORMAT_OF_0_7 = 2


async def note_start(stored: StoredData, file_format: int) -> LogIndex:
    """Record and return the last index that release 0.7.0 applied with its triggers, or 0.  Raises on read errors."""
    notes = stored.notes(NOTES_NAME)
    applied = stored.applied_index or 0
    record = await stored.run_blocking(Worker.JOURNAL, ReplayRecord.read, stored.notes(RECORD_NOTES))
    if record.scheme == FIRST_SCHEME and (record.changes or file_format == _FORMAT_OF_0_7):
        last = max(applied, record.last.index)
        with suppress(StorageFull):
            await stored.run_blocking(Worker.JOURNAL, notes.replace, [last])
    else:
        last = max(await stored.run_blocking(Worker.JOURNAL, notes.read), default=0)
    covered = 0 if stored.snapshot is None else stored.snapshot.position.index
    if last > max(applied, covered):
        logging.getLogger("trio_raft").warning(
            "the entries up to %d are applied again, unchecked. trio_raft 0.7.0 has applied them with triggers of its "
            "own, so a statement that depends on the order of its rows may now give other rows",
            last,
        )
    return LogIndex(last)
