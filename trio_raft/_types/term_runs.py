"""The terms of all entries of a log, stored as runs.

A leader appends only entries of its own term, so terms never fall along a log, and the entries of one term are
adjacent: a *run*.  A run is stored as ``(index of its first entry, term)``.  That is one item per election instead of
one per entry, and bisection finds the term of any entry.

House rule: this class does not know where the log ends.  Its owner checks that an index is in the log before it asks.
"""

from bisect import bisect_left, bisect_right
from collections.abc import Iterator, Sequence
from itertools import pairwise

from trio_raft._types.entry import Entry, LogIndex, LogPosition, Term

TermRun = tuple[LogIndex, Term]
"""A run of consecutive entries with the same term, as (index of its first entry, term)."""


def term_runs_of(entries: Sequence[Entry]) -> list[TermRun]:
    """The terms of contiguous entries, as (first index, term) for each run of equal terms."""
    if not entries:
        return []
    first, last = entries[0], entries[-1]
    runs = [(first.index, first.term)]
    if first.term != last.term:
        runs += [(entry.index, entry.term) for before, entry in pairwise(entries) if before.term != entry.term]
    return runs


class TermRuns:
    """A log's terms, run-length encoded.  The first run begins at the base, the position just below the first entry."""

    __slots__ = ("_firsts", "_terms")

    def __init__(self, base: LogPosition) -> None:
        self._firsts = [base.index]
        self._terms = [base.term]

    def __iter__(self) -> Iterator[TermRun]:
        return zip(self._firsts, self._terms, strict=True)

    @property
    def last_term(self) -> Term:
        """The term of the last entry; in an empty log, that of the position just before the log's start."""
        return self._terms[-1]

    def term_at(self, index: int) -> Term:
        """The term of the entry at ``index``, which may also be the position just before the log's first entry."""
        return self._terms[bisect_right(self._firsts, index) - 1]

    def first_of_run(self, index: LogIndex) -> LogIndex:
        """The first index with the same term as entry ``index``; it may be the index just before the log's start."""
        return self._firsts[bisect_right(self._firsts, index) - 1]

    def next_run(self, index: LogIndex) -> LogIndex | None:
        """The first index with a later term than entry ``index``; None if there is none."""
        run = bisect_right(self._firsts, index)
        return self._firsts[run] if run < len(self._firsts) else None

    def first_above_term(self, term: Term) -> LogIndex | None:
        """The lowest index with a term above ``term``, or None.

        The position just before the log's start counts too.
        """
        run = bisect_right(self._terms, term)
        return self._firsts[run] if run < len(self._firsts) else None

    def between(self, first: LogIndex, last: LogIndex) -> list[TermRun]:
        """The terms of the entries ``first`` to ``last``, as (first index, term) runs, starting at ``first``."""
        start, end = bisect_right(self._firsts, first), bisect_right(self._firsts, last)
        runs = list(zip(self._firsts[start:end], self._terms[start:end], strict=True))
        return [(first, self._terms[start - 1]), *runs]

    # ------------------------------------------------------------------------------------------ changes

    def begin(self, index: LogIndex, term: Term) -> None:
        """Record that the entries appended from ``index`` on have ``term``.  ``index`` must follow the last entry."""
        if term != self._terms[-1]:
            self._firsts.append(index)
            self._terms.append(term)

    def truncate_from(self, index: LogIndex) -> None:
        """Forget the entries at and above ``index``, which must not be before the log's first entry."""
        end = bisect_left(self._firsts, index)
        del self._firsts[end:], self._terms[end:]

    def compact(self, base: LogPosition) -> None:
        """Forget the entries up to ``base``, which becomes the base.

        It may be the present base, with a term that was not known before.
        """
        run = bisect_right(self._firsts, base.index)
        if run < len(self._terms) and self._terms[run] == base.term:
            run += 1
        self._firsts[:run] = [base.index]
        self._terms[:run] = [base.term]
