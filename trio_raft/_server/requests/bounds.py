"""This module bounds the work that other processes cause, in one turn of the event loop (A3) and for one value (K1).

A sender checks its commands too (``_calls/command_encoder.py``), but by its own settings, and earlier versions check
nothing.

House rule: data of more than ``QUICK_BYTES`` is *weighed* (its values are counted) before it is decoded, and waits for
its turn to do either.  Fewer bytes cannot hold too many values.  Few values in up to ``LIGHT_BYTES`` need no turn while
they prove quick.
"""

from functools import partial
from typing import Any

import trio

from trio_raft._calls.command_codec import CommandCodec
from trio_raft._calls.command_encoder import MAX_STEPS, QUICK_BYTES, QUICK_STEPS, SlowCallQueue
from trio_raft._server.raft.core.server import Server
from trio_raft._transport.frames import MAX_CLIENT_BATCH
from trio_raft._values.plain import Exhausted

SLICE_SECONDS = 0.02
"""How many seconds one connection's small calls may occupy the event loop before other tasks get to run."""

LIGHT_BYTES = 8 * QUICK_BYTES
"""The size in bytes up to which the values in an encoded command or query can always be counted quickly."""


class TurnBudget:
    """One connection's work budget for one turn of the event loop: a full batch of calls, or ``SLICE_SECONDS``.

    It counts calls and not frames, so a client whose calls begin one by one gets as much as one that sends batches.
    """

    def __init__(self, server: Server) -> None:
        self._stopwatch = server.environment.clock.stopwatch
        self._calls, self._ends = 0, self._stopwatch() + SLICE_SECONDS

    def spend(self, calls: int = 1) -> bool:
        """Charge ``calls`` to the connection's budget for this turn of the event loop.  True if it is used up."""
        self._calls += calls
        return self._calls >= MAX_CLIENT_BATCH or self._stopwatch() > self._ends

    async def renew(self) -> None:
        """Let other tasks run, and then reset the connection's work budget."""
        await trio.lowlevel.checkpoint()
        self._calls, self._ends = 0, self._stopwatch() + SLICE_SECONDS


class LargeCallChecker:
    """Checks and decodes large commands and queries one at a time, so that they delay no heartbeat.

    All methods raise ValueError for data that they refuse.
    """

    def __init__(self, server: Server) -> None:
        timeouts = server.config.timeouts
        self._node_id = server.node_id
        self._most_steps = int(MAX_STEPS * max(timeouts.heartbeat_timeout, 1))
        self._slow_calls = SlowCallQueue(server.environment.clock, timeouts, server.note_blocked, server.stalls.begin)

    async def check_command(self, codec: CommandCodec[Any], data: bytes) -> None:
        """Raise ValueError if the encoded command has more values than this member's own ``propose`` allows."""
        if not _is_light(codec, data):
            await self._check("command", codec, data, self._most_steps)

    async def decode_command(self, codec: CommandCodec[Any], data: bytes) -> Any:
        """Decode a command.  Raises ValueError if it has so many values that decoding would delay heartbeats."""
        return await self._decode("command", codec, data, self._most_steps)

    async def decode_query(self, codec: CommandCodec[Any], data: bytes) -> Any:
        """Decode a query.  It may have twice as many values as a command, which is decoded again when applied."""
        return await self._decode("query", codec, data, 2 * self._most_steps)

    async def _decode(self, subject: str, codec: CommandCodec[Any], data: bytes, steps: int) -> Any:
        if _is_light(codec, data):
            return await self._slow_calls.run_light(codec.decode, data)
        await self._check(subject, codec, data, steps)
        return await self._slow_calls.run(codec.decode, data)

    async def _check(self, subject: str, codec: CommandCodec[Any], data: bytes, steps: int) -> None:
        try:
            await self._slow_calls.run(partial(codec.weigh, steps=steps, most_keys=self._most_steps), data)
        except Exhausted:
            raise ValueError(
                f"the {subject} has too many values for {self._node_id}: decoding it would delay heartbeats. Split it, "
                f"send the data as bytes, or raise timeouts.heartbeat_timeout on the members"
            ) from None


def _is_light(codec: CommandCodec[Any], data: bytes) -> bool:
    """Is ``data`` at most ``LIGHT_BYTES`` long, with as few values as a small command?

    Such data need not queue with large data to be decoded, for which a busy member has only a few turns each second.
    """
    if len(data) > LIGHT_BYTES:
        return False
    try:
        codec.weigh(data, steps=QUICK_STEPS, most_keys=QUICK_STEPS)
    except (Exhausted, ValueError):
        return False
    return True
