"""Calls over a connection, on the side that makes them: a member that forwards, and a client.

Each side has its own messages and its own rules for retries.  They share these tasks::

    send       what callers have queued since the last turn of the event loop, in few frames
    receive    the replies
    probe      whether the peer still answers, which also keeps an idle connection alive
    watch      end the connection when the peer is silent

House rule: ``run`` returns only when the connection is of no more use.  Its caller then fails the calls that wait.
"""

import math
from collections.abc import Awaitable, Callable
from typing import Protocol

import trio

from trio_raft._errors import ProtocolError, leaves
from trio_raft._runtime.environment import Clock, sleep_until_due
from trio_raft._transport.channel import Channel, ChannelBroken, unanswered
from trio_raft._transport.frames import Frame


class Outbox(Protocol):
    """The calls that have not left yet."""

    work_lot: trio.lowlevel.ParkingLot
    """Where the sending task waits while there is nothing to send."""

    def next_frames(self) -> bytes:
        """The frames to send now; empty if there are none."""
        ...

    def ask_whether_alive(self) -> None:
        """Queue a request that the peer answers at once."""


class CallTasks:
    """The tasks of one connection."""

    def __init__(
        self,
        channel: Channel,
        outbox: Outbox,
        note_replies: Callable[[list[Frame]], float | None],
        clock: Clock,
        *,
        probe_interval: float,
        patience: Callable[[], float],
        needs_probe: Callable[[], bool] = lambda: True,
    ) -> None:
        """``patience``: seconds for which the peer may be silent.  ``note_replies`` may raise ProtocolError.

        It returns a time if the frames show only that the peer has listened until then.
        """
        self._channel = channel
        self._outbox = outbox
        self._note_replies = note_replies
        self._clock = clock
        self._probe_interval = probe_interval
        self._patience, self._needs_probe = patience, needs_probe
        self._heard_at = clock.now()
        self._scope = clock.move_on_at(math.inf)

    async def run(self, *beside: Callable[[], Awaitable[object]]) -> ChannelBroken | ProtocolError | None:
        """Run with these further tasks, until one of them fails or ``stop`` is called.  Returns the failure."""
        failure: ChannelBroken | ProtocolError | None = None
        try:
            with self._scope:
                async with trio.open_nursery() as nursery:
                    # Also ``_receive``: in this task, each reply would resume the coroutines of all callers of ``run``.
                    for task in (self._send, self._receive, self._probe, self._watch, *beside):
                        nursery.start_soon(task)
        except* (ChannelBroken, ProtocolError) as group:
            # The first one is the cause of the others.
            failure = next(error for error in leaves(group) if isinstance(error, ChannelBroken | ProtocolError))
        return failure

    def send_now(self) -> None:
        """Send in the caller's step, as far as the connection takes it.  That saves a turn of the event loop."""
        while frames := self._outbox.next_frames():
            if not self._channel.send_soon(frames):
                self._outbox.work_lot.unpark_all()
                return

    def stop(self) -> None:
        """Let ``run`` return."""
        self._scope.cancel()

    def stop_at(self, deadline: float) -> None:
        """Let ``run`` return at this time."""
        self._clock.set_deadline(self._scope, deadline)

    def alive_at(self, last_reply: float) -> float:
        """When the peer last showed life.  A large message shows progress while it travels, in either direction."""
        channel = self._channel
        return self._clock.now() if channel.is_receiving else max(last_reply, channel.send_moved_at)

    async def _send(self) -> None:
        while True:
            if frames := self._outbox.next_frames():
                await self._channel.send_frames(frames)
            elif self._channel.has_unsent:
                await self._channel.flush()
            else:
                await self._outbox.work_lot.park()

    @trio.lowlevel.enable_ki_protection
    async def _receive(self) -> None:
        while True:
            frames = await self._channel.receive_batch()
            listened = self._note_replies(frames)
            self._heard_at = self._clock.now() if listened is None else max(self._heard_at, listened)

    async def _probe(self) -> None:
        clock = self._clock
        while True:
            due = clock.now() + self._probe_interval
            await clock.sleep_until(due)
            # While this process was paused, the peer had no probe to answer (K2).
            self._heard_at += max(clock.now() - max(due, self._heard_at), 0)
            if self._needs_probe():
                self._outbox.ask_whether_alive()

    async def _watch(self) -> None:
        await sleep_until_due(self._clock, self._reply_due, interval=self._probe_interval / 4)
        raise unanswered(self._channel.peer, self._patience())

    def _reply_due(self) -> float:
        return self.alive_at(self._heard_at) + self._patience()
