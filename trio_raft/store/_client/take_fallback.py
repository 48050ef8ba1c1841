"""How a worker gets jobs from a cluster that lacks store format 3."""

from contextlib import suppress

import attrs
import trio

from trio_raft import RaftError, Rejected
from trio_raft.store._client.calls import OUTAGE_PAUSE, REFUSAL_PAUSE
from trio_raft.store._client.deliveries import Delivery, Receiver
from trio_raft.store._client.renewal import HeldLeases, Returned
from trio_raft.store._errors import LeaseLost
from trio_raft.store._format import commands_v1 as v1
from trio_raft.store._format import commands_v2 as v2
from trio_raft.store._format.outcomes import Outcome


class Takers:
    """A task for each free place takes one job."""

    def __init__(self, holding: HeldLeases, receiver: Receiver, request: v2.StoreTakeV2) -> None:
        self._holding, self._receiver, self._request = holding, receiver, request
        self._waiting: list[trio.CancelScope] = []
        self.are_used, self.tasks = False, 0

    def use(self, *, are_used: bool) -> None:
        if are_used != self.are_used:
            self.are_used = are_used
            self.adjust()

    def adjust(self) -> None:
        """Let as many tasks wait as the worker has room for."""
        room = self._receiver.demand().room if self.are_used else 0
        while len(self._waiting) > room:
            self._waiting.pop().cancel()
        while len(self._waiting) < room:
            self._waiting.append(scope := trio.CancelScope())
            self.tasks += 1
            self._holding.calls.nursery.start_soon(self._run, scope)

    def report(self, delivery: Delivery, outcome: Outcome, error: bytes) -> None:
        if delivery.reported is not None:
            delivery.reported.send_nowait((outcome, error))

    @trio.lowlevel.enable_ki_protection
    async def _run(self, scope: trio.CancelScope) -> None:
        try:
            with scope, suppress(Returned, LeaseLost, trio.ClosedResourceError):
                while scope in self._waiting:
                    try:
                        await self._take(scope)
                    except (RaftError, ValueError, TypeError) as error:
                        if scope in self._waiting:
                            await self._recover(error)
        finally:
            self.tasks -= 1
            self._receiver.note_exchange()

    async def _recover(self, error: Exception) -> None:
        """The next ``take`` may wait for ever, so a query shows that the store is back."""
        self._receiver.note_trouble(error)
        if isinstance(error, Rejected) or not isinstance(error, RaftError):
            await trio.sleep(REFUSAL_PAUSE)
            return
        while True:
            await trio.sleep(OUTAGE_PAUSE)
            with suppress(RaftError):
                await self._holding.calls.query(v1.StoreLengthV1(self._request.queue))
                self._receiver.note_answer()
                return

    async def _take(self, scope: trio.CancelScope) -> None:
        async with self._holding.hold_job(lambda lease: attrs.evolve(self._request, lease=lease)) as job:
            if scope not in self._waiting:
                raise Returned(Outcome.UNUSED, b"")
            self._waiting.remove(scope)
            self._receiver.note_answer()
            reported, outcomes = trio.open_memory_channel[tuple[Outcome, bytes]](1)
            self._receiver.receive(delivery := Delivery(job, reported=reported))
            outcome, error = Outcome.UNUSED, b""
            try:
                outcome, error = await outcomes.receive()
            except trio.Cancelled:
                delivery.lose()
                with trio.CancelScope(shield=True):
                    outcome, error = await outcomes.receive()
            if outcome != Outcome.DONE:
                raise Returned(Outcome.FAILED if outcome == Outcome.LOST else outcome, error)
