"""The apply task fetches each batch of records here: from memory, or else from the log store.

Memory keeps only the end of the log.  So a replay after a start, and a member that is far behind, read from the disk.

Continued entries and the entry after them are a *group* (``_types/entry.py``).  No batch ends inside a group, and so no
read, snapshot or stored index does (L5).  The fetcher gathers a group until its last entry is committed, or an entry of
a later term, which shows that the last one is lost.
"""

from trio_raft._server.raft.core.server import Server
from trio_raft._types.entry import LogIndex, LogPosition, Term, index_and_term, is_continued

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
        self._gathered: list[bytes] = []
        """The beginning of a group, directly after ``last_applied``."""

    async def next_batch(self, check_at: LogIndex) -> tuple[list[bytes], Term]:
        """The next records to apply, and their common term.  They end by index ``check_at``, unless that is 0.

        There are none if this call has only gathered more of a group.
        """
        server = self._server
        applied = server.state.last_applied
        if not server.gathered_index:
            self._gathered = []  # A snapshot may have replaced them.
        records, term = await self._fetch(LogIndex(applied + len(self._gathered) + 1), check_at)
        if not self._gathered and not is_continued(records[-1]):
            return records, term
        return self._whole_groups(records, term)

    def _whole_groups(self, records: list[bytes], term: Term) -> tuple[list[bytes], Term]:
        gathered = self._gathered
        whole = len(records)
        while whole and is_continued(records[whole - 1]):
            whole -= 1
        if gathered and (earlier := index_and_term(gathered[0])[1]) != term:
            whole, term = 0, earlier
        elif not whole:
            gathered += records
            self._server.gathered_index, _ = index_and_term(records[-1])
            return [], term
        self._gathered = []
        self._server.gathered_index = LogIndex(0)
        return gathered + records[:whole], term

    async def _fetch(self, first: LogIndex, check_at: LogIndex) -> tuple[list[bytes], Term]:
        server = self._server
        limits = self._server.config.limits
        log = self._server.state.log
        reach = min(server.applicable_index, first - 1 + limits.apply_batch_entries)
        last = LogIndex(min(reach, log.end_of_term_at(first), check_at if check_at >= first else reach))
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
            end = LogIndex(min(server.applicable_index, first - 1 + ahead))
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
