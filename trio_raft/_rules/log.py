"""This module holds the log as the rules see it, so that no rule has to read the disk.

It knows the term of every entry, and keeps the newest entries themselves.

How much is known about an index depends on where it is::

    index    1 .... base_index | first_index ....... | memory_first ....... last_index |
    term     unknown but last  | known               | known                           |
    entry    removed           | on disk only        | in memory                       |

The *base* is the position just below the first entry.  It is (0, 0) until the log is compacted (paper section 7).
After that, a snapshot covers every entry up to the base.  The snapshot may reach further: entries between the base and
its last entry are kept for followers that are a little behind (N7).  The base is committed, so it never moves down, and
no rule looks below it.

The terms of *all* entries above the base stay known, as runs (``_types/term_runs.py``).  The first run begins at the
base.  So index 0 with term 0 is an entry like any other to every rule, the one that all logs have in common: the
induction base of the Log Matching Property (paper 5.3).

The entries in memory are the *tail* (``tail.py``).

House rule: an unknown term is never 0.  For an index outside the log every method raises ``NotInLog``.  A made-up 0 at
``prev_log_index`` would be compared like a real term, as a very old one.
"""

from bisect import bisect_right
from collections.abc import Sequence
from itertools import accumulate

from trio_raft._rules.tail import NEWEST_UNPACKED, Tail
from trio_raft._types.entry import LOG_START, Entry, LogIndex, LogPosition, Term
from trio_raft._types.term_runs import TermRun, TermRuns


class NotInLog(Exception):
    """The index is above the last entry, or in the part that was compacted.

    A follower that needs an entry of the compacted part needs a snapshot.  An index above the last entry is a bug of
    the caller.
    """

    def __init__(self, index: LogIndex, *, base_index: LogIndex, last_index: LogIndex) -> None:
        super().__init__(f"index {index} is not in the log, which holds {base_index + 1} to {last_index}")
        self.index = index


class Log:
    """The in-memory view of the log after its *base*, the last compacted entry.  Only its methods change its fields."""

    __slots__ = (
        "_memory_bytes",
        "_tail",
        "_term_runs",
        "base_index",
        "base_term",
        "last_index",
        "last_term",
    )

    def __init__(
        self, *, memory_bytes: int, base: LogPosition = LOG_START, newest_unpacked: int = NEWEST_UNPACKED
    ) -> None:
        """Make an empty log.  ``release`` shrinks the entries in memory to about ``memory_bytes``."""
        self.base_index = self.last_index = base.index
        self.base_term = self.last_term = base.term
        self._memory_bytes = memory_bytes
        self._term_runs = TermRuns(base)
        self._tail = Tail(self.first_index, newest_unpacked=newest_unpacked)

    @classmethod
    def recovered(
        cls,
        *,
        term_runs: Sequence[TermRun],
        last_index: LogIndex,
        tail: Sequence[Entry],
        memory_bytes: int,
        base: LogPosition = LOG_START,
    ) -> "Log":
        """The log that a store has found: its base, the terms of all entries above it, and the newest entries.

        ``tail`` ends at ``last_index``, which is ``base.index`` if the log is empty.  Raises AssertionError if the
        parts contradict each other: a bug of the store, which refuses damaged files itself.
        """
        _check_term_runs(base, term_runs, last_index)
        log = cls(memory_bytes=memory_bytes, base=base)
        for first, term in term_runs:
            log._term_runs.begin(first, term)
        log.last_index, log.last_term = last_index, log._term_runs.last_term
        first = LogIndex(last_index - len(tail) + 1)
        if first <= base.index:
            raise AssertionError(f"{len(tail)} entries in a log that holds {base.index + 1} to {last_index}")
        for expected_index, entry in enumerate(tail, start=first):
            if entry.index != expected_index or entry.term != log.term_at(entry.index):
                raise AssertionError(f"{entry} does not fit at index {expected_index} of {term_runs}")
        log._tail = Tail(first)
        log._tail.extend(tail)
        log._tail.pack()
        return log

    # ------------------------------------------------------------------------------------------ terms

    @property
    def first_index(self) -> LogIndex:
        """The first index after the compacted entries, even if the log is empty."""
        return LogIndex(self.base_index + 1)

    def term_at(self, index: LogIndex) -> Term:
        """The term of the entry at ``index``.  Raises NotInLog below ``base_index`` or above ``last_index`` (R9)."""
        if index == self.last_index:
            return self.last_term
        if not self.base_index <= index <= self.last_index:
            raise self._not_in_log(index)
        return self._term_runs.term_at(index)

    def matches(self, index: LogIndex, term: Term) -> bool:
        """Does this log have an entry with this index and term?

        If so, the logs are identical in all preceding entries (Log Matching Property).  Compacted entries are
        committed, so every leader has the same ones: they match without a comparison (R4).
        """
        if index < self.base_index:
            return True
        return index <= self.last_index and self.term_at(index) == term

    def first_of_term(self, index: LogIndex) -> LogIndex:
        """The first uncompacted index with the same term as the entry at ``index``.  Raises NotInLog."""
        if not self.base_index < index <= self.last_index:
            raise self._not_in_log(index)
        return max(self._term_runs.first_of_run(index), self.first_index)

    def end_of_term_at(self, index: LogIndex) -> LogIndex:
        """The last index with the same term as the entry at ``index``.  Raises NotInLog."""
        if not self.base_index <= index <= self.last_index:
            raise self._not_in_log(index)
        following = self._term_runs.next_run(index)
        return self.last_index if following is None else LogIndex(following - 1)

    def last_at_or_below_term(self, term: Term, *, not_above: LogIndex) -> LogIndex:
        """The largest index ≤ ``not_above`` with a term ≤ ``term``; ``base_index`` if there is none above it."""
        above = self._term_runs.first_above_term(term)
        end = self.last_index if above is None else LogIndex(above - 1)
        return max(self.base_index, min(end, not_above))

    # ------------------------------------------------------------------------------------------ entries

    @property
    def memory_first(self) -> LogIndex:
        """The first index whose entry is in memory; ``last_index + 1`` if none is."""
        return self._tail.memory_first

    @property
    def memory_bytes_used(self) -> int:
        """Bytes of the records that are in memory."""
        return self._tail.size

    def entry(self, index: LogIndex) -> Entry | None:
        """The entry at ``index``; None if it is on disk only.  Raises NotInLog."""
        if not self.base_index < index <= self.last_index:
            raise self._not_in_log(index)
        found = self._tail.get(index, index + 1)
        return found[0] if found else None

    def slice(self, first: LogIndex, *, max_entries: int, max_bytes: int) -> list[Entry] | None:
        """Entries from ``first`` on, as many as ``max_entries`` and ``max_bytes`` allow.

        At least one, even if it alone is larger than ``max_bytes``.  An empty list if ``first`` is above the last
        entry.  Returns None if the entry at ``first`` is on disk only.  Raises NotInLog at or below the base.
        """
        if first <= self.base_index:
            raise self._not_in_log(first)
        if first > self.last_index:
            return []
        entries = self._tail.get(first, min(first + max_entries, self.last_index + 1))
        if entries is None:
            return None
        if sum([len(entry.record) for entry in entries]) <= max_bytes:
            return entries
        size = 0
        for count, entry in enumerate(entries):
            size += len(entry.record)
            if size > max_bytes:
                return entries[: max(count, 1)]
        return entries

    def records(self, first: LogIndex, last: LogIndex, *, max_bytes: int) -> list[bytes] | None:
        """The records of the entries ``first`` to ``last``, as many as ``max_bytes`` allows, and at least one.

        Returns None if the entry at ``first`` is on disk only.  Raises NotInLog.
        """
        if not self.base_index < first <= last <= self.last_index:
            raise self._not_in_log(first if first <= self.base_index else last)
        records = self._tail.records(first, last + 1)
        if records is None or sum(map(len, records)) <= max_bytes:
            return records
        sizes = list(accumulate(map(len, records)))
        return records[: max(bisect_right(sizes, max_bytes), 1)]

    # ------------------------------------------------------------------------------------------ changes

    def append(self, entry: Entry) -> None:
        """Add one entry at the end.  A leader does this for each command, so it has to be fast.

        Raises AssertionError if the entry leaves a gap or has a lower term than the last one.
        """
        index, term = entry.index, entry.term
        if index != self.last_index + 1 or term < self.last_term or not term:
            raise self._does_not_follow(entry)
        if term != self.last_term:
            self._term_runs.begin(index, term)
            self.last_term = term
        self._tail.append(entry)
        self.last_index = index

    def extend(self, entries: Sequence[Entry]) -> None:
        """Add the entries of a request at the end.  Raises AssertionError as ``append`` does."""
        if not entries:
            return
        first, last = entries[0], entries[-1]
        if first.term == last.term == self.last_term and last.index - first.index + 1 == len(entries):
            # All of the last term, like almost every request.  The entries between first and last need no second look:
            # they were checked when the request was received (R9).
            if first.index != self.last_index + 1:
                raise self._does_not_follow(first)
            self._tail.extend(entries)
            self.last_index = last.index
        else:
            for entry in entries:
                self.append(entry)

    def truncate_from(self, index: LogIndex) -> None:
        """Remove the entry at ``index`` and all after it.  Raises NotInLog if there is none."""
        if not self.base_index < index <= self.last_index:
            raise self._not_in_log(index)
        self._tail.truncate_from(index)
        self._term_runs.truncate_from(index)
        self.last_index = LogIndex(index - 1)
        self.last_term = self._term_runs.last_term

    def compact(self, up_to: LogIndex) -> None:
        """Remove the entries through ``up_to``, which becomes ``base_index``.  Does nothing if they are already gone.

        The caller knows that a durable snapshot covers them (S7).  If they are many, it calls ``free_discarded``
        afterwards.  Raises NotInLog above the last entry.
        """
        if up_to > self.last_index:
            raise self._not_in_log(up_to)
        if up_to <= self.base_index:
            return
        self.base_index, self.base_term = up_to, self.term_at(up_to)
        self._term_runs.compact(LogPosition(up_to, self.base_term))
        self._tail.drop_before(self.first_index)

    def reset(self, index: LogIndex, term: Term) -> None:
        """Discard the entire log; a snapshot's last entry becomes the base (paper Figure 13; N1).

        The caller calls ``free_discarded`` afterwards.  Raises AssertionError if that entry is not above the present
        base, or has a lower term.
        """
        if index <= self.base_index or term < max(self.base_term, 1):
            raise AssertionError(f"index {index} of term {term} cannot become the base of {self}")
        self.base_index = self.last_index = index
        self.base_term = self.last_term = term
        self._term_runs = TermRuns(LogPosition(index, term))
        self._tail.discard_all(self.first_index)

    def free_discarded(self) -> bool:
        """Free the memory of some entries that a snapshot replaced.  Returns True if there are more."""
        return self._tail.free_discarded()

    def release(self, up_to: LogIndex) -> None:
        """Remove entries ≤ ``up_to`` from memory, oldest first, until the rest is within ``memory_bytes``.

        The caller knows that they are on disk and not needed in memory.  The cost is constant for each entry that is
        packed, and for each that is removed.
        """
        self._tail.pack()
        if self._tail.size > self._memory_bytes:
            self._tail.release(up_to, memory_bytes=self._memory_bytes)

    def __repr__(self) -> str:
        runs = ", ".join(f"{first}:{term}" for first, term in self._term_runs)
        return f"Log(last_index={self.last_index}, memory_first={self.memory_first}, terms from {runs})"

    # ------------------------------------------------------------------------------------------ errors

    def _not_in_log(self, index: LogIndex) -> NotInLog:
        return NotInLog(index, base_index=self.base_index, last_index=self.last_index)

    def _does_not_follow(self, entry: Entry) -> AssertionError:
        return AssertionError(
            f"{entry} does not follow the last entry, index {self.last_index} of term {self.last_term}"
        )


def _check_term_runs(base: LogPosition, term_runs: Sequence[TermRun], last_index: LogIndex) -> None:
    """Raise AssertionError unless ``term_runs`` cover exactly the entries after ``base``, up to ``last_index``.

    Their indexes and terms must rise, beginning with the term of ``base`` or a later one.
    """
    if base.index < 0 or (base.index == 0) != (base.term == 0):
        raise AssertionError(f"no log begins above index {base.index} of term {base.term}")
    firsts = [first for first, _ in term_runs]
    terms = [term for _, term in term_runs]
    if last_index < base.index or bool(firsts) != (last_index > base.index):
        raise AssertionError(f"term runs {term_runs} for the entries {base.index + 1} to {last_index}")
    if firsts and (firsts[0] != base.index + 1 or firsts[-1] > last_index):
        raise AssertionError(f"term runs {term_runs} do not cover the entries {base.index + 1} to {last_index}")
    for below, ascending in ((base.index, firsts), (max(base.term - 1, 0), terms)):
        if any(later <= earlier for earlier, later in zip([below, *ascending], ascending, strict=False)):
            raise AssertionError(f"indexes and terms of the runs {term_runs} above term {base.term} must grow")
