"""How the calls of plain threads reach a node, and how they end.

a call ends because of          and raises
its ``timeout``                 TimeoutError; also NoLeader if it needed the cluster, and has written nothing
the end of its thread's job     LeadershipLost, in place of the cancel that a task would get
the end of the node             ``trio.ClosedResourceError``, from the node's failure; a write, OutcomeUnknown
a held event loop               the same as for its ``timeout``, if it has one
a wait for itself, or a fork    RuntimeError, before it begins

House rule: every call of a node, a session, a ticket or a feed goes through here.
"""

import os
import signal
import sys
import threading
from collections.abc import Awaitable, Callable, Iterator
from contextlib import contextmanager
from functools import partial
from typing import TYPE_CHECKING, Any, TypeVar

import trio

import trio_raft
from trio_raft._bridge.blocking import Opened, call, call_now, nothing_came, wait_within, within
from trio_raft._bridge.thread import refuse_green_threads
from trio_raft._bridge.web_requests import counted_write
from trio_raft._errors import WRITES_PAUSED, TimedOutUnsent, error_text, note_in_doubt
from trio_raft._runtime.loop_pinger import GRACE_SECONDS
from trio_raft._runtime.threads import is_worker_of
from trio_raft._state.unfinished import being_imported
from trio_raft.store._client.values import Duration
from trio_raft.sync._timeouts import seconds_of

if TYPE_CHECKING:
    from trio_raft._server.requests.in_caller import CallerReads

T = TypeVar("T")

_SIGNALS = range(1, min(signal.NSIG, 32))
_handler_of: Callable[[int], object] = sys.modules.get("_signal", signal).getsignal
"""The C version of ``signal.getsignal``.  The public one makes enums of its results, which costs more than a read."""


class JobCalls:
    """Tracks the node calls made in one ``Node.leadership`` block, to cancel them when the leadership ends.

    Use it only in the node's thread.
    """

    def __init__(self) -> None:
        self._scopes: set[trio.CancelScope] = set()

    def cancel(self) -> None:
        for scope in self._scopes:
            scope.cancel()

    async def run(self, leadership: "trio_raft.LeadershipScope", function: Callable[[], Awaitable[T]]) -> T:
        if not leadership.is_over:
            with trio.CancelScope() as scope:
                self._scopes.add(scope)
                try:
                    return await function()
                finally:
                    self._scopes.remove(scope)
        raise leadership.lost()


InJob = Callable[[Callable[[], Awaitable[Any]]], Awaitable[Any]]
"""A function that awaits a call, and raises LeadershipLost if the leadership ends first: see ``JobCalls.run``."""


class Caller:
    """Runs blocking calls from any thread on the event loop of one node."""

    def __init__(self, opened: "Opened[trio_raft.Node[Any]]") -> None:
        self._opened = opened
        self._process = os.getpid()
        self._jobs: dict[InJob, object] = {}
        """The threads that are inside a ``Node.leadership`` block, keyed by the block's wrapper for their calls."""
        self.bridge = opened.bridge
        server = opened.value._server  # noqa: SLF001
        self._reads: CallerReads | None = server.host.caller_reads(server, self.bridge.pinger)
        self._main_thread = threading.main_thread().ident

    @property
    def is_forked(self) -> bool:
        """Is this a child of the process that has the node?"""
        return os.getpid() != self._process

    @property
    def failure(self) -> BaseException | None:
        """The error that has stopped the node, or None.  It is known even before the node's tasks have ended."""
        return self._opened.value._server.crash or self._opened.problem  # noqa: SLF001

    def ask(self, timeout: Duration | None, function: Callable[[], Awaitable[T]]) -> T:
        """Run ``function`` in the node's thread, and return its result.  For read-only calls that need the cluster."""
        seconds = seconds_of(timeout)
        return self._call(partial(within, seconds, self._why_no_leader, function), seconds)

    def begin(self, function: Callable[[], Awaitable[object]]) -> None:
        """Run a quick call in the node's thread, and normally wait for it.

        If the node's event loop is blocked during an import, return early and let the call finish by itself: the replay
        of the log may be waiting for that import.
        """
        pinger = self.bridge.pinger
        self._call(function, None, until=lambda: pinger.is_held_for(GRACE_SECONDS) and bool(being_imported()))

    def read_here(self, function: Callable[[Any], T], consistency: str, timeout: Duration | None) -> tuple[T] | None:
        """Try a lease or stale read in the calling thread.  Returns ``(value,)``, or None to leave it to the node."""
        if consistency not in ("lease", "stale") or timeout is not None:  # Nothing could end a function that hangs.
            return None
        reads = self._reads
        thread = threading.get_ident()
        if reads is None or thread in reads.threads or os.getpid() != self._process:
            return None
        if trio.lowlevel.in_trio_run() or is_worker_of(self.bridge.token):
            return None
        if self._jobs and threading.current_thread() in list(self._jobs.values()):
            return None  # The read must end when the leadership does.
        is_main = thread == self._main_thread
        if is_main and _has_signal_handlers():
            return None
        refuse_green_threads()
        try:
            return reads.read(function, consistency, thread, is_main=is_main)
        except trio.ClosedResourceError:
            with self._naming_failure():
                raise

    def write(self, timeout: Duration | None, function: Callable[[], Awaitable[T]]) -> T:
        """Run ``function`` in the node's thread, and return its result.  For calls that may write.

        If the call is cancelled after it may have written, it must mark the cancellation, as ``in_doubt`` does.
        """
        seconds = seconds_of(timeout)
        with counted_write():
            return self._call(partial(within, seconds, self._why_write_is_late, function), seconds, may_write=True)

    def wait(
        self, timeout: Duration | None, function: Callable[[], Awaitable[T]], is_ready: Callable[[], object] = bool
    ) -> T:
        """Run a waiting call in the node's thread.  A timeout raises a plain TimeoutError, never NoLeader.

        With ``timeout=0``, the call is made only if ``is_ready()``.
        """
        seconds = seconds_of(timeout)
        try:
            return self._call(partial(wait_within, seconds, function, is_ready), seconds)
        except TimedOutUnsent as error:
            raise TimeoutError(f"{nothing_came(seconds)} ({error.why})") from None

    def now(self, function: Callable[[], T]) -> T:
        """Call a quick function in the node's thread.  The state machine may do this, too."""
        self.refuse_fork()
        refuse_green_threads()
        if self._reads is not None and self._is_reading():
            self._reads.before_call_of_node()
        with self._naming_failure():
            return call_now(self.bridge, function)

    def soon(self, function: Callable[[], object]) -> None:
        """Let the node's thread call a function, without waiting for it.  Raises ``trio.ClosedResourceError``."""
        if self.is_forked or not self.bridge.soon(function):
            raise trio.ClosedResourceError

    @contextmanager
    def in_job(self, run: InJob) -> Iterator[None]:
        """During the block, pass this thread's calls through ``run``, which ends them when the leadership ends."""
        try:
            self._jobs[run] = threading.current_thread()
            yield
        finally:
            self._jobs.pop(run, None)

    def refuse_fork(self) -> None:
        if self.is_forked:
            raise RuntimeError(
                f"this node was opened before a fork, and stays with process {self._process}. Open it after the fork, "
                f"in one process: for gunicorn, use one worker with --threads, and no --preload. Further processes can "
                f"use a trio_raft.SyncClient"
            )

    def refuse_own_thread(self) -> None:
        """Raise RuntimeError if the node is waiting for this thread, so that a blocking call would deadlock."""
        if threading.current_thread() is self.bridge or is_worker_of(self.bridge.token) or self._is_reading():
            raise RuntimeError(
                "this call would wait for the node, which waits for the caller. A state machine, a log handler and a "
                "function for read or wait_for must not make it. Make it in another thread, and do not wait for that"
            )

    def _is_reading(self) -> bool:
        return self._reads is not None and threading.get_ident() in self._reads.threads

    def _call(
        self,
        function: Callable[[], Awaitable[T]],
        seconds: float | None,
        *,
        may_write: bool = False,
        until: Callable[[], bool] | None = None,
    ) -> T:
        self.refuse_fork()
        self.refuse_own_thread()
        refuse_trio()
        refuse_green_threads()  # Monkey-patching may have happened after the node's thread started.
        for run, thread in self._jobs.copy().items():
            if thread is threading.current_thread():
                function = partial(run, function)
                until = None  # The caller must learn if the job's end drops the call.
        with self._naming_failure():
            return call(self.bridge, function, timeout=seconds, may_write=may_write, until=until)

    @contextmanager
    def _naming_failure(self) -> Iterator[None]:
        try:
            yield
        except trio.ClosedResourceError:
            if (failure := self.failure) is None:
                raise
            raise trio.ClosedResourceError(f"the node has failed: {error_text(failure)}") from failure

    def _why_no_leader(self) -> str:
        return self._opened.value.statistics().why_no_leader

    def _why_write_is_late(self) -> str:
        return self._why_no_leader() or (WRITES_PAUSED if self._opened.value.writes_paused else "")


def _has_signal_handlers() -> bool:
    """Is any signal handler installed, apart from Python's own for Ctrl-C?

    A handler may call the node, which must not happen in the middle of a read.
    """
    return list(filter(callable, map(_handler_of, _SIGNALS))) not in ([], [signal.default_int_handler])


def refuse_trio() -> None:
    if trio.lowlevel.in_trio_run():
        raise RuntimeError("this call would block Trio's event loop. Use trio_raft.open_node instead")


async def in_doubt(function: Callable[[], Awaitable[T]]) -> T:
    """Await a write.  If it is cancelled, mark the Cancelled to say that the write may still take effect."""
    try:
        return await function()
    except trio.Cancelled as cancelled:
        note_in_doubt(cancelled)
        raise
