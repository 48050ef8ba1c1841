"""Encoding the commands of callers, without blocking the event loop for long (K1).

Bytes say little about CPU time: 4 MiB may be one string, or a million objects.  So a command has a second bound, in
steps (``Budget``).  Commands of many steps take turns, with pauses in which heartbeats are sent and answered.

House rule: a command is encoded or copied before its call first waits, because other tasks may change it.
"""

from collections.abc import Callable
from typing import Any, TypeVar

import trio

from trio_raft._calls.arguments import Encoded
from trio_raft._calls.bulk_copy import bulk_copy
from trio_raft._calls.command_codec import PLAIN, CommandCodec
from trio_raft._errors import unstorable
from trio_raft._runtime.environment import Clock, sleep_until_due
from trio_raft._settings.config import Timeouts
from trio_raft._values.plain import Budget, Exhausted

T = TypeVar("T")

MAX_STEPS = 1 << 19
"""The most encoding steps (about one per value) of a command, per second of ``max(heartbeat_timeout, 1)``."""

QUICK_STEPS = 10_000
"""The most encoding steps (about one per value) of a command that is encoded at once.  Larger commands queue."""

QUICK_BYTES = 32 << 10
"""The size in bytes above which a command may take long to decode."""

_MIN_PAUSE_SECONDS = 0.001
"""The shortest pause between slow calls, in seconds.  No sleep is shorter."""

_TOO_MANY_VALUES = (
    "the command has too many values: whether or not it fits limits.max_command_bytes, decoding it would delay "
    "heartbeats. Split it, send the data as bytes, or raise timeouts.heartbeat_timeout"
)

NoteBlocked = Callable[[str, float], object]
"""A callback that is told which call has blocked the event loop, and for how many seconds (``Server.note_blocked``)."""

Begin = Callable[[], object]
"""A callback that marks the start of a call that may block the event loop (``StallDiagnoser.begin``)."""


class SlowCallQueue:
    """Runs slow calls on the event loop, one at a time, with a pause before and after each."""

    def __init__(self, clock: Clock, timeouts: Timeouts, note_blocked: NoteBlocked | None, begin: Begin) -> None:
        self._clock = clock
        self._timeouts = timeouts
        self._note_blocked = note_blocked
        self.begin = begin
        self._pause = 0.0
        self._lock = trio.StrictFIFOLock()

    async def run(self, function: Callable[[Any], T], argument: object) -> T:
        """Wait for the earlier slow calls, and return ``function(argument)``, with a pause before and after it."""
        async with self._lock:
            # The last caller has just submitted its command, and ``check`` has decoded it.
            await self._rest()
            return await self._run_now(function, argument)

    async def run_light(self, function: Callable[[Any], T], argument: object) -> T:
        """Like ``run``, but skip the queue if the last call was quick.  It may not yield, so the caller must."""
        return await (self.run if self._pause > _MIN_PAUSE_SECONDS else self._run_now)(function, argument)

    async def _run_now(self, function: Callable[[Any], T], argument: object) -> T:
        self.begin()
        began = self._clock.stopwatch()
        try:
            result = function(argument)
        finally:
            seconds = self._clock.stopwatch() - began
            self._pause = min(seconds / 2, self._timeouts.heartbeat_interval)
            self.report(seconds)
        await self._rest()
        return result

    async def wait(self, seconds: float) -> None:
        """Queue and pause as ``run`` does, for a slow call that was already made and took ``seconds``."""
        async with self._lock:
            await self._rest()
            self._pause = min(seconds / 2, self._timeouts.heartbeat_interval)
            await self._rest()

    def report(self, seconds: float) -> None:
        """Report that a call blocked the event loop for ``seconds``, if that exceeds ``loop_blocked_threshold``."""
        if self._note_blocked is not None and seconds > self._timeouts.loop_blocked_threshold:
            self._note_blocked("conversion of a large command", seconds)

    async def _rest(self) -> None:
        if self._pause > _MIN_PAUSE_SECONDS:
            # If another slow call takes up the pause, this sleeps once more.
            ends = self._clock.now() + self._pause
            await sleep_until_due(self._clock, lambda: ends, interval=self._timeouts.heartbeat_interval)


class CommandEncoder:
    """Encodes commands within limits on size and CPU time.  All methods raise TypeError and ValueError."""

    def __init__(
        self,
        codec: CommandCodec[Any],
        clock: Clock,
        timeouts: Timeouts,
        *,
        most_bytes: int,
        note_blocked: NoteBlocked | None = None,
        begin: Begin = bool,
    ) -> None:
        self._codec = codec
        self._clock = clock
        self._most_bytes = most_bytes
        self._most_steps = int(MAX_STEPS * max(timeouts.heartbeat_timeout, 1))
        self._slow_calls = SlowCallQueue(clock, timeouts, note_blocked, begin)

    def if_quick(self, command: object, steps: int = QUICK_STEPS) -> bytes | None:
        """Encode the command; return None if that takes more than ``steps`` units of work (about one per value)."""
        codec, limit = self._codec, self._most_bytes
        if codec.is_identity:
            data = codec.encode(command)
        elif type(command) is Encoded:
            return command.data if command.seconds is None else None
        else:
            budget = Budget(limit, steps)
            try:
                data = codec.encode_within(command, budget)
            except Exhausted:
                if budget.size >= 0:
                    return None
                raise self._too_large(f"at least {limit - budget.size}") from None
            if codec.has_classes and not budget.is_exact:
                data = PLAIN + data
        if len(data) > limit and len(data := codec.fit(data, limit)) > limit:
            raise self._too_large(len(data))
        return data

    def at_once(self, command: object) -> bytes:
        """The bytes of the command, for a caller that cannot wait."""
        data = command.data if type(command) is Encoded else self.if_quick(command, self._most_steps)
        if data is None:
            raise unstorable(ValueError(_TOO_MANY_VALUES))
        return data

    async def in_turn(self, command: object) -> bytes:
        """Encode a large command, queueing behind other large ones so that the event loop stays responsive."""
        if type(command) is not Encoded:
            if (copy := bulk_copy(command, self._most_steps)) is not None:
                return await self._slow_calls.run(lambda copies: self.at_once(next(copies)), copy)
            self._slow_calls.begin()
            command = self._slowly(command)
            self._slow_calls.report(command.seconds or 0)
        await self._slow_calls.wait(command.seconds or 0)
        return command.data

    def take(self, command: object) -> Any:
        """Capture the command's current value, in a form that the other methods accept.  Any thread may call this."""
        if self._codec.is_identity:
            return command  # Bytes cannot change.
        data = self.if_quick(command)
        return self._slowly(command) if data is None else Encoded(data)

    def _slowly(self, command: object) -> Encoded:
        began = self._clock.stopwatch()
        return Encoded(self.at_once(command), self._clock.stopwatch() - began)

    def _too_large(self, size: object) -> ValueError:
        limit = self._most_bytes
        text = f"the command encodes to {size} bytes, more than limits.max_command_bytes, {limit}"
        return unstorable(ValueError(text))
