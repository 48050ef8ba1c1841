"""This module makes each AppendEntries and learns from its reply, so that probe and pipeline do it the same way."""

from trio_raft._rules import append_entries
from trio_raft._rules.append_entries import ReadFromStore, ReplyOutcome
from trio_raft._server.raft.core.follower_progress import Follower
from trio_raft._server.raft.core.leadership import Leadership
from trio_raft._server.raft.core.server import Server
from trio_raft._server.raft.snapshots.sending import forget_older_offer, gives_fresh_state
from trio_raft._transport.channel import Channel, ChannelBroken
from trio_raft._types.entry import Entry, LogIndex
from trio_raft._types.messages import AppendEntries, AppendEntriesReply
from trio_raft.events import PeerLostData


class Exchange:
    """An exchange makes the requests to one follower, and handles its replies.  It outlasts the connections."""

    def __init__(self, server: Server, leadership: Leadership, follower: Follower) -> None:
        self._server, self._leadership, self._follower = server, leadership, follower
        self._clock, self._progress = server.environment.clock, follower.progress
        self.sent_at = 0.0
        """When the last request of a pipeline left; seconds on the leader's clock."""
        self.answered_at = 0.0
        """When the last reply came."""
        self.pinned_until: LogIndex | None = None
        """After a snapshot was sent, the log is kept for the follower until it has reached this index (N7)."""
        self.most_bytes = server.config.limits.max_batch_bytes
        """Bytes of a batch that the limits of both servers allow."""
        self.oversized = LogIndex(0)
        """The last entry that was too large for the follower."""
        is_founder = server.standing.bootstrap.incarnations.get(follower.id) == follower.incarnation
        self.prefers_fresh_snapshot = gives_fresh_state(server) and server.snapshots.are_automatic and not is_founder
        """Shall an empty follower get a snapshot, so that it runs no old commands (V2)?  False once that has failed."""

    def leads(self) -> bool:
        """Is this leadership current, and the follower still one of its followers?"""
        return self._server.leadership is self._leadership and self._follower.is_member

    def needs_snapshot(self) -> bool:
        """Has the entry before ``next_index`` left the log (R9), or is a snapshot better than the log?"""
        index = self._progress.next_index
        server = self._server
        if index <= server.state.log.base_index or self._follower.asks_for_snapshot:
            return True
        if index == 1 and (self.prefers_fresh_snapshot or self._has_snapshot_of_pause()):
            return True
        if index <= server.rejected.last_used and self.spares_rejected_entry():
            return True
        return index <= self.oversized and server.snapshots.covers(self.oversized)

    def _has_snapshot_of_pause(self) -> bool:
        """The code may have changed in a pause, so an empty follower must not run the commands before it."""
        paused_at = self._server.committed_configuration.paused_at
        return paused_at > 0 and self._server.snapshots.covers(paused_at) and not self._follower.refusals

    def spares_rejected_entry(self) -> bool:
        """Does the follower lack an entry that the operator has rejected, and can a snapshot take its place?"""
        server = self._server
        snapshots = server.snapshots
        rejected = server.rejected.last_used
        can_give = snapshots.covers(rejected) or (snapshots.supported and not snapshots.has_failed)
        return self._progress.next_index <= rejected and can_give and server.trust.may.give

    async def make_request(self, *, max_entries: int) -> AppendEntries | None:
        """The next request.  Entries that memory no longer has are read back from disk.

        None if the leadership ended meanwhile, or if the log no longer holds what the follower needs.
        """
        entries: list[Entry] | None = None
        while self.leads() and not self.needs_snapshot():
            request = self.make_from_memory(max_entries=max_entries, entries=entries)
            if not isinstance(request, ReadFromStore):
                return request
            entries = await self._server.journal.read_back(request.first, request.last, max_bytes=self.batch_bytes())
        return None

    def make_from_memory(
        self, *, max_entries: int, entries: list[Entry] | None = None
    ) -> AppendEntries | ReadFromStore:
        return append_entries.make(
            self._server.state,
            self._progress,
            term=self._leadership.term,
            max_entries=max_entries,
            max_bytes=self.batch_bytes(),
            entries=entries,
        )

    def batch_bytes(self) -> int:
        """The most bytes of entries in the next request."""
        return self._follower.log_window.request_bytes(self.most_bytes)

    def handle_reply(
        self, reply: AppendEntriesReply, *, prev: LogIndex, last: LogIndex, sent_at: float
    ) -> ReplyOutcome | None:
        """Learn from the reply to the request for the entries after ``prev`` up to ``last``.

        None if the reply ended the leadership.
        """
        server, follower, progress = self._server, self._follower, self._progress
        if reply.term > self._leadership.term:
            server.adopt_term(reply.term, follower.id)
            return None
        lost_data_before, match_before = progress.lost_data, progress.match_index
        outcome = append_entries.handle_reply(server.state, progress, prev_log_index=prev, last_index=last, reply=reply)
        if outcome is ReplyOutcome.NOT_READY:
            return outcome
        progress.last_append_contact = max(progress.last_append_contact, sent_at)
        self.answered_at = now = self._clock.now()
        follower.note_append_round_trip(now - sent_at)
        if follower.lateness is not None:
            follower.lateness.note_reply(sent_at, now)
        if outcome is ReplyOutcome.LOST_DATA:
            if not lost_data_before:
                event = PeerLostData(follower.id, progress.earlier_match_index)
                server.events.publish_problem(event, host=follower.id)
        elif outcome is ReplyOutcome.ADVANCED and progress.counts_for_quorum:
            if progress.match_index > match_before:
                follower.advanced_at = now
            if progress.match_index > server.state.commit_index or self._leadership.transfer is not None:
                # Otherwise the entries are committed already, and no transfer waits for this follower.
                server.advance_commit()
            if self.pinned_until is not None and progress.match_index >= self.pinned_until:
                self.pinned_until = None
                server.snapshots.unpin(follower.id)
        return outcome

    def note_oversized(self, entry: Entry, channel: Channel) -> ChannelBroken:
        """Ask for a snapshot that covers an entry which is too large for the follower, and return the error.

        A snapshot travels in chunks, so it fits the follower's limits.
        """
        follower, self.oversized = self._follower, entry.index
        self._server.snapshots.want(entry.index)
        forget_older_offer(self._server, follower, entry.index)
        return ChannelBroken(
            follower.id,
            f"entry {entry.index} has {len(entry.record)} bytes, but limits.max_frame_body of {follower.id} is "
            f"{channel.max_frame_body}. Unless a snapshot replaces the entry, start {follower.id} with larger limits",
        )
