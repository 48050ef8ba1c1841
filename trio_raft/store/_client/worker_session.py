"""A worker as one party of the cluster: one command at a time says all that it has to say.

That command reports the jobs that have ended, renews the others and asks for more (``_machine/workers.py``).  So the
jobs that end during one round trip share the next.  A waiting query tells when the store has news.

House rules: an outcome is sent until the store has confirmed it.  A delivery begins only with its whole lease.
"""

import math
import secrets
from collections import deque
from contextlib import suppress
from itertools import islice
from typing import Any

import trio

from trio_raft import NoLeader, PermissionDenied, RaftError
from trio_raft._errors import is_in_doubt
from trio_raft.store._client.calls import REFUSAL_PAUSE, RETRY_SECONDS
from trio_raft.store._client.deliveries import Delivery, Receiver
from trio_raft.store._client.leases import Job
from trio_raft.store._client.renewal import MOST_REFRESHES, HeldLeases, safe_seconds
from trio_raft.store._client.take_fallback import Takers
from trio_raft.store._client.values import unpack
from trio_raft.store._errors import LeaseLost, StoreFull, UpgradeNeeded
from trio_raft.store._format import commands_v1 as v1
from trio_raft.store._format import commands_v2 as v2
from trio_raft.store._format import commands_v3 as v3
from trio_raft.store._format.outcomes import Outcome
from trio_raft.store._format.results import WorkResult, unpack_work_result
from trio_raft.store._log import log_failure

UPGRADE_PAUSE = 60.0
"""Seconds after which a worker asks for store format 3 again."""

FEW_JOBS = 64
"""Each command renews so many, and so learns at once if one was taken away."""

_Outcome = tuple[Delivery, Outcome, bytes]


class WorkerSession:
    """``process`` is the same for all workers of a store.  ``holder`` is a packed value."""

    def __init__(
        self, holding: HeldLeases, receiver: Receiver, request: v2.StoreTakeV2, process: str, holder: bytes
    ) -> None:
        self._holding, self._calls, self._receiver = holding, holding.calls, receiver
        self._request, self._process, self._holder = request, process, holder
        self._takers = Takers(holding, receiver, request)
        """For a cluster that lacks store format 3."""
        self._changed = trio.lowlevel.ParkingLot()
        self._pause, self._sending, self._listening, self._whole = (trio.CancelScope() for _ in range(4))
        self._exchanged = trio.Event()
        self.is_left, self.ended = False, trio.Event()
        self._begin()

    def _begin(self) -> None:
        """As a worker of which the cluster knows nothing."""
        self._id, self._seen = f"{self._process}-{secrets.token_hex(4)}", 0
        self.held: dict[int, Delivery] = {}
        """Until the store has confirmed their outcomes."""
        self._outcomes = deque[_Outcome]()
        self._told: tuple[int, bool] | None = None
        """The demand as the store knows it."""
        self._has_news, self._may_be_known, self._refreshes = False, False, 0
        self._renew_at = self._not_before = self._full_at = -math.inf

    @property
    def lease_ids(self) -> list[str]:
        return [self._id, *(each.job.lease_id for each in self.held.values())]

    @property
    def has_results(self) -> bool:
        """Has a job succeeded or failed, of which the store does not know yet?"""
        return any(outcome != Outcome.UNUSED for _, outcome, _ in self._outcomes)

    def start(self) -> None:
        self._holding.renewers[self] = None
        self._calls.nursery.start_soon(self._talk)
        self._calls.nursery.start_soon(self._listen)

    def wake(self) -> None:
        """The receiver's demand may have changed."""
        self._changed.unpark_all()
        self._takers.adjust()
        if self._is_last:  # By then the leases have expired.
            limit = trio.current_time() + self._request.ttl + self._calls.patience
            self._whole.deadline = min(self._whole.deadline, limit)

    async def report(self, delivery: Delivery, outcome: Outcome, error: bytes) -> None:
        """Give a delivery back, after the store's earlier writes (X9).  Until then its lease is renewed."""
        if delivery.reported is not None:
            self._takers.report(delivery, outcome, error)
            return
        while delivery.has_begun and not delivery.job.is_finished and not self._calls.writes_are_settled:
            try:
                await self._calls.settle_writes()
                break
            except RaftError:
                await trio.sleep(RETRY_SECONDS)
            except trio.ClosedResourceError:
                break
        if self.held.get(delivery.number) is delivery:
            self._outcomes.append((delivery, outcome, error))

    def leave(self) -> None:
        """End when all outcomes are confirmed.  The receiver has no demand any more, and reports all that it has."""
        self.is_left = True
        if self._told is None and self._calls.why_not_connected():
            self._sending.cancel()  # Its first command may never have left.
        self.wake()

    def stop(self) -> None:
        """The store closes, or its cluster was restored."""
        if self._holding.is_closed:
            self._receiver.close()
            return
        for delivery in self.held.values():
            delivery.lose()
        self._begin()
        self._sending.cancel()
        self._listening.cancel()
        self.wake()

    # ------------------------------------------------------------------------------------ the command

    @trio.lowlevel.enable_ki_protection
    async def _talk(self) -> None:
        try:
            with self._whole, suppress(trio.ClosedResourceError):
                while not (self._is_last and not self._may_be_known and not self._takers.tasks):
                    if self._has_something_to_say():
                        await self._exchange()
                        continue
                    due = self._not_before if trio.current_time() < self._not_before else self._renew_at
                    with trio.move_on_at(due) as self._pause:
                        await self._changed.park()
        finally:
            self._listening.cancel()
            self._exchanged.set()
            if not self.is_left:
                self._receiver.close()
            del self._holding.renewers[self]
            self._holding.ended_lot.unpark_all()
            self.ended.set()

    @property
    def _is_last(self) -> bool:
        return self.is_left and len(self._outcomes) == len(self.held)

    def _has_something_to_say(self) -> bool:
        if self._is_last and not self._may_be_known:  # Only the takers are left.
            self._renew_at = math.inf
            return False
        if (now := trio.current_time()) < self._not_before:
            return False
        is_due = self._is_last or self._has_news or now >= self._renew_at
        return is_due or bool(self._outcomes) or self._demand() != self._told

    def _demand(self) -> tuple[int, bool]:
        room, takes_isolated = (0, False) if self._takers.are_used else self._receiver.demand()
        return room, takes_isolated and room > 0

    async def _exchange(self) -> None:
        is_cheap = len(self.held) - len(self._outcomes) <= FEW_JOBS
        renews_all = is_cheap or self._has_news or trio.current_time() >= self._renew_at
        command, outcomes = self._command(renews_all=renews_all)
        sent, sent_for_lease, was_known = trio.current_time(), self._receiver.now(), self._may_be_known
        self._has_news, self._may_be_known = False, True
        result: list[Any] = []
        try:
            with trio.CancelScope() as self._sending:
                try:
                    result = await self._calls.propose(command, urgent=True)
                except trio.Cancelled as cancelled:
                    self._may_be_known &= was_known or is_in_doubt(cancelled)
                    raise
        except UpgradeNeeded:
            self._may_be_known, self._not_before = False, sent + UPGRADE_PAUSE
            self._takers.use(are_used=True)
        except trio.ClosedResourceError:
            raise
        except Exception as error:  # Also a result that is too large for a frame.
            self._may_be_known = was_known or not isinstance(error, NoLeader | PermissionDenied)
            self._receiver.note_trouble(error)
            is_outage = isinstance(error, RaftError) and not isinstance(error, ValueError | PermissionDenied)
            self._not_before = trio.current_time() + (RETRY_SECONDS if is_outage else REFUSAL_PAUSE)
            self._has_news = True
        else:
            if command.worker == self._id and not self._sending.cancelled_caught:
                self._takers.use(are_used=False)
                self._renew_at = self._calls.renewal_time(sent, command.ttl) if renews_all else self._renew_at
                self._may_be_known, self._told = command.room >= 0, (command.room, command.takes_isolated)
                self._take_in(command, outcomes, unpack_work_result(result), sent, sent_for_lease)
                self._exchanged.set()

    def _command(self, *, renews_all: bool) -> tuple[v3.StoreWorkV3, list[_Outcome]]:
        outcomes, size, request = list[_Outcome](), 0, self._request
        for each in islice(self._outcomes, v1.MOST_ITEMS):
            if (size := size + 10 + len(each[2])) > v2.BATCH_BYTES:
                break
            outcomes.append(each)
        room, takes_isolated = (-1, False) if self.is_left and len(outcomes) == len(self.held) else self._demand()
        ended = {each[0].number for each in outcomes}
        renewed = [number for number in self.held if number not in ended] if renews_all else []
        done = [delivery.number for delivery, outcome, _ in outcomes if outcome == Outcome.DONE]
        returned = [
            (delivery.number, int(outcome), error) for delivery, outcome, error in outcomes if outcome != Outcome.DONE
        ]
        options = request.queue, request.ttl, request.attempts, request.backoff, self._holder
        return v3.StoreWorkV3(self._id, *options, self._seen, room, takes_isolated, renewed, done, returned), outcomes

    def _take_in(
        self, command: v3.StoreWorkV3, outcomes: list[_Outcome], result: WorkResult, sent: float, for_lease: float
    ) -> None:
        """``sent``: when the command was sent, on Trio's clock; ``for_lease``: the same on the clock of leases."""
        ended = set(result.ended)
        failed = set(result.failed)
        for _ in outcomes:
            delivery, _, error = self._outcomes.popleft()
            del self.held[delivery.number]
            if delivery.number in failed and not self._calls.is_member:  # A member's state machine logs it, too.
                log_failure(delivery.job.id, command.queue, delivery.job.attempt, error)
        if result.is_full:
            self._receiver.note_trouble(StoreFull("the store has too many leases, locks and waiters for another job"))
            self._renew_at, self._full_at = min(self._renew_at, sent + REFUSAL_PAUSE), sent
        elif sent >= self._full_at + 2 * REFUSAL_PAUSE:
            self._receiver.note_answer()
        safe = safe_seconds(command.ttl)
        for number in command.renewed:
            if number in ended:
                self.held[number].note_end()
            else:
                self.held[number].prolong(sent + safe, for_lease + safe)
        offers = result.offers
        age = trio.current_time() - sent
        if offers and age >= (command.ttl / 3 if self._refreshes < MOST_REFRESHES else safe):
            self._refreshes, self._has_news = self._refreshes + 1, True  # The next command gets them again.
            return
        self._refreshes, room = 0, command.room - len(offers)
        self._told = room, command.takes_isolated and room > 0 and not any(offer.isolation for offer in offers)
        for offer in offers:
            self._seen = offer.number
            job = Job[Any](command.ttl)
            job.lease_id = v3.lease_of(self._id, offer.number)
            job.id = v1.as_text(offer.job_id)
            job.value = unpack(offer.value)
            job.attempt = offer.attempt
            job.error = offer.error.decode(errors="replace")
            delivery = self.held[self._seen] = Delivery(job, offer.number, offer.isolation)
            delivery.prolong(sent + safe, for_lease + safe)
            self._receiver.receive(delivery)
        self._receiver.note_exchange()

    # ------------------------------------------------------------------------------------ news

    @trio.lowlevel.enable_ki_protection
    async def _listen(self) -> None:
        """The store asks the worker's lease to renew when it offers a job, or has taken one away."""
        with suppress(trio.ClosedResourceError):
            while await self._wait_for_exchange():
                with trio.CancelScope() as self._listening:
                    if self.held and self._holding.listen_after:
                        await trio.sleep(self._holding.listen_after)
                    try:
                        await self._calls.query(v1.StoreGrantV1(self._id))
                    except LeaseLost:
                        if self._receiver.has_trouble:  # It may have got no lease.
                            await trio.sleep(1)
                    except (RaftError, ValueError, TypeError) as error:
                        self._receiver.note_trouble(error)
                        await trio.sleep(RETRY_SECONDS)
                self._has_news, self._exchanged = True, trio.Event()
                self._changed.unpark_all()

    async def _wait_for_exchange(self) -> bool:
        """False if the party has ended.  A command that was sent waits through an outage without an error."""
        while not (self._exchanged.is_set() or self.ended.is_set()):
            with trio.move_on_after(self._calls.patience if not self._takers.are_used else math.inf):
                await self._exchanged.wait()
                break
            if why := self._calls.why_not_connected():
                self._receiver.note_trouble(NoLeader(self._calls.patience, why))
                await self._exchanged.wait()
        return not self.ended.is_set()
