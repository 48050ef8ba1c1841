"""The apply task fetches each batch of records here: from memory, or else from the log store.

Memory keeps only the end of the log.  So a replay after a start, and a member that is far behind, read from the disk.
"""

from trio_raft._server.raft.core.server import Server
from trio_raft._types.entry import LogIndex, LogPosition, Term

READ_AHEAD_BATCHES = 4
"""How many batches one read from the log store fetches.  Four times as many make a long replay no faster."""


class Fetcher:
    """The fetcher finds the records after ``last_applied``, and decides where their batch ends."""

    def __init__(self, server: Server) -> None:
        self._server = server
        self._records_from_disk: list[bytes] = []
        """Records that were read from the log store, because memory no longer has them."""
        self._first_from_disk = LogIndex(0)
        """The log index of the first record in ``_records_from_disk``."""

    async def next_batch(self, check_at: LogIndex) -> tuple[list[bytes], Term]:
        """The next records to apply, and their common term.  They end by index ``check_at``, unless that is 0."""
        server = self._server
        limits = self._server.config.limits
        log = self._server.state.log
        first = LogIndex(server.state.last_applied + 1)
        reach = min(server.applicable_index, first - 1 + limits.apply_batch_entries)
        last = LogIndex(min(reach, log.end_of_term_at(first), check_at or reach))
        term = log.term_at(first)
        records = log.records(first, last, max_bytes=limits.max_batch_bytes)
        if records is not None:
            self._records_from_disk = []
            return records, term
        start = first - self._first_from_disk
        if not 0 <= start < len(self._records_from_disk):
            # Read several batches at once, because each read costs a switch to a thread.  They stay valid: committed
            # entries never change.
            ahead = READ_AHEAD_BATCHES * limits.apply_batch_entries
            end = LogIndex(min(server.applicable_index, server.state.last_applied + ahead))
            self._records_from_disk = await server.journal.read_records_back(
                first, end, max_bytes=limits.max_batch_bytes
            )
            self._first_from_disk = first
            start = 0
        return self._records_from_disk[start : start + last - first + 1], term

    async def cut_at_rejected(self, records: list[bytes], term: Term) -> list[bytes]:
        """Cut ``records`` so that an entry which the operator has rejected is alone in its batch.

        Raises StorageError.
        """
        server = self._server
        first = LogIndex(server.state.last_applied + 1)
        if first > server.rejected.last_marked:
            return records
        if server.rejected.has(first, term):
            pause = server.config.timeouts.retry_backoff_cap
            await server.rejected.use(LogPosition(first, term), server.environment, pause)
        return records[: server.rejected.batch_size(first, term, len(records))]
