"""A recovered or restored cluster gives no command an index that the old cluster may have used (O2).

Programs store plain indexes, as their position in ``Node.changes``.  One that names a lost entry must be an error.

A restored snapshot gets an index above all earlier ones.  A recovered log cannot have a gap, so it ends with
*placeholders*: no-op entries whose data is the index of the last entry that survived.  If a damaged log has shown
later ones, the data is ``lost``, that index and the highest lost one.  To earlier releases they are ordinary no-op
entries.
"""

import struct
from collections.abc import Iterator

from trio_raft._types.entry import Entry, EntryKind, LogIndex, LogTime, Term, make_entry, no_op_data_in

PLACEHOLDERS = 1 << 16
"""How many no-op entries pad a recovered log: as many as the surviving member may have missed.  They take 2.5 MiB."""

MAX_KNOWN_LOST_ENTRIES = 1 << 22
"""The most extra no-op entries that stand in for entries which a damaged log is known to have lost (224 MiB)."""

INDEXES_PER_SECOND = 1_000_000
"""A restored snapshot's index is at least the Unix time multiplied by this rate.

The rate is higher than a cluster can use indexes, and low enough for an index to be exact as a JSON number, below 2^53.
"""

_LOST = b"lost"
_KNOWN_LOSS = struct.Struct("<4sQQ")


def was_rebuilt(term: Term) -> bool:
    """Was a cluster with this term ever recovered or restored?  Only then do its terms count from a Unix time."""
    return term > 1_000_000_000


def restored_index(index: LogIndex, unix_time: int) -> LogIndex:
    """The index that a snapshot gets when it is restored.  It depends on the time, since it may be restored twice."""
    return LogIndex(max(index + INDEXES_PER_SECOND, unix_time * INDEXES_PER_SECOND))


def placeholders(after: LogIndex, term: Term, time: LogTime, highest_lost: int = 0) -> Iterator[Entry]:
    """The no-op entries that pad a recovered log after its last entry, so that no command reuses a lost index."""
    data = after.to_bytes(8, "little")
    if highest_lost > after:
        data = _KNOWN_LOSS.pack(_LOST, after, highest_lost)
    for index in lost_after(after, highest_lost):
        yield make_entry(index=LogIndex(index), term=term, kind=EntryKind.NO_OP, data=data, time=time)


def lost_after(last: int, highest_lost: int = 0) -> range:
    """The indexes that a recovery fills with no-op entries after ``last``, the last entry that survived.

    ``highest_lost`` is the highest index that the log is known to have reached, or 0.
    """
    known = min(max(highest_lost - last, 0), MAX_KNOWN_LOST_ENTRIES)
    return range(last + 1, last + 1 + known + PLACEHOLDERS)


def lost_around(record: bytes) -> range:
    """If the record is one of the no-ops with which a recovery padded the log, all their indexes; otherwise empty."""
    data = no_op_data_in(record)
    if len(data) == _KNOWN_LOSS.size and data.startswith(_LOST):
        _, after, highest_lost = _KNOWN_LOSS.unpack(data)
        return lost_after(after, highest_lost)
    return lost_after(int.from_bytes(data, "little")) if len(data) == 8 else range(0)
