"""This module records which versions of SQLite and Python have applied which entries.

Other versions may compute other rows from the same entries.  So after a change of either, the node takes a snapshot.
Until that covers the earlier entries, it does not build its database again from the log.  The data directory keeps the
versions in its notes, because the database may be lost.

House rule: the note comes before the first entry that the new versions apply.
"""

import sqlite3
import sys
from contextlib import suppress
from functools import partial
from typing import NamedTuple

from trio_raft._errors import ConfigurationError, StorageFull
from trio_raft._runtime.environment import Worker
from trio_raft._server.divergence.member_trust import RefusedReplay
from trio_raft._server.machine.stored_data import StoredData
from trio_raft._types.entry import LogIndex

MAX_PERIODS = 16


class Period(NamedTuple):
    """Names the versions of SQLite and Python that have applied a range of log entries, up to the next period."""

    after: int
    """The index of the last log entry before this period."""
    runtime: str


def present_runtime() -> str:
    return f"SQLite {sqlite3.sqlite_version} and Python {sys.version_info.major}.{sys.version_info.minor}"


async def note_start(stored: StoredData) -> LogIndex | RefusedReplay:
    """Record this start's SQLite and Python versions, and return the last index that other versions applied, or 0.

    Returns a refusal instead if an empty database would have to apply such entries again.  Raises on read errors.
    """
    notes = stored.notes("runtimes")
    earlier = [Period(*note) for note in await stored.run_blocking(Worker.JOURNAL, notes.read)]
    present = present_runtime()
    applied = stored.applied_index
    if not applied and (refusal := await _refusal(stored, earlier, present)):
        forget = partial(stored.run_blocking, Worker.PREPARE, notes.replace, [Period(0, present)])
        return refusal._replace(forget=forget)
    periods = [each for each in earlier if each.after < (applied or 0)][-MAX_PERIODS:]
    if not periods:  # Release 0.6.0 has kept no notes.
        periods = [Period(0, present)]
    elif periods[-1].runtime != present:
        periods.append(Period(applied or 0, present))
    if periods != earlier:
        with suppress(StorageFull):
            await stored.run_blocking(Worker.JOURNAL, notes.replace, periods)
    return LogIndex(periods[-1].after)


async def _refusal(stored: StoredData, periods: list[Period], present: str) -> RefusedReplay | None:
    covered = 0 if stored.snapshot is None else stored.snapshot.position.index
    ends = [*(each.after for each in periods[1:]), stored.recovered.last_index]
    others = [
        (max(period.after, covered) + 1, end, period.runtime)
        for period, end in zip(periods, ends, strict=False)
        if period.runtime != present and end > covered
    ]
    if not others:
        return None
    first = others[0][0]
    last = LogIndex(others[-1][1])
    if stored.accepts_replay(last) or not await stored.decode_log(counts_effects=True):
        return None
    runtimes = ", and ".join(dict.fromkeys(runtime for _, _, runtime in others))
    finding = (
        f"the database must be rebuilt from entries {first} to {last}. They were applied with {runtimes}, but "
        f"{present} may compute other rows"
    )
    return RefusedReplay(finding, last, can_resume=True)


def error_of(refusal: RefusedReplay) -> ConfigurationError:
    """The error that stops a node which refuses to rebuild its database, and cannot get a leader's state instead."""
    return ConfigurationError(
        "",
        f"{refusal.finding}. If its volume is unmounted, mount it. Start the earlier versions once. Before you set "
        f"accept_replay={refusal.last} instead, read docs/runbook.md, 'A refused rebuild'",
    )
