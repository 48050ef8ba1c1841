"""This module has the rules of InstallSnapshot and log compaction (paper 7, Figure 13; dissertation chapter 5).

A leader sends a snapshot to a follower that needs entries which the leader has compacted.  The follower first checks
whether it needs the snapshot (``is_needed``).  When the whole file is durable, it replaces its log (``install``).  The
leader handles each reply (``handle_reply``) and, after the last one, sends the entries that follow the snapshot.

What remains of the follower's log depends on its entry at the snapshot's last included index (N1).  For a snapshot
that ends at index 4, term 2::

    follower's terms   1 1 2 2 2 3     same entry at index 4: keep the entries after it, 2 3
    follower's terms   1 1 2           no entry at index 4: discard the entire log
    follower's terms   1 1 2 3 3 3     another entry at index 4: discard the entire log, since entries after a
                                       conflict are in conflict too

After an install, ``last_applied`` may be below the log's base.  The entries between are no longer in the log, so the
state machine must be restored from the snapshot before it applies anything else.

After every snapshot a server compacts its log, but not always up to the snapshot's end (``compaction_index``, N7).

House rule: a snapshot covers only committed entries.  If it contradicts one, State Machine Safety (paper 5.4.3) is
broken, and the rule changes nothing.  Before the snapshot has arrived, it raises Contradiction, which ends the
connection.  Once the file is visible on the disk, it raises AssertionError, which stops the node.
"""

from collections.abc import Iterable

import attrs

from trio_raft._errors import Contradiction
from trio_raft._rules.append_entries import BadReply, BadRequest
from trio_raft._rules.progress import Progress
from trio_raft._rules.state import RaftState, Role
from trio_raft._types.configuration import Configuration
from trio_raft._types.entry import LogIndex, Term
from trio_raft._types.messages import InstallSnapshot, InstallSnapshotReply, SnapshotStatus

# ---------------------------------------------------------------------------------------------- is it needed?


HIGHEST_INDEX = LogIndex(1 << 62)
"""The highest log index at which a snapshot may end, so that indexes are left for later entries."""


def is_needed(state: RaftState, request: InstallSnapshot) -> bool:
    """True if the snapshot covers entries that this follower has not committed yet (N2).

    If not, the follower replies INSTALLED as soon as those entries are durable (S1), and ignores the data.

    The caller has adopted the request's term and follows its leader; it also checks digest and checksums.  Changes
    nothing.  Raises BadRequest for an invalid request, and Contradiction if the snapshot contradicts a committed entry.
    """
    if state.role is not Role.FOLLOWER or request.term != state.current_term:
        raise AssertionError(
            f"{state.node_id}, {state.role.value} of term {state.current_term}, must not answer a request of "
            f"term {request.term}"
        )
    index, term = request.last_included_index, request.last_included_term
    if not 1 <= index <= HIGHEST_INDEX or not 1 <= term <= request.term:
        raise BadRequest(f"a snapshot up to index {index} of term {term} from a leader of term {request.term}")
    if request.offset < 0 or request.total < 1 or request.offset + len(request.data) > request.total:
        raise BadRequest(f"{len(request.data)} bytes at {request.offset} of a snapshot of {request.total} bytes")
    if not _fits_committed(state, index, term):
        raise Contradiction(request.leader, _describe(state, index, term))
    return index > state.commit_index


def _fits_committed(state: RaftState, index: LogIndex, term: Term) -> bool:
    """Can a snapshot that ends at (index, term) be of the same log as the committed entries?

    Entries are committed for good, and terms never fall from one entry to the next.
    """
    log, commit_index = state.log, state.commit_index
    if index < log.base_index:
        return term <= log.base_term
    if index <= commit_index:
        return term == log.term_at(index)
    return term >= log.term_at(commit_index)


def _describe(state: RaftState, index: LogIndex, term: Term) -> str:
    return (
        f"a snapshot up to index {index} of term {term} contradicts the entries committed up to index "
        f"{state.commit_index}"
    )


# ---------------------------------------------------------------------------------------------- install


@attrs.frozen
class Installed:
    """``install`` returns this when a snapshot has replaced the log up to its last included index."""

    kept: bool
    """The log had the snapshot's last included entry, so the entries after it were kept (N1)."""


def install(
    state: RaftState, *, last_included_index: LogIndex, last_included_term: Term, configuration: Configuration
) -> Installed | None:
    """Replace the log in memory by a snapshot; None if the snapshot is not needed any more.

    Figure 13: "If existing log entry has same index and term as snapshot's last included entry, retain log entries
    following it and reply.  Discard the entire log."

    The snapshot's file is complete, checked and durable (S7).  The log may have changed while the file arrived, so
    this function repeats the checks of ``is_needed`` (N8).  The term may have changed too.  That is safe: a snapshot
    covers only committed entries, and those never change.

    ``configuration`` is the snapshot's.  It replaces those that it covers, but none of an entry that was kept (N6).
    ``last_applied`` does not change before the state machine is restored.

    Raises AssertionError, and changes nothing, if the snapshot contradicts a committed entry, and if a server that is
    not a follower needs it.
    """
    index, term = last_included_index, last_included_term
    if not _fits_committed(state, index, term):
        raise AssertionError(f"{state.node_id}: {_describe(state, index, term)}")
    if index <= state.commit_index:
        return None
    if state.role is not Role.FOLLOWER:
        raise AssertionError(
            f"{state.node_id}, {state.role.value} of term {state.current_term}, must not install a snapshot"
        )
    kept, replaced = state.log.matches(index, term), index
    if kept:
        state.log.compact(index)
    else:
        replaced = max(index, state.log.last_index)
        state.log.reset(index, term)
    state.replace_configurations(configuration, through=replaced)
    state.raise_commit(index)
    return Installed(kept)


# ---------------------------------------------------------------------------------------------- handle the reply


def handle_reply(
    state: RaftState, progress: Progress, *, last_included_index: LogIndex, total: int, reply: InstallSnapshotReply
) -> SnapshotStatus:
    """Update ``match_index`` if the follower has installed the snapshot, and return the reply's status.

    ``total`` is the snapshot's size in bytes.  Any status but INSTALLED proves nothing about the follower's log.

    The caller has checked that the reply belongs to this transfer, channel and leadership, and has stepped down if the
    reply has a higher term.  Raises BadReply, and changes nothing, for an invalid reply.
    """
    if state.role is not Role.LEADER or reply.term > state.current_term:
        raise AssertionError(
            f"{state.node_id}, {state.role.value} of term {state.current_term}, must not handle a reply of "
            f"term {reply.term}"
        )
    if reply.status is not SnapshotStatus.REFUSED and reply.term != state.current_term:
        raise BadReply(f"{reply.status.value} with term {reply.term}: {reply}")
    if not 0 <= reply.offset <= total:
        raise BadReply(f"offset {reply.offset} in a snapshot of {total} bytes")
    if reply.status is SnapshotStatus.INSTALLED:
        progress.snapshot_installed(last_included_index)
    return reply.status


# ---------------------------------------------------------------------------------------------- log compaction


def compaction_index(
    snapshot_index: LogIndex, *, trailing: int, pins: Iterable[LogIndex], base_index: LogIndex
) -> LogIndex | None:
    """The last index to remove from the log after a snapshot; None if nothing can be removed.

    "Once a server completes writing a snapshot, it may delete all log entries up through the last included index"
    (paper 7).  This library keeps some of them:

    - ``trailing`` entries before ``snapshot_index``, for followers that are only a little behind;
    - all entries after each index in ``pins``: the last included indexes of snapshots that are being sent, and the
      match indexes of live followers.  They need these entries next.  Without them, a follower would need another
      snapshot, and another one after that (N7).

    ``snapshot_index`` is the last included index of the newest durable snapshot; ``base_index`` is the log's.
    """
    up_to = min([LogIndex(snapshot_index - trailing), *pins])
    return up_to if up_to > base_index else None
