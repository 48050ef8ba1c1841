"""The locks of a process's singletons that have the same ttl, under one lease (``_machine/lock_groups.py``).

A *place* is the group's request for one lock, and *news* are the store's notifications about places.  One command at a
time renews the lease, enters and leaves places, and brings the news.  One query waits for more news.

    a group is   shown by           until
    new          no ``_number``     its first result: *renewing*.  A refusal: *stopped*
    renewing     ``_number``        its deadline, the end of its lease, a restore, or the store's end: *stopped*
    stopped      ``is_open`` false  all its blocks are cancelled, and its commands only leave their places
    left         ``is_left``        the release of its lease has ended.  It begins when the last place is left

House rules, as in ``lease_renewer.py``: a block begins only with its whole lease, and a lock is released only after the
store's earlier writes.  A change is sent again until a result confirms it.
"""

import math
import secrets
from contextlib import suppress

import attrs
import trio

from trio_raft import NoLeader, OutcomeUnknown, PermissionDenied, RaftError, Rejected, lease_clock
from trio_raft._errors import is_in_doubt, twin_of
from trio_raft.store._client.calls import RETRY_SECONDS, Calls
from trio_raft.store._client.leases import Lock
from trio_raft.store._client.renewers import MAX_REFRESHES, Renewers, safe_seconds
from trio_raft.store._errors import InvalidArgument, LeaseLost, StoreFull
from trio_raft.store._format import commands_v1 as v1
from trio_raft.store._format import commands_v2 as v2
from trio_raft.store._format import commands_v3 as v3
from trio_raft.store._format import commands_v4 as v4
from trio_raft.store._format.outcomes import JobOutcome
from trio_raft.store._format.results import GroupResult, PlaceNews, unpack_group_result


@attrs.define(eq=False)
class Place:
    """One attempt to acquire and hold one lock through a lock group."""

    name: str
    group: "LockGroup"
    block: trio.CancelScope = attrs.field(factory=trio.CancelScope)
    """The cancel scope around ``acquire`` and the caller's ``with`` body.  Cancelled if the lock is lost."""
    lock: Lock | None = None
    is_refused: bool = False
    """Whether the store refused to add this lock to the group, so that the lock needs a lease of its own."""
    may_exist: bool = False
    """Whether the store may have this request for the lock: its command succeeded, or has an unknown outcome."""
    has_begun: bool = False
    is_left: bool = False
    has_news: trio.Event = attrs.field(factory=trio.Event)
    """Set when the lock is granted, and then whenever a scheduled run is due.  The waiter replaces the event."""
    released: trio.Event = attrs.field(factory=trio.Event)

    def lose(self) -> None:
        if self.lock is not None:
            self.lock.lost.set()
        self.block.cancel()

    def refuse(self) -> None:
        self.is_refused = True
        self.lose()


class LockGroup:
    """Holds or waits for many locks under one lease, which it renews in the background.

    Its tasks start at once, so ``enter`` must be called before the next checkpoint.
    """

    def __init__(self, calls: Calls, renewers: Renewers, ttl: float, holder: bytes) -> None:
        self._calls = calls
        self._renewers = renewers
        self.ttl = ttl
        self._holder = holder
        self.id = secrets.token_hex(8)
        self.lease_ids = [self.id]
        self.places: dict[str, Place] = {}
        """The group's request for each lock, by the lock's name, until its release is ready to be sent."""
        self._entering: dict[Place, None] = {}
        self._leaving: dict[Place, None] = {}
        self._most_changes = v1.MAX_ITEMS
        """The most locks to request or release in one command."""

        self.is_open = True
        self.is_left = False
        self._may_exist = False
        self._has_ended = False
        """Whether the group's lease is over: the store has refused it or reported it gone, or ``_run`` has ended."""
        self._error: RaftError | None = None
        """The error that refused the group's first command, if it would also refuse a lock with its own lease."""

        self._number = 0
        self._sequence = 0
        self._seen = 0
        self._latest = 0
        self._is_asked = False
        self.date = 0.0
        """The store's calendar time, which cron follows, as of the last command's result."""

        self.confirmed_at = -math.inf
        """The send time of the latest command that the store has confirmed."""
        self._now = lease_clock()
        self.safe_until = -math.inf
        """The time until which the group's locks may be relied on, on the clock ``_now``."""
        self._renew_at = math.inf
        self._confirmed = trio.lowlevel.ParkingLot()
        self._sending = trio.CancelScope()
        self._renewing = trio.CancelScope()
        """The cancel scope of ``_listen``.  Its deadline stops the group when the lease can no longer be relied on."""
        self._pause = trio.CancelScope()
        """The cancel scope of the sleep between commands.  Cancel it when there is something new to send."""
        renewers.add(self)
        calls.nursery.start_soon(self._run)
        calls.nursery.start_soon(self._listen)

    # ------------------------------------------------------------------------------------ places

    def enter(self, name: str) -> Place:
        """Queue a request for the lock ``name``, and return it.  The caller must later pass it to ``leave``."""
        place = Place(name, self)
        self.places[name] = place
        self._entering[place] = None
        self._pause.cancel()
        return place

    async def acquire(self, place: Place, gives_up: float) -> None:
        """Wait until the group gets the lock that ``place`` requests.  Call this inside the scope ``place.block``.

        That scope is cancelled if the store has confirmed none of the group's commands by the time ``gives_up``.
        """
        if not self._number:
            place.block.deadline = gives_up
            await self._confirmed.park()
            place.block.deadline = math.inf
        await place.has_news.wait()
        await self._calls.catch_up()  # The block may read what the last holder wrote from the member's own state.
        for _ in range(MAX_REFRESHES):
            if trio.current_time() >= self._renew_at:
                await self._confirmed.park()
        await trio.lowlevel.checkpoint_if_cancelled()
        place.has_begun = self._now() < self.safe_until

    def check_accepted(self) -> None:
        """Raise the error that refused the group, unless a lock with a lease of its own might still succeed."""
        if self._error is not None:
            raise twin_of(self._error)

    def leave(self, place: Place) -> bool:
        """Start to release a lock, or withdraw the request.

        Returns whether ``place.released`` is worth waiting for.
        """
        place.is_left = True
        place.lose()
        if self._calls.nursery.cancel_scope.cancel_called:
            return False
        if place.has_begun and not self._calls.writes_are_settled:
            self._calls.nursery.start_soon(self._leave_after_writes, place)
        else:
            self._send_leave(place)
        return bool(self._number) or self.is_left or not self._calls.why_not_connected()

    async def _leave_after_writes(self, place: Place) -> None:
        with suppress(trio.ClosedResourceError):
            while not await self._try_to_settle_writes() and self.is_open:  # noqa: ASYNC110
                await trio.sleep(RETRY_SECONDS)
        self._send_leave(place)

    async def _try_to_settle_writes(self) -> bool:
        try:
            await self._calls.settle_writes()
        except RaftError:
            return False
        return True

    def _send_leave(self, place: Place) -> None:
        del self.places[place.name]
        self._entering.pop(place, None)
        if self._has_ended:
            place.released.set()
            return
        self._leaving[place] = None
        self._pause.cancel()
        if not self.places:
            self.is_left = True
            self.stop()
            self._sending.cancel()

    def stop(self) -> None:
        """Stop renewing the group's lease, and cancel each ``with`` block that holds or awaits one of its locks."""
        self.is_open = False
        self._entering.clear()
        self._renewing.cancel()
        for place in self.places.values():
            place.lose()

    # ------------------------------------------------------------------------------------ commands

    async def _run(self) -> None:
        try:
            with suppress(trio.ClosedResourceError):
                with self._sending:
                    while not self._has_ended:
                        await self._wait_for_reason()
                        await self._try_command()
                if self._may_exist:
                    await self._release()
        finally:
            self._has_ended = True
            self.stop()
            for place in self._leaving:
                place.released.set()
            self._renewers.remove(self)

    async def _wait_for_reason(self) -> None:
        while not self._leaving and not (self.is_open and self._is_command_due()):
            with trio.move_on_at(self._renew_at if self.is_open else math.inf) as self._pause:
                await trio.sleep_forever()

    def _is_command_due(self) -> bool:
        has_news = self._is_asked or self._latest > self._seen
        return has_news or bool(self._entering) or trio.current_time() >= self._renew_at

    async def _try_command(self) -> None:
        left, entered = self._next_changes()
        try:
            result = await self._confirm(left, entered)
        except LeaseLost:
            self._has_ended = True
            self._may_exist = False
        except NoLeader:
            await trio.sleep(RETRY_SECONDS)
        except OutcomeUnknown:
            for place in entered:
                place.may_exist = True
            await trio.sleep(RETRY_SECONDS)
        except trio.ClosedResourceError as error:
            self._note_refusal(error)
        except Exception as error:  # The ``check`` of a subclass may raise anything.
            await self._take_error(error, left, entered)
        else:
            self._take_result(result, left, entered)

    async def _take_error(self, error: Exception, left: list[Place], entered: list[Place]) -> None:
        """Handle a refused command.  If a lock's name may be the cause, send fewer at a time until it is found.

        A name may be invalid, or too long for a member's limit.  It must not cost the other locks their lease.
        """
        may_be_about_names = type(error) is InvalidArgument or not isinstance(error, RaftError)
        changes = len(left) + len(entered)
        if may_be_about_names and changes > 1:
            self._most_changes = changes // 2
        elif not self._number:
            self._note_refusal(error)
        elif may_be_about_names and entered:
            self._most_changes = v1.MAX_ITEMS
            self._entering.pop(entered[0], None)
            entered[0].refuse()
        else:
            await trio.sleep(RETRY_SECONDS)

    def _next_changes(self) -> tuple[list[Place], list[Place]]:
        """Return the locks to release and to request in the next command, as many as fit.

        Releases come first, so no lock is requested again before its earlier request is released.
        """
        left: list[Place] = []
        entered: list[Place] = []
        size = 0
        for waiting, taken in (self._leaving, left), (self._entering, entered):
            for place in waiting:
                if size > v4.GROUP_BYTES or len(left) + len(entered) == self._most_changes:
                    return left, entered
                size += len((self._calls.prefix + place.name).encode())
                taken.append(place)
        return left, entered

    async def _confirm(self, left: list[Place], entered: list[Place]) -> GroupResult:
        self._sequence += 1
        names = [place.name for place in left if place.may_exist], [place.name for place in entered]
        command = v4.StoreLockGroupV4(self.id, self.ttl, self._holder, self._number, self._sequence, self._seen, *names)
        sent = trio.current_time()
        sent_for_lease = self._now()
        was_asked = self._is_asked
        try:
            packed = await self._calls.propose(command, urgent=True)
        except OutcomeUnknown:
            self._may_exist = True
            raise
        except trio.Cancelled as cancelled:
            self._may_exist |= is_in_doubt(cancelled)
            raise
        self._may_exist = True
        if was_asked:
            self._is_asked = False
        self.confirmed_at = sent
        self.safe_until = sent_for_lease + safe_seconds(self.ttl)
        self._renewing.deadline = sent + safe_seconds(self.ttl)
        self._renew_at = self._calls.renewal_time(sent, self.ttl)
        return unpack_group_result(packed, self._calls.prefix)

    def _take_result(self, result: GroupResult, left: list[Place], entered: list[Place]) -> None:
        self._number = result.number
        self._seen = result.seen
        self._latest = max(self._latest, result.latest)
        self.date = result.date
        for place in left:
            del self._leaving[place]
            place.released.set()
        refused = set(result.refused)
        for place in entered:
            self._entering.pop(place, None)
            place.may_exist = True
            if place.name in refused:
                place.refuse()
        for news in result.news:
            self._take_news(news)
        self._confirmed.unpark_all()

    def _take_news(self, news: PlaceNews) -> None:
        place = self.places.get(news.name)
        if place is None or place.block.cancel_called:
            return
        if place in self._entering:
            return  # The news is about an earlier place of that name.
        if not news.number:
            place.lose()
            return
        if place.lock is None:
            place.lock = Lock(self.ttl)
            place.lock.lease_id = v3.lease_of(self.id, news.number)
            place.lock.token = v1.as_text(news.token)
            place.lock._group = self  # noqa: SLF001
        place.has_news.set()

    def _note_refusal(self, error: Exception) -> None:
        """End the group and refuse all its locks, because its first command was refused, or the node is closed."""
        is_general = isinstance(error, StoreFull | PermissionDenied) or not isinstance(error, Rejected)
        if isinstance(error, RaftError) and is_general:
            self._error = error
        for place in self.places.values():
            place.is_refused = True
        self._has_ended = True
        self.stop()

    async def _release(self) -> None:
        command = v2.StoreReleaseV2(self.id, self.ttl, int(JobOutcome.UNUSED), b"")
        with trio.move_on_after(self.ttl + self._calls.patience):  # By then the lease expires by itself.
            while True:
                with suppress(RaftError):
                    await self._calls.propose(command, urgent=True)
                    return
                await trio.sleep(RETRY_SECONDS)

    # ------------------------------------------------------------------------------------ news

    async def _listen(self) -> None:
        try:
            with self._renewing, suppress(trio.ClosedResourceError):
                while True:
                    await self._wait_until_informed()
                    await self._wait_for_news()
                    self._pause.cancel()
        finally:
            self.stop()

    async def _wait_until_informed(self) -> None:
        while not self._number or self._is_asked or self._latest > self._seen:
            await self._confirmed.park()

    async def _wait_for_news(self) -> None:
        try:
            latest, is_asked = await self._calls.query(v4.StoreGroupNewsV4(self.id, self._seen))
        except LeaseLost:
            self._is_asked = True  # Trigger a command, which also finds that the lease has ended.
        except (RaftError, ValueError):
            await trio.sleep(RETRY_SECONDS)
        else:
            self._latest = max(self._latest, latest)
            self._is_asked = bool(is_asked)
