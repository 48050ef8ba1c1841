"""A client for programs without Trio: scripts, web applications such as Django's, notebooks.

``SyncClient`` runs a ``Client`` in a thread of its own, with a Trio run of its own.  Each call sends a task there and
waits for its end.  The thread starts with the first call.  So a client may be made while a module is imported, also in
a server that forks its workers afterwards.

House rule: only the client's thread touches the ``Client``.  Ctrl-C, and every other signal whose handler raises an
exception or closes the client, may arrive between any two steps of a call.
"""

import atexit
import math
import os
import threading
from collections.abc import Awaitable, Callable, Mapping
from contextlib import AbstractAsyncContextManager, suppress
from functools import partial
from types import TracebackType
from typing import Any, Generic, TypeVar, cast

import trio

from trio_raft._calls.command_key import CommandKey
from trio_raft._calls.session import SESSION_LIFETIME
from trio_raft._client.client import Answers, Client, open_client
from trio_raft._config import TLS, Timeouts
from trio_raft.abc import StateMachine

T = TypeVar("T")
CommandT = TypeVar("CommandT")
ResultT = TypeVar("ResultT")
QuestionT_contra = TypeVar("QuestionT_contra", contravariant=True)
AnswerT_co = TypeVar("AnswerT_co", covariant=True)
MachineT_co = TypeVar("MachineT_co", covariant=True)


class _Thread(threading.Thread):
    """Runs a ``Client``."""

    def __init__(self, open_one: Callable[[], AbstractAsyncContextManager[Client[Any]]]) -> None:
        super().__init__(name="trio_raft client", daemon=True)
        self._open = open_one
        self.started = threading.Event()
        """Set when the client is open, or when ``problem`` says why not."""
        self.problem: BaseException | None = None
        """Why the client failed."""
        self.client: Client[Any] | None = None
        self.token: trio.lowlevel.TrioToken | None = None
        self._end = trio.Event()
        self._must_end = False

    def run(self) -> None:
        try:
            trio.run(self._serve)
        except BaseException as error:
            self.problem = error
        finally:
            self.started.set()

    async def _serve(self) -> None:
        async with self._open() as self.client:
            self.token = trio.lowlevel.current_trio_token()
            self.started.set()
            # ``end`` sets it, and then looks for the token.
            if not self._must_end:
                await self._end.wait()

    def end(self) -> None:
        """Close the client soon.  Any thread may call this, at any moment."""
        self._must_end = True
        self.soon(self._end.set)

    def soon(self, function: Callable[[], object]) -> None:
        """Call a function in this thread, if it has begun to serve, and has not ended."""
        if self.token is not None:
            with suppress(trio.RunFinishedError):
                self.token.run_sync_soon(function)


class SyncClient(Generic[MachineT_co]):
    """Use a cluster without Trio: ``with SyncClient(members, "shop", Store) as client: client.propose(command)``.

    Many threads may use one client.  Without ``with``, call ``close`` at the end; otherwise the end of the program does
    it.

    Inside a Trio program, use ``open_client``.  In an asyncio program, call the methods in a thread
    (``asyncio.to_thread``), because they block.
    """

    def __init__(
        self,
        members: Mapping[str, str],
        cluster_id: str,
        machine: "type[MachineT_co]",
        *,
        tls: TLS | None = None,
        insecure: bool = False,
        timeouts: Timeouts | None = None,
    ) -> None:
        """Takes the arguments of ``open_client``.  They are checked by the first call, or by ``with``."""
        kind = cast("type[StateMachine[Any, Any]]", machine)
        self._open = partial(open_client, members, cluster_id, kind, tls=tls, insecure=insecure, timeouts=timeouts)
        self._lock = threading.RLock()
        """Held while the thread starts."""
        self._process = 0
        """The process in which the thread runs; 0 before it starts."""
        self._thread: _Thread | None = None
        self._is_closed = False

    def __enter__(self) -> "SyncClient[MachineT_co]":
        """Raises ConfigurationError."""
        self._start()
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, traceback: TracebackType | None
    ) -> None:
        self.close()

    def propose(
        self: "SyncClient[StateMachine[CommandT, ResultT]]",
        command: CommandT,
        *,
        key: CommandKey | None = None,
        timeout: float | None = None,
    ) -> ResultT:
        """Replicate a command, and return the state machine's result for it.  It is applied exactly once.

        With a ``key``, you may repeat the call after a timeout or a restart: see ``CommandKey``.

        Set a ``timeout``, in seconds: without one, this may wait for an hour if the whole cluster fails at that moment.

        Raises the errors of ``Client.propose``, and those of every call: ConfigurationError; RuntimeError in a process
        that was forked after the first call, and inside a Trio program; ``trio.ClosedResourceError``; and TimeoutError
        after ``timeout`` seconds.  After that, and after Ctrl-C, the command may still be applied, once.
        """
        return cast("ResultT", self._call(lambda client: client.propose(command, key=key), timeout))

    def new_key(self, *, lifetime: int = SESSION_LIFETIME, timeout: float | None = None) -> CommandKey:
        """Return a key for a command that must be applied once even if this program restarts: see ``CommandKey``.

        The key and its successors expire when none of them is used for ``lifetime`` seconds.  They outlive this client.

        Raises the errors of ``Client.new_key``, and those of every call: see ``propose``.
        """
        return self._call(lambda client: client.new_key(lifetime=lifetime), timeout)

    def release_key(self, key: CommandKey, *, timeout: float | None = None) -> None:
        """Let the cluster forget this key, and all others from the same ``new_key``, as ``Session.release_key`` does.

        Raises the errors of ``Client.release_key``, and those of every call: see ``propose``.
        """
        self._call(lambda client: client.release_key(key), timeout)

    def query(
        self: "SyncClient[Answers[QuestionT_contra, AnswerT_co]]",
        question: QuestionT_contra,
        *,
        timeout: float | None = None,
    ) -> AnswerT_co:
        """Return the answer of the state machine's ``query``.  It includes every write that completed before this call.

        Raises the errors of ``Client.query``, and those of every call: see ``propose``.
        """
        return cast("AnswerT_co", self._call(lambda client: client.query(question), timeout))

    def close(self) -> None:
        """End the client's thread, within a second or two.  Calls of other threads end.  Closing twice does no harm."""
        if self._process not in (0, os.getpid()):
            return  # The thread did not follow into this process.
        with self._lock:
            self._is_closed = True
            thread, self._thread = self._thread, None
        if thread is not None:
            atexit.unregister(self.close)
            thread.end()
            thread.join()

    # ------------------------------------------------------------------------------------ internal

    def _call(self, function: Callable[[Client[Any]], Awaitable[T]], timeout: float | None) -> T:
        thread, scope = self._start(), trio.CancelScope()
        try:
            return trio.from_thread.run(_carry_out, thread, function, timeout, scope, trio_token=thread.token)
        except (trio.RunFinishedError, trio.Cancelled):
            raise trio.ClosedResourceError("the client is closed") from thread.problem
        except BaseException:
            # If this is Ctrl-C, the call has not ended.
            thread.soon(scope.cancel)
            raise

    def _start(self) -> _Thread:
        """The thread, which is started if it does not run.  Raises what ``open_client`` raises."""
        # Without the lock: another thread may have held it at the fork, and it does not exist here.
        if self._process not in (0, os.getpid()):
            raise RuntimeError(
                f"this client belongs to process {self._process}, from which this one was forked. Make a client after "
                f"the fork, or make the first call after it"
            )
        with self._lock:
            thread = self._thread
            if thread is None and not self._is_closed:
                self._process, thread = os.getpid(), _Thread(self._open)
                try:
                    thread.start()
                    self._thread = thread
                except BaseException:
                    thread.end()  # After Ctrl-C, it may run.
                    raise
                # A thread like this one ends with the program; but first, the cluster may forget its session.
                atexit.register(self.close)
            if thread is not None:
                thread.started.wait()
                if thread.problem is not None:
                    self._thread, self._process = None, 0
                    atexit.unregister(self.close)
                    raise thread.problem
            # Now, because the handler of a signal may have closed it meanwhile.
            if thread is None or self._is_closed:
                self.close()
                raise trio.ClosedResourceError("the client is closed")
            return thread


async def _carry_out(
    thread: _Thread, function: Callable[[Client[Any]], Awaitable[T]], within: float | None, scope: trio.CancelScope
) -> T:
    client = cast("Client[Any]", thread.client)
    with scope, trio.move_on_after(math.inf if within is None else within):
        return await function(client)
    why = f" ({client.why_not_connected})" if client.why_not_connected else ""
    raise TimeoutError(f"the cluster has not answered within {within} s{why}; a command may still be applied")
