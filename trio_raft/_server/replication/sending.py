"""Replication to one follower, during one leadership.

``replicate_to`` opens one nursery per follower with two tasks.  They are supervised separately, so that a problem with
the log never stops the heartbeats:

* ``_Replication.run`` owns the replication connection.  In *probe* mode it sends one request at a time, until one
  succeeds: then leader and follower agree up to there.  Now it opens a *pipeline*: a nursery with a sender and a
  decoder that keep several requests in flight on this connection.  The pipeline repairs nothing.  In any doubt (a
  rejection, a reply out of order, silence, a broken connection) it ends, the connection is dropped, and the probe dials
  again and continues from ``match_index + 1``.  If the log no longer holds what the follower needs, the newest snapshot
  is sent first (``snapshots/sending.py``).
* ``HeartbeatTask`` (``heartbeat.py``) has a connection of its own: no disk and no large batch delays it.

To stop, cancel the nursery; that happens when the leadership ends or the server is removed.

House rules: after every await ask ``_leads()``.  The time of the last contact is when the request was sent, not when
the reply came.

Reading order: ``replicate_to``, ``run``, ``_probe``, ``_pipeline`` with its sender and decoder.
"""

from collections.abc import Awaitable, Callable

import attrs
import trio

from trio_raft._entry import Entry, LogIndex
from trio_raft._environment import draw_interval
from trio_raft._errors import (
    LogCorrupt,
    ProtocolError,
    SnapshotCorrupt,
    StateMachineError,
    StorageError,
    error_text,
    leaves,
)
from trio_raft._events import PeerLostData, ReplicationRestarted
from trio_raft._messages import AppendEntries, AppendEntriesReply, Purpose
from trio_raft._rules import append_entries
from trio_raft._rules.append_entries import BadReply, Outcome, ReadFromStore
from trio_raft._rules.progress import InFlight, Mode, ReplyMismatch
from trio_raft._server.core.follower_progress import Follower
from trio_raft._server.core.leadership import Leadership
from trio_raft._server.core.peers import connected
from trio_raft._server.core.server import Server
from trio_raft._server.replication.data_loss import send_loss_notice
from trio_raft._server.replication.heartbeat import HeartbeatTask
from trio_raft._server.snapshots.sending import release_if_stalled, release_snapshot, send_snapshot
from trio_raft._transport.backoff import Backoff
from trio_raft._transport.channel import Channel, ChannelBroken, ConnectionRefused, expect, unanswered
from trio_raft._transport.codec import EncodedMessage, encode_message, frame_of

PROBE_BYTES = 4 << 10
"""A probe carries its entry only if that is no larger.  A large one leaves in the pipeline, which watches progress."""


async def replicate_to(server: Server, leadership: Leadership, follower: Follower) -> None:
    """Everything that a leader does for one follower.  Runs until its scope is cancelled or the leadership is over."""
    tasks = (
        ("replicate", _Replication(server, leadership, follower).run),
        ("heartbeat", HeartbeatTask(server, leadership, follower).run),
    )
    with follower.scope:
        async with trio.open_nursery() as nursery:
            for name, task in tasks:
                nursery.start_soon(_supervise, server, leadership, follower, name, task, name=f"{name}[{follower.id}]")


async def _supervise(
    server: Server, leadership: Leadership, follower: Follower, name: str, task: Callable[[], Awaitable[None]]
) -> None:
    """Restart a task after a bug or a misbehaving peer ended it.  A failure of this server's storage ends the node."""
    backoff = Backoff(server.config.timeouts)
    while server.leadership is leadership:
        problem: str | None = None
        try:
            async with trio.open_nursery():
                await task()
        except* (AssertionError, StorageError, LogCorrupt, SnapshotCorrupt, StateMachineError):
            raise
        except* Exception as group:
            problem = "; ".join(error_text(error) for error in leaves(group))
        if problem is None:
            return
        server.events.publish_problem(ReplicationRestarted(follower.id, name, problem), host=follower.id)
        await server.environment.clock.sleep(backoff.next_pause())


class _Replication:
    """Sends the log to one follower."""

    def __init__(self, server: Server, leadership: Leadership, follower: Follower) -> None:
        self._server = server
        self._clock = server.environment.clock
        self._timeouts = server.config.timeouts
        self._limits = server.config.limits
        self._leadership = leadership
        self._follower = follower
        self._progress = follower.progress
        self._sent_at = 0.0
        """When the last request of the pipeline left; seconds on the leader's clock."""
        self._answered_at = 0.0
        """When the last reply came."""
        self._commit_due = False
        """Must a request leave even without new entries: to tell the commit index, or to keep the connection alive?"""
        self._channel: Channel | None = None
        """The connection of the open pipeline."""
        self._idle_lot = trio.lowlevel.ParkingLot()
        """Where the sender waits while there is nothing to send."""
        self._failure: Exception | None = None
        """An error of ``send_now``, which the sender raises."""
        self._reminder_lot = trio.lowlevel.ParkingLot()
        """Where the reminder task waits for the next request while the follower knows everything."""
        self._pinned_until: LogIndex | None = None
        """After a snapshot was sent, the log is kept for the follower until it has reached this index (N7)."""
        self._most_bytes = self._limits.max_batch_bytes
        """Bytes of a batch that the limits of both servers allow."""
        self._oversized = LogIndex(0)
        """The last entry that was too large for the follower."""

    def _leads(self) -> bool:
        """Is this leadership current, and the follower still one of its followers?"""
        return self._server.leadership is self._leadership and self._follower.is_member

    async def run(self) -> None:
        """Dial, probe, open a pipeline; start again whenever the connection is lost."""
        try:
            await self._run()
        finally:
            release_snapshot(self._server, self._follower)

    async def _run(self) -> None:
        backoff, follower = Backoff(self._timeouts), self._follower
        while self._leads():
            began = self._clock.now()
            # If only the logs differ, dial again at once.  Wait if the peer cannot be reached, or if it lost data and
            # does not count for the majority.
            retry_at_once = False
            try:
                if self._progress.lost_data and not self._progress.knows_loss:
                    await send_loss_notice(self._server, self._leadership, self._follower)
                elif self._needs_snapshot():
                    await self._send_snapshot()
                if not self._leads():
                    return
                async with connected(
                    self._server, follower.id, Purpose.REPLICATION, incarnation=follower.incarnation
                ) as channel:
                    self._most_bytes = min(self._limits.max_batch_bytes, channel.max_frame_body)
                    try:
                        if await self._probe(channel):
                            if self._progress.next_index > self._oversized:
                                backoff.reset()
                            await self._pipeline(channel)
                            retry_at_once = True
                        else:
                            retry_at_once = self._needs_snapshot()
                    finally:
                        if self._progress.in_flight:
                            # What was on its way is lost.  With smaller requests, less is lost the next time.
                            follower.log_window.shrink(self._clock.now())
                        self._progress.become_probe()
            except* (ChannelBroken, ProtocolError, BadReply, ReplyMismatch) as group:
                self._note_failure(leaves(group))
            if max(follower.advanced_at, follower.chunk_taken_at) > began:
                backoff.reset()
            if not retry_at_once or self._progress.lost_data:
                await self._clock.sleep(backoff.next_pause())

    def _note_failure(self, errors: list[BaseException]) -> None:
        follower = self._follower
        follower.failures += 1
        follower.failed_at = self._clock.now()
        follower.problem = "; ".join(
            error.reason if isinstance(error, (ChannelBroken, ProtocolError)) else error_text(error) for error in errors
        )
        if any(isinstance(error, ConnectionRefused) for error in errors):
            follower.refused_at = self._clock.now()
        release_if_stalled(self._server, follower)

    def _needs_snapshot(self) -> bool:
        """Has the entry before ``next_index`` left the log (R9), or can a snapshot replace an oversized entry?"""
        index, server = self._progress.next_index, self._server
        return index <= server.state.log.base_index or (
            index <= self._oversized and server.snapshots.covers(self._oversized)
        )

    def _note_oversized(self, entry: Entry, channel: Channel) -> ChannelBroken:
        """The follower's limits are too low for an entry that is in the log already.  A snapshot travels in chunks."""
        follower, self._oversized = self._follower, entry.index
        self._server.snapshots.want(entry.index)
        if follower.offer is not None and follower.offer.snapshot.position.index < entry.index:
            release_snapshot(self._server, follower)
            follower.offer = None
        return ChannelBroken(
            follower.id,
            f"entry {entry.index} has {len(entry.record)} bytes, but limits.max_frame_body of {follower.id} is "
            f"{channel.max_frame_body}. Unless a snapshot replaces the entry, start {follower.id} with larger limits",
        )

    async def _send_snapshot(self) -> None:
        """Send a snapshot.  Keep the entries after the snapshot until the follower has them too (N7)."""
        await send_snapshot(self._server, self._leadership, self._follower)
        self._pinned_until = self._server.state.log.last_index

    # ------------------------------------------------------------------------------------ probe

    async def _probe(self, channel: Channel) -> bool:
        """Find where the logs agree, with one request at a time.  True once a request succeeded."""
        while self._leads() and not self._needs_snapshot():
            # One entry is enough to verify.  A mismatch would waste a whole batch.  A follower that lost data gets all
            # entries here, because it acknowledges none.
            batch = self._limits.max_batch_entries if self._progress.lost_data else 1
            request = await self._make_request(max_entries=batch)
            if request is None:
                return False
            size = len(request.entries[0].record) if request.entries else 0
            if not self._progress.lost_data and size > min(PROBE_BYTES, channel.max_frame_body):
                request = attrs.evolve(request, entries=())
            elif size > channel.max_frame_body:
                raise self._note_oversized(request.entries[0], channel)
            sent_at = self._clock.now()
            reply = await self._ask(channel, request)
            if not self._leads():
                return False
            last = LogIndex(request.prev_log_index + len(request.entries))
            outcome = self._handle_reply(reply, prev=request.prev_log_index, last=last, sent_at=sent_at)
            self._server.apply_now()
            if outcome is Outcome.ADVANCED:
                return True
            if outcome is not Outcome.REPAIRED:
                return False
        return False

    async def _ask(self, channel: Channel, request: AppendEntries) -> AppendEntriesReply:
        """The reply to a probe.  Raises ChannelBroken and ProtocolError.

        A follower that lost data gets large requests here.  If it does not answer one, the next is smaller and has more
        time, as in a pipeline.
        """
        window = self._follower.log_window
        if not self._progress.lost_data:
            return await channel.request(request, AppendEntriesReply, within=self._timeouts.request_timeout)
        try:
            return await channel.request(request, AppendEntriesReply, within=window.patience)
        except ChannelBroken:
            window.shrink(self._clock.now())
            window.wait_longer()
            raise

    def _handle_reply(
        self, reply: AppendEntriesReply, *, prev: LogIndex, last: LogIndex, sent_at: float
    ) -> Outcome | None:
        """Learn from the reply to the request for the entries after ``prev`` up to ``last``.

        None if the reply ended the leadership.
        """
        server, follower, progress = self._server, self._follower, self._progress
        if reply.term > self._leadership.term:
            server.adopt_term(reply.term, follower.id)
            return None
        lost_data_before, match_before = progress.lost_data, progress.match_index
        outcome = append_entries.handle_reply(server.state, progress, prev_log_index=prev, last_index=last, reply=reply)
        if outcome is Outcome.NOT_READY:
            return outcome
        progress.last_append_contact = max(progress.last_append_contact, sent_at)
        self._answered_at = now = self._clock.now()
        follower.note_append_round_trip(now - sent_at)
        if outcome is Outcome.LOST_DATA:
            if not lost_data_before:
                event = PeerLostData(follower.id, progress.earlier_match_index)
                server.events.publish_problem(event, host=follower.id)
        elif outcome is Outcome.ADVANCED and progress.counts_for_quorum:
            if progress.match_index > match_before:
                follower.advanced_at = now
            if progress.match_index > server.state.commit_index or self._leadership.transfer is not None:
                # Otherwise the entries are committed already, and no transfer waits for this follower.
                server.advance_commit()
            if self._pinned_until is not None and progress.match_index >= self._pinned_until:
                self._pinned_until = None
                server.snapshots.unpin(follower.id)
        return outcome

    async def _make_request(self, *, max_entries: int) -> AppendEntries | None:
        """The next request.  Entries that memory no longer has are read back from disk.

        None if the leadership ended meanwhile, or if the log no longer holds what the follower needs.
        """
        entries: list[Entry] | None = None
        while self._leads() and not self._needs_snapshot():
            request = self._make_from_memory(max_entries=max_entries, entries=entries)
            if not isinstance(request, ReadFromStore):
                return request
            entries = await self._server.journal.read_back(request.first, request.last, max_bytes=self._batch_bytes())
        return None

    def _batch_bytes(self) -> int:
        """The most bytes of entries in the next request."""
        return self._follower.log_window.request_bytes(self._most_bytes)

    def _make_from_memory(
        self, *, max_entries: int, entries: list[Entry] | None = None
    ) -> AppendEntries | ReadFromStore:
        return append_entries.make(
            self._server.state,
            self._progress,
            term=self._leadership.term,
            max_entries=max_entries,
            max_bytes=self._batch_bytes(),
            entries=entries,
        )

    # ------------------------------------------------------------------------------------ pipeline

    async def _pipeline(self, channel: Channel) -> None:
        """Keep several requests in flight.  The sender and the decoder end each other."""
        follower = self._follower
        self._progress.become_pipeline()
        self._commit_due = False
        self._channel, self._failure = channel, None
        follower.pipeline_boot_id = channel.peer_boot_id
        with trio.CancelScope() as follower.pipeline_scope:
            async with trio.open_nursery() as nursery:
                nursery.start_soon(self._send, channel, nursery, name=f"send[{follower.id}]")
                nursery.start_soon(self._watch_replies, channel, name=f"reply watch[{follower.id}]")
                nursery.start_soon(self._remind, name=f"reminder[{follower.id}]")
                await self._decode(channel)
                nursery.cancel_scope.cancel()
        if follower.pipeline_scope.cancelled_caught:
            raise ChannelBroken(follower.id, "it is another process now")

    async def _send(self, channel: Channel, nursery: trio.Nursery) -> None:
        while await self._wait_for_work(channel):
            made = await self._make_encoded(channel)
            while made is not None:
                channel.send_soon(self._put_in_flight(channel, *made))
                more = self._progress.mode is Mode.PIPELINE and self._has_work() and self._has_room()
                made = await self._make_encoded(channel) if more else None
            await self._flush(channel)
        nursery.cancel_scope.cancel()

    def send_now(self) -> bool:
        """See ``Sender``: one request, in the caller's step."""
        try:
            return self._send_one()
        except Exception as error:
            self._failure = error
            return False

    def _send_one(self) -> bool:
        channel = self._channel
        if channel is None or not (self._leads() and self._progress.mode is Mode.PIPELINE and self._has_room()):
            return False
        if not self._has_work():
            return True
        made = None if self._needs_snapshot() else self._encode_from_memory(channel)
        return made is not None and channel.send_soon(self._put_in_flight(channel, *made)) and not self._has_work()

    def wake(self) -> None:
        """See ``Sender``."""
        self._idle_lot.unpark_all()

    async def _flush(self, channel: Channel) -> None:
        await channel.flush()
        if channel.send_moved_at > self._sent_at:
            self._follower.log_window.sent_slowly(began=self._sent_at, now=channel.send_moved_at)

    async def _make_encoded(self, channel: Channel) -> tuple[AppendEntries, EncodedMessage] | None:
        """The next request and its bytes.  None if the leadership ended, or if the follower needs a snapshot."""
        made = None if self._needs_snapshot() else self._encode_from_memory(channel)
        if made is not None:
            return made
        request = await self._make_request(max_entries=self._limits.max_batch_entries)
        return None if request is None else (request, encode_message(request, compact=channel.peer_reads_compact))

    def _encode_from_memory(self, channel: Channel) -> tuple[AppendEntries, EncodedMessage] | None:
        """The next request and its bytes; None if entries must be read back first.

        If another follower was just sent the same entries, reuse these bytes.
        """
        newest, state = self._leadership.newest_request, self._server.state
        key = self._progress.next_index, state.log.last_index, state.commit_index, channel.peer_reads_compact
        is_current = newest.key == key
        if is_current and newest.request and newest.encoded and not self._is_too_large():
            return newest.request, newest.encoded
        request = self._make_from_memory(max_entries=self._limits.max_batch_entries)
        if isinstance(request, ReadFromStore):
            return None
        encoded = encode_message(request, compact=channel.peer_reads_compact)
        if not is_current:  # Otherwise this is a smaller one, only for this follower.
            newest.request, newest.encoded, newest.key = request, encoded, key
        return request, encoded

    def _is_too_large(self) -> bool:
        """Has the newest request several entries that together are too large for this follower's link?"""
        newest = self._leadership.newest_request
        too_large = newest.encoded is not None and newest.encoded.body_length > self._batch_bytes()
        return too_large and newest.request is not None and len(newest.request.entries) > 1

    def _put_in_flight(self, channel: Channel, request: AppendEntries, encoded: EncodedMessage) -> bytes:
        progress, follower = self._progress, self._follower
        if encoded.body_length > channel.max_frame_body:
            raise self._note_oversized(request.entries[0], channel)
        request_id = channel.next_request_id()
        frame = frame_of(encoded, request_id=request_id)
        self._sent_at = now = self._clock.now()
        progress.sent(
            InFlight(
                request_id=request_id,
                prev_log_index=request.prev_log_index,
                last_index=LogIndex(request.prev_log_index + len(request.entries)),
                size=len(frame),
                sent_at=now,
            ),
            leader_commit=request.leader_commit,
        )
        self._commit_due = False
        if self._reminder_lot:
            self._reminder_lot.unpark_all()
        follower.entries_sent += len(request.entries)
        follower.bytes_sent += len(frame)
        return frame

    async def _watch_replies(self, channel: Channel) -> None:
        """End the pipeline if nothing moves on its connection although a request waits for its reply (R15).

        One task looks now and then: a deadline that every request moves would cost more.  But it looks often enough to
        find an idle connection dead before the next write needs it (R12).
        """
        in_flight, clock, timeouts = self._progress.in_flight, self._clock, self._timeouts
        window = self._follower.log_window

        def due() -> float:
            if not in_flight:
                return clock.now() + timeouts.request_timeout
            oldest, patience = in_flight[0], window.patience
            if oldest.last_index == oldest.prev_log_index:
                # No disk delays the reply to a request without entries: what it vouches for was acknowledged earlier.
                patience = min(timeouts.request_timeout, timeouts.heartbeat_timeout)
            moved_at = max(oldest.sent_at, self._answered_at, channel.send_moved_at)
            return max(moved_at + patience, self._server.excused_until(moved_at))

        while (now := clock.now()) < due():
            # A large entry may take longer than a leader may stay without acknowledgements (R14).
            self._progress.last_append_contact = max(self._progress.last_append_contact, channel.send_moved_at)
            wake_at = min(due(), now + timeouts.heartbeat_timeout)
            await clock.sleep_until(wake_at)
            if clock.now() - wake_at > timeouts.heartbeat_interval / 2:
                # This process was paused.  Replies have arrived meanwhile: let them be read first.
                await clock.sleep(timeouts.heartbeat_interval)
        silence = clock.now() - max(in_flight[0].sent_at, self._answered_at)
        if in_flight[-1].last_index > in_flight[0].prev_log_index:
            window.wait_longer()
        raise unanswered(self._follower.id, round(silence, 1))

    async def _remind(self) -> None:
        """Send a request without entries when the follower does not know the commit index, or the connection was idle.

        Firewalls forget idle connections silently.  This keeps them alive, or finds them dead before they are needed
        (R12).  As above, one task looks now and then; requests set no timer.
        """
        server, progress, clock = self._server, self._progress, self._clock
        while True:
            knows_all = progress.sent_commit >= server.state.log.last_index
            timeout = self._timeouts.keep_alive_interval if knows_all else self._timeouts.commit_timeout
            silence = draw_interval(server.environment, timeout)
            if knows_all:
                with clock.move_on_after(silence):
                    await self._reminder_lot.park()
                    continue
            else:
                await clock.sleep(silence)
                while (due := self._sent_at + silence) > clock.now():
                    await clock.sleep_until(due)
            was_idle = not progress.in_flight and clock.now() - self._sent_at >= self._timeouts.keep_alive_interval
            if was_idle or server.state.commit_index > progress.sent_commit:
                self._commit_due = True
                self._leadership.wake_senders()

    def _has_work(self) -> bool:
        """Are there entries to send?  A new commit index alone waits for the reminder, unless callers wait for it."""
        state, progress = self._server.state, self._progress
        return progress.next_index <= state.log.last_index or progress.sent_commit < min(
            self._follower.awaited_index, state.commit_index
        )

    def _has_room(self) -> bool:
        limits = self._limits
        return self._progress.window_open(requests=limits.pipeline_requests, size=self._follower.log_window.size)

    async def _wait_for_work(self, channel: Channel) -> bool:
        """Wait until there is something to send, and room in the window.

        This gives up at least one turn of the event loop, so that commands of other callers join the request.  False
        once the leadership is over or the follower needs a snapshot.
        """
        parked = False
        while self._leads() and not self._needs_snapshot():
            if not self._has_room():
                parked = True
                await self._follower.window_lot.park()
            elif self._commit_due or self._has_work():
                if parked:
                    return True
                parked = True
                await trio.lowlevel.checkpoint()
            else:
                parked = True
                self._leadership.idle_senders.append(self)
                try:
                    await self._idle_lot.park()
                finally:
                    if self in self._leadership.idle_senders:
                        self._leadership.idle_senders.remove(self)
                if self._failure is not None:
                    raise self._failure
                # The rest of what ``send_now`` could not send at once.
                await self._flush(channel)
        return False

    async def _decode(self, channel: Channel) -> None:
        """Read replies.  Returns if a reply is a rejection or unexpected."""
        progress, window = self._progress, self._follower.log_window
        while True:
            frames = await channel.receive_batch()
            if not self._leads():
                return
            try:
                for frame in frames:
                    in_flight = progress.in_flight_bytes
                    answered = progress.answered(frame.request_id)
                    outcome = self._handle_reply(
                        expect(frame.message, AppendEntriesReply, self._follower.id),
                        prev=answered.prev_log_index,
                        last=answered.last_index,
                        sent_at=answered.sent_at,
                    )
                    if outcome is not Outcome.ADVANCED or not self._leads():
                        return
                    if not window.is_open:
                        window.answered(sent_at=answered.sent_at, now=self._answered_at, in_flight=in_flight)
            finally:
                # The first replies may have raised the commit index, and a later one may be wrong.
                self._server.apply_now()
            if self._follower.window_lot:
                self._follower.window_lot.unpark_all()


def start_followers(server: Server, leadership: Leadership, nursery: trio.Nursery) -> None:
    """Start to send to each follower to which nothing is sent yet."""
    for follower in leadership.followers.values():
        if not follower.is_served:
            follower.is_served = True
            nursery.start_soon(replicate_to, server, leadership, follower, name=f"follower[{follower.id}]")
