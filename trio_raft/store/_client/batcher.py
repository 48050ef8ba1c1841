"""Sending the small calls that begin in one turn of the event loop as one call.

A batch is only a shortcut.  Whenever it cannot be taken, each caller sends its call alone, and gets its own errors.
"""

from collections.abc import Awaitable, Callable, Sequence
from functools import partial
from typing import Any

import attrs
import trio

from trio_raft._errors import note_in_doubt, twin_of
from trio_raft.store._format.commands_v2 import BATCH_BYTES, MOST_BATCHED

SendTogether = Callable[[list[bytes]], Awaitable[Sequence[Any]]]
"""Returns a result or an error for each of the first calls, perhaps for none.  The others had no effect."""


@attrs.define(eq=False)
class _Batch:
    calls: dict[trio.lowlevel.Task, bytes] = attrs.field(factory=dict[trio.lowlevel.Task, bytes])
    """Of the callers that wait."""
    size: int = 0
    sending: trio.CancelScope | None = None
    outcomes: dict[trio.lowlevel.Task, Any] = attrs.field(factory=dict[trio.lowlevel.Task, Any])
    ended: trio.Event = attrs.field(factory=trio.Event)


class Batcher:
    """Batches of one kind of call."""

    def __init__(
        self,
        nursery: trio.Nursery,
        pack: Callable[[Any], bytes],
        send_together: SendTogether,
        send_alone: Callable[[Any], Awaitable[Any]],
        *,
        if_interrupted: Exception | None,
    ) -> None:
        """``if_interrupted``: the outcome of a batch that outlasts the nursery; None if its calls may be repeated."""
        self._nursery, self._if_interrupted = nursery, if_interrupted
        self._pack, self._send_together, self._send_alone = pack, send_together, send_alone
        self._callers = 0
        self._gathering: _Batch | None = None
        self._is_closed = False
        self._ends: dict[trio.Event, None] = {}
        self.with_cancelled: dict[trio.Event, None] = {}
        """The end of each batch that may still be sent, although it has a call that was cancelled."""

    # Protected: otherwise a task may be in a batch without waiting, and rescheduling it crashes Trio.
    @trio.lowlevel.enable_ki_protection
    async def call(self, call: Any) -> Any:
        """Cancelled in the turn in which it began: the call is in no batch.  The others go on in any case."""
        self._callers += 1
        try:
            # A lone call would only lose time.
            if self._callers > 1 and len(packed := self._pack(call)) <= BATCH_BYTES // 4:
                await trio.lowlevel.checkpoint_if_cancelled()
                if not self._is_closed and (self._gathering or not self._nursery.cancel_scope.cancel_called):
                    batch = self._join(task := trio.lowlevel.current_task(), packed)
                    try:
                        await trio.lowlevel.wait_task_rescheduled(partial(self._leave, batch, task))
                    except trio.Cancelled as cancelled:
                        if batch.sending is not None and self._if_interrupted is not None:
                            note_in_doubt(cancelled)
                        raise
                    if isinstance(outcome := batch.outcomes.get(task), Exception):
                        raise twin_of(outcome)
                    if outcome is not None:
                        return outcome
            return await self._send_alone(call)
        finally:
            self._callers -= 1

    def close(self) -> list[trio.Event]:
        """Let later calls go alone.  Returns the end of each batch that is under way."""
        self._is_closed = True
        return [*self._ends]

    def _join(self, task: trio.lowlevel.Task, packed: bytes) -> _Batch:
        batch = self._gathering
        if batch is None or len(batch.calls) == MOST_BATCHED or batch.size + len(packed) > BATCH_BYTES:
            batch = self._gathering = _Batch()
            self._ends[batch.ended] = None
            self._nursery.start_soon(self._send, batch)
        batch.calls[task] = packed
        batch.size += len(packed)
        return batch

    def _leave(self, batch: _Batch, task: trio.lowlevel.Task, _: object) -> trio.lowlevel.Abort:
        del batch.calls[task]
        if batch.sending is not None:
            self.with_cancelled[batch.ended] = None
            if not batch.calls:
                batch.sending.cancel()
        return trio.lowlevel.Abort.SUCCEEDED

    @trio.lowlevel.enable_ki_protection
    async def _send(self, batch: _Batch) -> None:
        if self._gathering is batch:
            self._gathering = None
        callers, batch.sending = [*batch.calls], trio.CancelScope()
        outcomes: Sequence[Any] = [self._if_interrupted] * len(callers)
        try:
            with batch.sending:
                if callers:
                    outcomes = await self._send_together([*batch.calls.values()])
        except Exception as error:
            outcomes = [error] * len(callers)
        finally:
            del self._ends[batch.ended]
            self.with_cancelled.pop(batch.ended, None)
            batch.ended.set()
            batch.outcomes.update(zip(callers, outcomes, strict=False))
            for task in batch.calls:
                trio.lowlevel.reschedule(task)
