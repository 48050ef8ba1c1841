"""This module decides how long a leader keeps a snapshot and the log for a follower that catches up (N7).

The rule: **once it has offered a snapshot, the leader keeps what that follower needs next, until the follower has
caught up or has made no progress for** ``MAX_STALL_TIMEOUTS``.  Otherwise the log could be compacted during every
transfer, and the follower would be sent one snapshot after another.

* The follower first needs the snapshot's file and all entries after it.  Once it stores entries, it needs only the
  later ones.
* Progress is a stored chunk or a stored entry.  An install counts too, but only for ``MAX_INSTALL_TIMEOUTS``, because a
  slow disk looks like one that hangs.  While the leader's own disk is nearly full, a wait for the follower's disk does
  not count.
* A follower has caught up when it has all committed entries, or is as close as a new voter must be.  A learner that
  is to become a voter must be one first, because an outage before its promotion would cost another snapshot.

So a follower costs at most one open file, and the log that ``pinned_entries`` allows (``core/snapshot_state.py``).

House rule: only the follower's own ``ReplicateTask`` releases the file, because that task reads it.
"""

from trio_raft._rules.membership import successors
from trio_raft._rules.progress import NEVER
from trio_raft._server.raft.core.follower_progress import MAX_STALL_TIMEOUTS, Follower, OfferedSnapshot
from trio_raft._server.raft.core.server import Server
from trio_raft._types.entry import LogIndex

MAX_INSTALL_TIMEOUTS = 180
"""How long an install counts as progress, in multiples of ``replication_stall_timeout``."""


def has_stalled(server: Server, follower: Follower, offer: OfferedSnapshot) -> bool:
    """Has ``follower`` made no progress for too long, or never answered the offer?"""
    timeout = server.config.timeouts.replication_stall_timeout
    progress_at = max(follower.chunk_taken_at, offer.advanced_at)
    if not (offer.awaits_disk and server.snapshots.lacks_room):
        counts_until = offer.finishing_since + MAX_INSTALL_TIMEOUTS * timeout
        progress_at = max(progress_at, min(offer.installing_at, counts_until))
    return server.environment.clock.now() - progress_at > MAX_STALL_TIMEOUTS * timeout


def note_stored(server: Server, follower: Follower, index: LogIndex) -> None:
    """Record that ``follower`` has stored the log up to ``index``, and keep only what it still needs."""
    offer = follower.offer
    if offer is None:
        return
    if _has_caught_up(server, follower, index):
        _forget_offer(server, follower)
        return
    offer.close()
    offer.installing_at = NEVER
    offer.advanced_at = server.environment.clock.now()
    server.snapshots.pin(follower.id, index)


def _has_caught_up(server: Server, follower: Follower, index: LogIndex) -> bool:
    awaits_promotion = follower.id in successors(server.state.configuration, server.wanted_voters)
    if awaits_promotion or not follower.progress.counts_for_quorum:
        return False
    if index >= server.state.commit_index:
        return True
    # Under steady writes, a distant follower never reaches the commit index.  This call ends the rounds by which
    # a spare may replace an absent one too, so a stricter limit here would prevent that.
    within = server.config.timeouts.election_timeout
    return follower.has_caught_up(server.state.log.last_index, server.environment.clock.now(), within=within)


def release_if_stalled(server: Server, follower: Follower) -> None:
    """Keep no snapshot and no log for ``follower`` if it has stalled."""
    if follower.offer is None or not has_stalled(server, follower, follower.offer):
        return
    release_snapshot(server, follower)
    if follower.refusals and (newest := server.snapshots.newest):
        forget_older_offer(server, follower, newest.position.index)  # The follower may be able to read a later one.


def release_snapshot(server: Server, follower: Follower) -> None:
    """Keep no snapshot and no log for this follower any longer.  Calling this twice does no harm."""
    if follower.offer is not None:
        follower.offer.close()
        server.snapshots.unpin(follower.id)


def forget_older_offer(server: Server, follower: Follower, index: LogIndex) -> None:
    """Drop the snapshot last offered to ``follower`` if it ends before ``index``, so that a newer one is sent."""
    if follower.offer is not None and follower.offer.snapshot.position.index < index:
        _forget_offer(server, follower)


def _forget_offer(server: Server, follower: Follower) -> None:
    release_snapshot(server, follower)
    follower.offer = None
