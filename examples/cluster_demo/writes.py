"""Makes the writes and records the outcome of each.

Every attempt uses a new key, ``k`` and a number, and is never repeated. The ledger stores its outcome in one byte, so
that hours of writes need little memory:

* acknowledged: the node reported that the write is applied. It must never be absent again.
* refused: the node reported that the write is not in the log. It must never appear.
* unknown: there was no answer, because the node was killed, paused or deposed. The write may appear or not.

House rule: an attempt is in the ledger before it is sent. If there is no answer, the outcome is unknown.
"""

import enum
import random
from collections import deque
from collections.abc import AsyncIterator, Callable, Iterable
from contextlib import asynccontextmanager

import attrs
import trio

from .child import Child, NoAnswer
from .cluster import Cluster

RECENT_SECONDS = 5.0
"""The live view shows the figures of this many last seconds."""

MAX_LATENCIES = 100_000
"""Percentiles are computed over this many last acknowledged writes."""

BACKOFF_SECONDS = 0.05
"""After a write that was not acknowledged, a writer waits for a change in the cluster, but at most this long."""


class Outcome(enum.IntEnum):
    """The outcome of an attempt."""

    OPEN = 0
    ACKNOWLEDGED = 1
    REFUSED = 2
    UNKNOWN = 3


class Ledger:
    """Every attempt with its outcome."""

    def __init__(self) -> None:
        self._outcomes = bytearray(1)  # attempts count from 1
        self._run = f"{random.getrandbits(32):08x}"

    @property
    def attempts(self) -> int:
        """The number of the last attempt."""
        return len(self._outcomes) - 1

    def begin(self) -> int:
        """Record a new attempt. Returns its number."""
        self._outcomes.append(Outcome.OPEN)
        return self.attempts

    def close(self, number: int, outcome: Outcome) -> None:
        """Record the outcome of an attempt."""
        self._outcomes[number] = outcome

    def count(self, outcome: Outcome) -> int:
        """The number of attempts with this outcome."""
        return self._outcomes.count(outcome, 1)

    def numbers(self, outcome: Outcome) -> Iterable[int]:
        """The attempts with this outcome, ascending."""
        return (number for number, found in enumerate(self._outcomes) if number and found == outcome)

    def outcome_of(self, key: str) -> Outcome | None:
        """The outcome of the attempt with this key; None if there was no such attempt."""
        digits = key.removeprefix("k")
        known = digits.isdecimal() and 1 <= int(digits) <= self.attempts and key == self.key(int(digits))
        return Outcome(self._outcomes[int(digits)]) if known else None

    def key(self, number: int) -> str:
        """The key of an attempt."""
        return f"k{number:08d}"

    def value(self, key: str) -> str:
        """The value of a key. It contains a random number, so that values of another run are recognised."""
        return f"{self._run} wrote {key}"


@attrs.define(eq=False)
class Failover:
    """The time from the kill or pause of a leader to the next acknowledged write.

    Time without a majority does not count, because no leader can be elected then.
    """

    stopped: str
    """The name of the stopped leader."""
    how: str
    """``killed``, ``paused``, ``stopped`` or ``removed``."""
    at: float
    """When the time begins, on Trio's clock."""
    last_attempt: int
    """Only a later attempt can end the failover: the stopped leader may have served the earlier ones."""
    lacked_majority: bool = False
    """Was there a time without a majority? Then the failover counts from the end of it."""
    milliseconds: float | None = None
    """None until the next acknowledged write."""
    leader_milliseconds: float = 0.0
    """The time until the new leader was seen. Shorter than ``milliseconds`` if there were no writes at first."""
    leader_stayed: bool = False
    """Did the leader stay the same, because its pause was too short for an election?"""
    leader: Child | None = None
    """The node that acknowledged the next write."""
    term: int = 0
    """The term of that write."""
    is_reported: bool = False
    """Has the feed told how it ended?"""


class Writes:
    """Makes many writes concurrently, and measures them."""

    def __init__(self, cluster: Cluster, *, writers: int, to_any_node: bool = False) -> None:
        """``to_any_node``: send each write to a random node, in a session, and not to the leader."""
        self.ledger = Ledger()
        self.failovers: list[Failover] = []
        self.seconds_spent = 0.0
        """The time in which there was something to write."""
        self.on_failover_ended: Callable[[Failover], None] = lambda _failover: None
        self._cluster = cluster
        self._writers = writers
        self._to_any_node = to_any_node
        self._began = trio.current_time()
        self._open = 0
        """Attempts without an outcome yet."""
        self._finishing = False
        self._paused = False
        self._resumed = trio.lowlevel.ParkingLot()
        self._attempt_ended = trio.lowlevel.ParkingLot()
        self.longest_pause: float | None = None
        """Seconds between two acknowledged writes, at most, while ``write_steadily`` ran."""
        self._writes_steadily = False
        self._acknowledged_at: float | None = None
        """When the last write was acknowledged; None if the next one ends no pause."""
        self._recent: deque[tuple[float, float]] = deque(maxlen=MAX_LATENCIES)
        """For each acknowledged write its time and its latency in seconds."""
        cluster.on_leader_stopped = self._note_leader_stopped
        cluster.on_majority_back = self._note_majority_back

    async def write(self, count: int) -> None:
        """Write until ``count`` writes are acknowledged. Raises TimedOut if none is acknowledged for too long."""
        began = trio.current_time()
        missing = count

        async def writer() -> None:
            nonlocal missing
            while missing > 0:
                missing -= 1
                if await self._attempt() is Outcome.ACKNOWLEDGED:
                    timeout.deadline = trio.current_time() + self._cluster.timeout_seconds
                else:
                    missing += 1

        with trio.move_on_after(self._cluster.timeout_seconds) as timeout:
            async with trio.open_nursery() as nursery:
                for _ in range(min(self._writers, count)):
                    nursery.start_soon(writer)
        self.seconds_spent += trio.current_time() - began
        if timeout.cancelled_caught:
            raise self._cluster.timed_out(f"write {count}: no write was acknowledged")

    async def write_steadily(self, *, per_second: float) -> None:
        """Write until ``finish`` is called, at most ``per_second`` writes a second."""
        began = next_turn = trio.current_time()
        self._writes_steadily, self._acknowledged_at = True, None

        async def writer() -> None:
            nonlocal next_turn
            while True:
                # After a failover, do not make up for the missed writes in a burst.
                next_turn = max(next_turn + 1 / per_second, trio.current_time())
                await trio.sleep_until(next_turn)
                await self._attempt()

        try:
            async with trio.open_nursery() as nursery:
                for _ in range(self._writers):
                    nursery.start_soon(writer)
                while self._open or not self._finishing:
                    await self._attempt_ended.park()
                nursery.cancel_scope.cancel()
        finally:
            self._finishing = self._writes_steadily = False
            self.seconds_spent += trio.current_time() - began

    @asynccontextmanager
    async def paused(self) -> AsyncIterator[None]:
        """Make no attempt during a block. It begins when the open ones have ended."""
        self._paused = True
        try:
            while self._open:
                await self._attempt_ended.park()
            yield
        finally:
            self._paused, self._acknowledged_at = False, None
            self._resumed.unpark_all()

    def finish(self) -> None:
        """Begin no further attempts. ``write_steadily`` returns when the open ones have ended."""
        self._finishing = True
        self._attempt_ended.unpark_all()

    def recent_rate(self) -> float:
        """Acknowledged writes per second in the last RECENT_SECONDS."""
        return len(self._recent_latencies()) / min(RECENT_SECONDS, trio.current_time() - self._began + 0.001)

    def recent_percentile(self, fraction: float) -> float | None:
        """A percentile of the recent latencies, in seconds; None if there was no recent write."""
        return percentile(self._recent_latencies(), fraction)

    def percentile(self, fraction: float) -> float | None:
        """A percentile of the last MAX_LATENCIES latencies, in seconds."""
        return percentile([latency for _, latency in self._recent], fraction)

    def writes_per_second(self) -> float:
        """Acknowledged writes per second, counting only the time in which there was something to write."""
        return self.ledger.count(Outcome.ACKNOWLEDGED) / self.seconds_spent if self.seconds_spent else 0.0

    async def _attempt(self) -> Outcome:
        node = await self._choose_node()
        while self._paused:
            await self._resumed.park()
            node = await self._choose_node()
        if self._finishing:
            await trio.sleep_forever()  # until write_steadily cancels its writers
        number = self.ledger.begin()
        self._open += 1
        outcome = Outcome.UNKNOWN
        key = self.ledger.key(number)
        sent_at = trio.current_time()
        try:
            do = "write_in_session" if self._to_any_node else "write"
            request = {"do": do, "key": key, "value": self.ledger.value(key)}
            answer, _ = await node.ask(request, timeout_seconds=self._cluster.timeout_seconds)
            outcome = Outcome[answer.get("outcome", "unknown").upper()]
        except NoAnswer:
            pass
        finally:
            # If this task is cancelled, the outcome is unknown too: the request may have been sent.
            self.ledger.close(number, outcome)
            self._open -= 1
            self._attempt_ended.unpark_all()
        if outcome is Outcome.ACKNOWLEDGED:
            self._note_acknowledged(number, self._cluster.leader() or node, sent_at)
        else:
            with trio.move_on_after(BACKOFF_SECONDS):
                await self._cluster.wait_change()
        return outcome

    async def _choose_node(self) -> Child:
        if not self._to_any_node:
            return await self._cluster.wait_leader()
        while not (running := self._cluster.running()):
            await self._cluster.wait_change()
        return random.choice(running)

    def _note_acknowledged(self, number: int, leader: Child, sent_at: float) -> None:
        now = trio.current_time()
        self._recent.append((now, now - sent_at))
        if self._writes_steadily:
            if self._acknowledged_at is not None:
                self.longest_pause = max(self.longest_pause or 0.0, now - self._acknowledged_at)
            self._acknowledged_at = now
        for failover in reversed(self.failovers):
            if failover.milliseconds is not None:
                break
            if number > failover.last_attempt:
                failover.milliseconds = (now - failover.at) * 1000
                led_since = self._cluster.led_since
                failover.leader_stayed = led_since <= failover.at
                failover.leader_milliseconds = ((now if failover.leader_stayed else led_since) - failover.at) * 1000
                failover.leader = leader
                failover.term = leader.status.term if leader.status else 0
                self.on_failover_ended(failover)

    def _note_leader_stopped(self, leader: Child, how: str) -> None:
        self.failovers.append(Failover(leader.name, how, trio.current_time(), self.ledger.attempts))

    def _note_majority_back(self) -> None:
        for failover in self.failovers:
            if failover.milliseconds is None:
                failover.at = trio.current_time()
                failover.lacked_majority = True

    def _recent_latencies(self) -> list[float]:
        since = trio.current_time() - RECENT_SECONDS
        latencies = []
        for at, latency in reversed(self._recent):
            if at < since:
                break
            latencies.append(latency)
        return latencies


def percentile(values: list[float], fraction: float) -> float | None:
    """The value below which this fraction of all values lies; None if there are no values."""
    if not values:
        return None
    return sorted(values)[min(len(values) - 1, int(len(values) * fraction))]
