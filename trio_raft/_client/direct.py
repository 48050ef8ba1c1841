"""*Direct calls*: a *plain* (non-Trio) thread that makes one call after another uses the client's socket itself.

That saves waking the client's thread twice.  The client *lends* its own connection and its session's sequence numbers
(``loan.py``).  So a member sees nothing new: no further connection or session, and the same frames in the same order.

    the connection is   shown by            until
    the client's        ``_loan`` is None   ``STREAK`` unbatched calls have followed each other closely: *lent*
    lent                ``_loan`` is set    the client has something to send, ``LOAN`` has passed, or a thread meets
                                            anything but the plain reply to its call: *recalled*
    recalled            ``loan.is_closed``  no thread is in a call, or the client takes that call over: *the client's*

Nobody reads a lent connection between two calls.  So there is no loan while a query waits, such as that of a watch.

This changes no guarantee.  It applies to calls of up to 8 KiB: ``query``, ``propose`` without ``key`` or ``urgent``,
and a store's ``get``, ``put``, ``delete``, ``add``, ``commit`` and ``push``.

* Direct calls are off on Windows.  A mirror or an idle worker turns them off too, because it has a waiting query.
* A store that holds a lease, lock or job makes only its reads directly.
* A lease's renewal, or another thread's call, may wait 25 ms for the socket.
* If a thread is interrupted, or stalls for 0.25 s, while it uses the socket, the client reconnects.

House rule: a plain thread repairs nothing.  The client finishes an unanswered call as if it had sent it itself.
"""

import enum
import select
import threading
from collections.abc import Awaitable, Callable
from functools import partial
from typing import Any, TypeVar

import attrs
import trio

from trio_raft._bridge.blocking import call, within
from trio_raft._bridge.thread import Bridge, BridgedCall
from trio_raft._calls.method_results import for_caller
from trio_raft._client.client import Client
from trio_raft._client.lendable import LendableStream
from trio_raft._client.link import Link
from trio_raft._client.loan import MAX_TURNS, DirectCall, Loan
from trio_raft._client.members import COMMAND
from trio_raft._errors import OutcomeUnknown
from trio_raft._transport.tcp import TCPStream

T = TypeVar("T")
Rest = Callable[[], Awaitable[Any]]

STREAK = 8
"""The number of back-to-back calls after which the client lends its socket to callers' threads.

The count restarts after a loan that served fewer than two calls.
"""

LOAN = 0.2
"""The most seconds for which the client lends its socket to callers' threads at a time.

Like ``MAX_GAP_SECONDS``, ``REPLY_WAIT_SECONDS`` and ``STUCK``, it shrinks in proportion if ``heartbeat_timeout`` is
under a second.
"""

MAX_GAP_SECONDS = 0.05
"""The most seconds between the ends of two calls that still count as back-to-back."""

REPLY_WAIT_SECONDS = 0.025
"""Seconds that a thread waits on the borrowed socket for its reply, and that the client waits for that thread."""

STUCK = 0.25
"""Seconds that the client waits for a thread that has stalled in a send or a read, before it reconnects."""

MAX_TIMEOUT_SECONDS = 1e9
"""The bound on a direct call's timeout, in seconds.  Calls with larger ones go through Trio, which validates them."""


class Fallback(enum.Enum):
    """A sentinel returned in place of a result, when a call was not sent and must go through Trio's thread."""

    USUAL = "nothing was sent: make the call in the usual way"


@attrs.frozen
class Hooks:
    """Callbacks by which a store takes part in its client's direct socket calls.  All run in Trio's thread."""

    may_write: Callable[[], bool] = lambda: True
    """Returns whether threads may send commands directly, not only queries.  Called each time the socket is lent."""
    finish: Callable[[int, Rest], Awaitable[Any]] = lambda _, rest: rest()
    """Wraps the wait for a command or query that the client finishes on behalf of the thread that sent it."""
    note_in_doubt: Callable[[], object] = bool
    """Called when a directly sent command was interrupted, so that its outcome is unknown."""


class DirectCaller:
    """Makes the calls of non-Trio threads for one client in one process, directly on its socket when possible."""

    def __init__(self, client: Client[Any], bridge: Bridge, hooks: Hooks) -> None:
        self._client = client
        self._members = client._members
        self._session = client._session
        self._codecs = client._codecs
        self._clock = self._members.clock
        self._bridge = bridge
        self._hooks = hooks
        self._scale = min(self._members.timeouts.heartbeat_timeout, 1)
        self._patience = REPLY_WAIT_SECONDS * self._scale
        self._loan: Loan | None = None
        self._until_recall = trio.CancelScope()
        self._callers = 0
        """How many calls are in progress in Trio's thread."""
        self._streak = 0
        self._last_call_at = 0.0
        self.answered = 0
        """How many calls got their reply directly on the socket, without Trio's thread."""

    # ------------------------------------------------------------------------------------ for plain threads

    def is_open_to(self, timeout: object) -> bool:
        """Might a call with this timeout use the socket directly now?  Invalid calls are left to the normal path."""
        if self._loan is None or trio.lowlevel.in_trio_run():
            return False
        return timeout is None or (isinstance(timeout, int | float) and self._patience < timeout < MAX_TIMEOUT_SECONDS)

    def attempt(self, asks: int, data: bytes, timeout: float | None) -> Any:
        """Make an encoded call on the lent socket, with the usual result or errors; ``Fallback.USUAL`` if not sent."""
        loan = self._loan
        if loan is None:
            return Fallback.USUAL
        running = threading.Lock()
        running.acquire()
        rest = BridgedCall(self._finish, (), lambda _: running.release(), must_begin=True)
        made = DirectCall(asks, data, rest, timeout, self._clock.stopwatch())
        try:
            if not loan.take_turn(made):
                return Fallback.USUAL
            reply = loan.exchange(made, self._patience)
            if reply is None or loan.is_closed:
                self._bridge.soon(self._note_left, loan, made)
            if reply is None:
                running.acquire()
        except BaseException:
            self._bridge.cancel(rest)
            self._bridge.soon(self._note_left, loan, made)
            raise
        if reply is None:
            result = _outcome_of(made)
        else:
            self.answered += 1
            codec = self._codecs.results if asks == COMMAND else self._codecs.answers
            result = for_caller(codec.decode(reply)) if reply else None
        check = self._client._check_result
        return result if check is None or result is Fallback.USUAL else check(data, result)

    def usual(self, timeout: float | None, function: Callable[[], Awaitable[T]]) -> T:
        """Make a call in Trio's thread, which may then lend the socket for later direct calls."""
        return call(self._bridge, self._call_and_lend, timeout, function)

    # ------------------------------------------------------------------------------------ lending

    async def _call_and_lend(self, seconds: float | None, function: Callable[[], Awaitable[T]]) -> T:
        self._callers += 1
        try:
            result = await within(seconds, self._members.why_late, function)
        finally:
            self._callers -= 1
        link = self._members.link
        # The link is also idle after a batch, but several threads are faster with batches than with turns.
        if self._callers or link is None or not link.is_idle:
            self._streak = 0
            return result
        now = self._clock.now()
        self._streak = self._streak + 1 if now < self._last_call_at + MAX_GAP_SECONDS * self._scale else 1
        self._last_call_at = now
        if self._streak >= STREAK:
            await self._lend(link)
        return result

    async def _lend(self, link: Link) -> None:
        """Lend the idle socket to callers' threads.  Ignores cancellation, because the caller's result is ready."""
        stream = _lendable_stream(link)
        if stream is None or not await stream.pause():
            return
        if not link.is_idle or not self._bridge.is_serving:
            stream.resume()
            return
        self._until_recall = trio.CancelScope()
        numbers = self._session._reserve(MAX_TURNS) if self._hooks.may_write() else None
        loan = Loan(link, stream, link.lend(self._until_recall.cancel), numbers)
        stream.before_close = partial(self._take_back, loan, by_force=True)
        self._loan = loan
        self._bridge.nursery.start_soon(self._keep, loan, self._until_recall)

    async def _keep(self, loan: Loan, until_recall: trio.CancelScope) -> None:
        """Take the lent socket back when the loan expires or is recalled, by force if a thread is stuck on it.

        This counts sleeps instead of elapsed time, so that a suspension of the whole process does not count as stuck.
        """
        try:
            with until_recall:
                await self._clock.sleep(LOAN * self._scale)
            if loan.close() is not None:
                for _ in range(round(STUCK / REPLY_WAIT_SECONDS)):
                    if self._loan is not loan:
                        break
                    await self._clock.sleep(self._patience)
                    self._take_back(loan, by_force=False)
        finally:
            self._take_back(loan, by_force=True)

    def _note_left(self, loan: Loan, made: DirectCall) -> None:
        """Recall the lent socket, because a thread has stopped using it.  The thread may never have sent its call."""
        if self._loan is loan:
            self._until_recall.cancel()
            if loan.close() in (made, None):
                self._take_back(loan, by_force=True)

    def _take_back(self, loan: Loan, *, by_force: bool) -> None:
        """Take the lent socket back from callers' threads.

        If a thread is sending or reading, that happens only with ``by_force``, which also ends the connection.
        """
        if self._loan is not loan:
            return
        made = loan.close()
        if made is None or made.at_socket.acquire(blocking=False):
            unread = b"" if made is None else made.unread
            has_news = bool(unread) or loan.has_data()
            loan.stream.resume(unread)
        elif by_force:
            has_news = True
            loan.stream.give_up(loan)
        else:
            return
        self._loan = None
        self._until_recall.cancel()
        self._last_call_at = self._clock.now()
        if loan.next_turn < 2:
            self._streak = 0
        unanswered = None if made is None else (made.asks, loan.sent_data(made))
        loan.link.take_back(loan.ticket, unanswered, answered=loan.next_turn, has_news=has_news)
        kept = None if made is None else self._take_over(loan, made)
        if loan.numbers is not None:
            self._session._release(loan.numbers, kept)

    # ------------------------------------------------------------------------------------ taking a call over

    def _take_over(self, loan: Loan, made: DirectCall) -> int | None:
        """Take over a thread's unanswered call.  Returns its session sequence number, if that stays in use."""
        if made.rest.must_end:
            # At once, so that the thread's next command tells the cluster to refuse a late copy of this one.
            loan.link.cancel(loan.ticket)
            if made.asks == COMMAND:
                self._hooks.note_in_doubt()
            return None
        number = loan.number_of(made)
        began = self._clock.now() - (self._clock.stopwatch() - made.began)
        if loan.numbers is None or number is None:
            rest = partial(self._client._ask, made.data, began, loan.link, loan.ticket)
        else:
            finish = self._client._finish_command
            rest = partial(finish, loan.numbers.session, number, made.data, loan.ticket, began)
        made.rest.arguments = made.timeout, began, partial(self._hooks.finish, made.asks, rest)
        self._bridge.submit([made.rest])
        return number

    async def _finish(self, seconds: float | None, began: float, rest: Rest) -> Any:
        return await within(seconds, self._members.why_late, rest, spent=self._clock.now() - began)


def _lendable_stream(link: Link) -> LendableStream | None:
    """Return the link's stream if it is ready to be lent to other threads; otherwise None.

    The first call wraps a TCP stream for later calls, so only a client that lends pays for the additional layer.
    """
    stream = link.channel.stream
    if isinstance(stream, TCPStream) and hasattr(select, "poll"):
        link.channel.stream = LendableStream(stream)
    return stream if isinstance(stream, LendableStream) else None


def _outcome_of(made: DirectCall) -> Any:
    try:
        return made.rest.outcome()
    except trio.ClosedResourceError as error:
        if made.asks == COMMAND:
            raise OutcomeUnknown("the client was closed") from error
        raise
