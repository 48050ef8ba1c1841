"""The log is compacted however often a node restarts, because a restart resets no threshold of the next snapshot.

    what counts               is known after a start because
    entries and bytes         a replay counts them again; those that a closing snapshot skips are measured in the log
    the interval              the newest snapshot, or else the log's beginning, has a log time

A process may also live shorter than a snapshot takes.  So its close waits a moment for the first one that is due.
"""

from trio_raft._server.raft.core.server import Server
from trio_raft._types.entry import NO_TIME, LogIndex, LogTime, seconds_of, times_in

CLOSING_SHARE = 0.25
"""The initial share of ``close_timeout`` that may be spent on a due compaction; the rest is for the final snapshot."""

FIRST_ENTRIES = 100
"""How many entries at the log's beginning are searched for a timestamp.  A cluster's first entries may have none."""


async def continue_interval(server: Server) -> None:
    """At the start, go on with the snapshot interval where it was.  Raises LogCorrupt and StorageError."""
    newest = server.snapshots.newest
    time = await _first_time(server) if newest is None else newest.meta.time
    age = 0.0 if time == NO_TIME else server.log_clock.estimate() - seconds_of(time)
    server.snapshots.timing.since = server.environment.clock.now() - age


async def _first_time(server: Server) -> LogTime:
    log = server.state.log
    last = LogIndex(min(log.last_index, log.base_index + FIRST_ENTRIES))
    if not server.snapshots.settings.interval or last < log.first_index:
        return NO_TIME
    times = times_in(await _next_records(server, log.first_index, last))
    return next((time for time in times if time != NO_TIME), NO_TIME)


async def count_skipped(server: Server, last: LogIndex) -> None:
    """Count the entries up to ``last``, which a snapshot from shutdown skips, towards the next regular snapshot.

    Raises LogCorrupt and StorageError.
    """
    snapshots = server.snapshots
    first = LogIndex(1 if snapshots.newest is None else snapshots.newest.position.index + 1)
    snapshots.timing.count(last - first + 1, 0, 0.0)
    while first <= last and snapshots.settings.threshold_bytes and not snapshots.due:
        records = await _next_records(server, first, last)
        snapshots.timing.count(0, sum(map(len, records)), 0.0)
        first = LogIndex(first + len(records))


async def _next_records(server: Server, first: LogIndex, last: LogIndex) -> list[bytes]:
    """Read a batch of at least one log record, from ``first`` up to at most ``last``, from memory or from disk."""
    max_bytes = server.config.limits.max_batch_bytes
    in_memory = server.state.log.records(first, last, max_bytes=max_bytes)
    return in_memory or await server.journal.read_records_back(first, last, max_bytes=max_bytes)


async def compact_before_closing(server: Server, since: float) -> None:
    """At shutdown, wait briefly for this run's first log compaction, if one is due.  Otherwise no checkpoint.

    ``since``: when the close began, in seconds on the node's clock.
    """
    clock = server.environment.clock
    with clock.move_on_at(since + CLOSING_SHARE * server.config.timeouts.close_timeout):
        while _is_compacting_first(server):
            await server.change_lot.park()  # No timer, because a test may have frozen the clock.


def _is_compacting_first(server: Server) -> bool:
    """Is the first log compaction since the start due or in progress, and can it succeed?"""
    snapshots = server.snapshots
    if server.closed or server.journal.full or snapshots.has_failed or not snapshots.supported:
        return False
    if snapshots.is_taking_first:
        return True
    if snapshots.taken:
        return snapshots.taken == 1 and (snapshots.compaction_pending or server.journal.is_removing_entries)
    return snapshots.due or snapshots.timing.is_old(server.environment.clock.now())
