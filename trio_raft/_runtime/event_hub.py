"""Publishing and reading events.

``EventHub.publish`` writes the event to its logger and puts it into the buffer of each reader.  It never waits and
never fails.  Buffers are bounded: when one is full, its oldest event is dropped and counted.

Other servers and unknown hosts can cause some events as often as they like.  These go through ``publish_problem``,
which publishes a few a minute for each host and kind, and counts the others (A4).

Each log record has the attributes ``node_id`` and ``event``, for handlers that need more than the line.

House rule: no other module writes to a logger.
"""

import logging
import traceback
from collections import deque
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import TYPE_CHECKING, TypeVar, cast

import trio

from trio_raft._errors import one_line
from trio_raft._runtime.environment import Clock
from trio_raft._types.event import Event, LoopBlocked, ProblemsOmitted
from trio_raft._types.messages import ServerId

if TYPE_CHECKING:
    from trio_raft.events import PeerRefused, TLSNotUsed, TLSUsed

EventT = TypeVar("EventT", bound=Event)

KEPT_FINDINGS = 16
"""How many start-up events are kept for the first subscriber; later ones are only logged.

The event for a truncated write comes before those for ignored snapshots, of which a directory may be full.
"""

REMEMBERED_REFUSALS = 64
"""The most refused connections that are remembered.  Bounded, as unauthenticated peers may invent any names."""

REFUSAL_SECONDS = 3600.0
"""The interval at which a recurring refusal of a connection is published again, so that recent log files have it."""

PROBLEMS_A_MINUTE = 5
"""The most problems of one kind with one host that are published in a minute."""

OBSERVED_HOSTS = 32
"""How many pairs of host and kind of problem are rate-limited separately.  Further unknown hosts share one limit."""

RECENT_EVENTS = 100

MAX_LINE_CHARS = 4000
"""The most characters of an event's text that are logged."""


class EventHub:
    """Distributes the events of one node."""

    def __init__(self, node_id: ServerId, *, stopwatch: Callable[[], float], blocked_threshold: float) -> None:
        self._node_id = node_id
        self._stopwatch = stopwatch
        self._blocked_threshold = blocked_threshold
        # A list, not a set: the order in which readers wake must not depend on addresses in memory.
        self._receivers: list[EventReceiver] = []
        self._refusals: dict[PeerRefused, float] = {}
        """When each refusal of a connection was last published."""
        self._problems: dict[tuple[str, str], int] = {}
        """(host, kind) → how often it occurred in this minute."""
        self._tls: dict[tuple[ServerId, bool], Event] = {}
        """The last event about the use of TLS, for each member and direction of connection."""
        self._problems_lot = trio.lowlevel.ParkingLot()
        """Where ``report_omitted`` waits while there are no problems."""
        self._findings: deque[Event] = deque()
        """Start-up events, kept for the next subscriber, because most occur before anyone can subscribe."""
        self._recent: deque[tuple[float, Event]] = deque(maxlen=RECENT_EVENTS)
        self._last: dict[type[Event], tuple[float, Event]] = {}
        """The time and the newest event of each type, in the order of their publication."""
        self._refused_at: dict[PeerRefused, float] = {}
        """When each refusal of a connection last occurred, whether it was published or not."""
        self._closed = False

    def publish(self, event: Event, *, is_logged: bool = False) -> None:
        """Log the event and give it to every reader.  If a log handler blocks, that is reported, too."""
        started = self._stopwatch()
        self._recent.append((started, event))
        self._last.pop(type(event), None)
        self._last[type(event)] = started, event
        if not is_logged:
            self.log(event)
        blocked = self._stopwatch() - started
        for receiver in self._receivers:
            receiver._put(event)  # noqa: SLF001  # the two classes are one mechanism
        if blocked > self._blocked_threshold:
            # Only to the readers, because logging it would use the same slow handler.
            for receiver in self._receivers:
                receiver._put(LoopBlocked(f"a log handler of {event.logger}", blocked))  # noqa: SLF001

    def log(self, event: Event) -> None:
        """Only log the event.  Any thread may call this."""
        try:
            line = one_line(f"{self._node_id}: {event}", longest=MAX_LINE_CHARS)
            logging.getLogger(event.logger).log(
                event.level, "%s", line, extra={"node_id": self._node_id, "event": event}
            )
        except Exception:
            # An exception here would interrupt a change of the node's state.  logging itself reports errors like this.
            if logging.raiseExceptions:
                traceback.print_exc()

    def publish_problem(self, event: Event, *, host: str, kind: str = "", is_stranger: bool = False) -> None:
        """Publish a problem that a peer causes, unless there were ``PROBLEMS_A_MINUTE`` like it already.

        ``kind`` tells problems apart that have the same type of event.  ``is_stranger``: the host is not known to be a
        member.  Only such hosts may be counted together, so that they cannot hide what happens to members.
        """
        key = host, f"{type(event).__name__} {kind}".strip()
        if is_stranger and key not in self._problems and len(self._problems) >= OBSERVED_HOSTS:
            key = "other hosts", "all kinds"
        self._problems[key] = seen = self._problems.get(key, 0) + 1
        if seen <= PROBLEMS_A_MINUTE:
            self.publish(event)
        self._problems_lot.unpark_all()

    async def report_omitted(self, clock: Clock) -> None:
        """After each minute with problems, publish how many were omitted."""
        while True:
            while not self._problems:
                await self._problems_lot.park()
            await clock.sleep(60.0)
            problems, self._problems = self._problems, {}
            for (host, kind), seen in problems.items():
                if seen > PROBLEMS_A_MINUTE:
                    self.publish(ProblemsOmitted(host, kind, seen - PROBLEMS_A_MINUTE))

    def publish_refusal(self, refusal: "PeerRefused", *, host: str = "") -> None:
        """Publish a refused connection once an hour, not at every attempt to connect.  ``host``: where it came from.

        Both directions are remembered, because the two sides describe the same disagreement in different words.
        """
        now = self._stopwatch()
        if refusal not in self._refusals or now >= self._refusals[refusal] + REFUSAL_SECONDS:
            if len(self._refusals) >= REMEMBERED_REFUSALS:
                self._refusals.clear()
                self._refused_at.clear()
            self._refusals[refusal] = now
            self.publish_problem(refusal, host=host or refusal.peer, kind=refusal.code, is_stranger=bool(host))
        self._refused_at[refusal] = now

    def recent_refusals(self, *, within: float) -> "list[PeerRefused]":
        """The refusals of connections that have occurred in the last ``within`` seconds."""
        since = self._stopwatch() - within
        return [refusal for refusal, at in self._refused_at.items() if at >= since]

    def recent(self) -> list[tuple[float, Event]]:
        """The last events, oldest first, each with its age in seconds."""
        now = self._stopwatch()
        return [(now - at, event) for at, event in self._recent]

    def last(self, kind: type[EventT], *, within: float, unless: tuple[type[Event], ...] = ()) -> EventT | None:
        """The newest event of type ``kind`` in the last ``within`` seconds, if no type in ``unless`` has followed."""
        for each, (at, event) in reversed(self._last.items()):
            if each in (kind, *unless):
                return cast("EventT", event) if each is kind and at >= self._stopwatch() - within else None
        return None

    def publish_change(self, event: "TLSUsed | TLSNotUsed", *, member: ServerId, dialled: bool) -> None:
        """Publish whether a member uses TLS, unless that is as before.  The two directions are told apart."""
        if self._tls.get((member, dialled)) != event:
            self._tls[member, dialled] = event
            self.publish_problem(event, host=member)

    def publish_finding(self, event: Event) -> None:
        """Publish a start-up event, and keep it for the next new subscriber."""
        self.publish(event)
        if len(self._findings) < KEPT_FINDINGS:
            self._findings.append(event)

    @contextmanager
    def subscribe(self, capacity: int, *, findings: bool = True) -> Iterator["EventReceiver"]:
        """Subscribe to all future events.  The first subscriber with ``findings`` gets the start-up events first."""
        receiver = EventReceiver(capacity)
        while findings and self._findings:
            receiver._put(self._findings.popleft())  # noqa: SLF001
        if self._closed:
            receiver._close()  # noqa: SLF001
        self._receivers.append(receiver)
        try:
            yield receiver
        finally:
            self._receivers.remove(receiver)
            receiver._close()  # noqa: SLF001

    def close(self) -> None:
        """End all subscriptions.  Subscribers still get the events that are in their buffers."""
        self._closed = True
        for receiver in self._receivers:
            receiver._close()  # noqa: SLF001


class EventReceiver:
    """Reads the events of one node with ``async for``, which ends when the node is closed."""

    def __init__(self, capacity: int) -> None:
        self._buffer: deque[Event] = deque(maxlen=capacity)
        self._lot = trio.lowlevel.ParkingLot()
        self._closed = False
        self.dropped = 0
        """Events that this reader lost because its buffer was full."""

    def __aiter__(self) -> "EventReceiver":
        return self

    async def __anext__(self) -> Event:
        try:
            return await self.receive()
        except trio.EndOfChannel:
            raise StopAsyncIteration from None

    async def receive(self) -> Event:
        """Return the next event.

        Raises ``trio.EndOfChannel`` when the node is closed and all events were read.  Cancelled: no event is lost.
        """
        await trio.lowlevel.checkpoint()
        while not self._buffer:
            if self._closed:
                raise trio.EndOfChannel
            await self._lot.park()
        return self._buffer.popleft()

    def receive_nowait(self) -> Event:
        """Return the next event.  Raises ``trio.WouldBlock`` if there is none, and as ``receive`` does."""
        if self._buffer:
            return self._buffer.popleft()
        raise trio.EndOfChannel if self._closed else trio.WouldBlock

    def _put(self, event: Event) -> None:
        if len(self._buffer) == self._buffer.maxlen:
            self.dropped += 1
        self._buffer.append(event)
        self._lot.unpark_all()

    def _close(self) -> None:
        self._closed = True
        self._lot.unpark_all()
