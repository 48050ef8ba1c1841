"""``SyncClient`` when signals interrupt its calls.  Its clients here belong to no cluster.

The handlers raise exceptions of their own: Ctrl-C would end the test run if it came too late.
"""

import signal
import threading
from collections.abc import AsyncIterator, Awaitable, Callable, Iterator
from contextlib import asynccontextmanager
from typing import Any

import pytest
import trio

import trio_raft
from trio_raft import SyncClient
from trio_raft._calls.machine_types import CallCodecs
from trio_raft._client import sync as module
from trio_raft._client.client import settings_of
from trio_raft._client.members import Members
from trio_raft._runtime.threads import client_environment

pytestmark = pytest.mark.real_clock

PATIENCE = 20
"""Seconds after which a call is taken for hung."""


class Question(trio_raft.StateMachine[int, int]):
    def apply(self, entry: trio_raft.Committed[int]) -> int:
        return entry.command

    def query(self, question: int) -> int:
        return question


class Interrupted(BaseException):
    """Raised by the handler of a signal, as KeyboardInterrupt is."""


class Handler:
    """Handles the signal once.  Each test has its own, because the thread of the last test may still send."""

    def __init__(self, function: Callable[[], object]) -> None:
        self.function = function
        self._is_due = False
        self._has_run = False

    def __call__(self, *_: object) -> None:
        if self._is_due and not self._has_run:
            self._has_run = True
            self.function()

    async def interrupt(self) -> None:
        """Send the signal to the thread that runs the test, until it is handled.

        Python does not wake for a signal that arrives just before the thread blocks on a lock.
        """
        self._is_due = True
        while not self._has_run:
            signal.pthread_kill(threading.main_thread().ident or 0, signal.SIGUSR1)
            await trio.sleep(0.01)


def raise_interrupted() -> None:
    raise Interrupted


@pytest.fixture
def handler() -> Iterator[Handler]:
    handler = Handler(raise_interrupted)
    signal.signal(signal.SIGUSR1, handler)
    yield handler
    signal.signal(signal.SIGUSR1, Handler(raise_interrupted))  # The default would end the process at a late signal.


class FakeClient(trio_raft.Client[Question]):
    """Calls a function for each question, and never connects."""

    def __init__(self, query: Callable[[int], Awaitable[int]]) -> None:
        config = settings_of(["127.0.0.1:1"], "none", None, trio_raft.Timeouts(), insecure=False)
        codecs = CallCodecs.of(Question)
        super().__init__(Members(config, trio_raft.TCPTransport(), client_environment(), codecs), codecs)
        self.query = query


async def give_back(question: int) -> int:
    await trio.lowlevel.checkpoint()
    return question


def make_client(
    monkeypatch: pytest.MonkeyPatch,
    *,
    query: Callable[[int], Awaitable[int]] = give_back,
    opening: Callable[[], Awaitable[object]] = trio.lowlevel.checkpoint,
) -> SyncClient[Question]:
    @asynccontextmanager
    async def open_fake(*_: object, **_settings: object) -> AsyncIterator[Any]:
        await opening()
        yield FakeClient(query)

    monkeypatch.setattr(module, "open_client", open_fake)
    return SyncClient({"n1": "127.0.0.1:1"}, "none", Question)


def ends(function: Callable[[], object]) -> bool:
    """Does this call end?"""
    thread = threading.Thread(target=function, daemon=True)
    thread.start()
    thread.join(PATIENCE)
    return not thread.is_alive()


def test_interrupted_start(monkeypatch: pytest.MonkeyPatch, handler: Handler) -> None:
    """If Ctrl-C interrupts the first call while the client is being opened, the client can be closed all the same."""

    async def open_slowly() -> None:
        await handler.interrupt()
        await trio.sleep_forever()

    client = make_client(monkeypatch, opening=open_slowly)
    with pytest.raises(Interrupted):
        client.query(1)
    assert ends(client.close)


def test_interrupted_call(monkeypatch: pytest.MonkeyPatch, handler: Handler) -> None:
    """Ctrl-C cancels the call that it interrupts.  Otherwise a command could be sent much later."""
    cancelled = threading.Event()

    async def wait_for_ever(question: int) -> int:
        if not question:
            try:
                await handler.interrupt()
                await trio.sleep_forever()
            finally:
                cancelled.set()
        return question

    client = make_client(monkeypatch, query=wait_for_ever)
    with pytest.raises(Interrupted):
        client.query(0)
    assert cancelled.wait(PATIENCE)
    assert client.query(1) == 1
    client.close()


def test_closed_by_the_handler_of_a_signal(monkeypatch: pytest.MonkeyPatch, handler: Handler) -> None:
    """The handler of SIGTERM may close the client, whatever the interrupted call does at that moment."""

    async def open_slowly() -> None:
        await handler.interrupt()
        await trio.sleep(0.1)

    client = make_client(monkeypatch, opening=open_slowly)
    handler.function = client.close
    with pytest.raises(trio.ClosedResourceError):
        client.query(1)


def test_client_that_fails(monkeypatch: pytest.MonkeyPatch) -> None:
    """If the client's thread has failed, the exception of the block still leaves it."""

    client = make_client(monkeypatch)
    with pytest.raises(KeyError, match="mine"), client:
        thread = client._client.get().bridge
        thread.soon(lambda: 1 // 0)
        thread.join()
        raise KeyError("mine")


def test_client_that_cannot_be_opened(monkeypatch: pytest.MonkeyPatch) -> None:
    """Each call tries to open the client again and raises the new error, until the client is closed."""
    problems = iter(["first", "second"])

    def fail() -> None:
        raise OSError(next(problems))

    client = SyncClient({"n1": "127.0.0.1:1"}, "demo", Question)
    monkeypatch.setattr(client._client, "_open", fail)
    for problem in ("first", "second"):
        with pytest.raises(OSError, match=problem):
            client.propose(1)
    client.close()
    with pytest.raises(trio.ClosedResourceError):
        client.propose(1)
