"""Conformance tests for a transport of your own.  They need pytest-trio.

Derive a test class, and add fixtures for the transport and an address::

    @pytest.mark.trio
    class TestMyTransport(TransportConformance):
        @pytest.fixture
        def transport(self):
            return MyTransport()

        @pytest.fixture
        def address(self):
            return "127.0.0.1:7199"

The address must be free.  Each test takes a few seconds at most, also on real time.

Where does a transport with a handshake of its own, such as TLS, do it?  On the dialling side in ``dial``.  On the
accepting side when the stream is first used, as ``trio.SSLListener`` does, and never in ``accept``: there one silent
connection would keep all others waiting.

House rule: the tests use only the contract of ``trio_raft.abc.Transport`` and of Trio's streams.
"""

import types
from collections.abc import AsyncIterator, Coroutine, Generator
from contextlib import asynccontextmanager, suppress
from itertools import count
from typing import Any, TypeVar, cast

import trio

from trio_raft._runtime.environment import TrioClock
from trio_raft.abc import Transport
from trio_raft.testing._conformance.expectations import NotConforming, expect

TIMEOUT_SECONDS = 10.0
"""Time limit of one test."""

LARGE_BYTES = 3 << 20
"""The size of a test payload that is too large for the buffers of a connection."""

SILENT_PEERS = 12
"""How many peers connect and stay silent: enough to fail the test if ``accept`` waits a second for each."""

ResultT = TypeVar("ResultT")

Ends = tuple[trio.abc.Stream, trio.abc.Stream]
"""The two streams of one connection: (the dialling end, the accepting end)."""


class TransportConformance:
    """A base class with pytest tests that check your own transport against the contract of ``Transport``.

    Derive a class with a name like ``TestMyTransport``, and give it fixtures ``transport`` and ``address``.
    """

    async def test_bytes_arrive_both_ways(self, transport: Transport, address: str) -> None:
        """Each end receives what the other one sends."""
        async with _connection(transport, address) as (dialled, accepted):
            await dialled.send_all(b"question")
            expect("what was accepted", await _receive(accepted, 8), b"question")
            await accepted.send_all(b"answer")
            expect("what was dialled", await _receive(dialled, 6), b"answer")

    async def test_order_is_kept(self, transport: Transport, address: str) -> None:
        """Large data arrives complete and in order, in both directions at once."""
        data = b"".join(number.to_bytes(4, "big") for number in range(LARGE_BYTES // 4))
        async with _connection(transport, address) as ends, trio.open_nursery() as nursery:
            for end in ends:
                nursery.start_soon(end.send_all, data)
                nursery.start_soon(_expect_received, end, data)

    async def test_end_is_received_last(self, transport: Transport, address: str) -> None:
        """After a close, the other end receives all data, then the end of the stream."""
        async with _connection(transport, address) as (dialled, accepted):
            await dialled.send_all(b"last words")
            await dialled.aclose()
            expect("what was sent", await _receive(accepted, 10), b"last words")
            expect("the end", await accepted.receive_some(100), b"")

    async def test_lost_peer_is_noticed(self, transport: Transport, address: str) -> None:
        """A task that reads from a connection notices when the other end is closed forcefully."""
        async with _connection(transport, address) as (dialled, accepted):
            await trio.aclose_forcefully(accepted)
            with suppress(trio.BrokenResourceError):
                expect("the end", await dialled.receive_some(100), b"")

    async def test_closed_stream_refuses(self, transport: Transport, address: str) -> None:
        """A closed stream raises ClosedResourceError."""
        async with _connection(transport, address) as (dialled, _):
            await dialled.aclose()
            try:
                await dialled.send_all(b"too late")
            except trio.ClosedResourceError:
                return
            raise NotConforming("send_all succeeded on a closed stream; expected trio.ClosedResourceError")

    async def test_connections_are_separate(self, transport: Transport, address: str) -> None:
        """Several connections do not mix their data, and a blocked one does not delay the others."""
        async with _listening(transport, address) as listener:
            ends = [await _connect(transport, address, listener) for _ in range(3)]
            with _time_limit():
                async with trio.open_nursery() as nursery:
                    nursery.start_soon(ends[0][0].send_all, bytes(LARGE_BYTES))
                    for number, (dialled, accepted) in enumerate(ends[1:]):
                        await dialled.send_all(b"%d" % number)
                        expect("a connection's byte", await _receive(accepted, 1), b"%d" % number)
                    nursery.cancel_scope.cancel()
            for dialled, accepted in ends:
                await trio.aclose_forcefully(dialled)
                await trio.aclose_forcefully(accepted)

    async def test_proven_names(self, transport: Transport, address: str) -> None:
        """``proven_names`` returns the names in the peer's certificate at both ends, or None at both."""
        async with _connection(transport, address) as ends:
            names = [transport.proven_names(end) for end in ends]
        if names != [None, None] and not all(names):
            raise NotConforming(f"proven_names must return names at both ends, or None; got {names}")

    async def test_dial_without_listener(self, transport: Transport, address: str) -> None:
        """Dialling an address without a listener raises OSError or BrokenResourceError."""
        with _time_limit() as scope:
            try:
                await transport.dial(address)
            except (OSError, trio.BrokenResourceError):
                return
        if scope.cancelled_caught:
            raise NotConforming(f"dialling {address} without a listener took longer than {TIMEOUT_SECONDS} s")
        raise NotConforming(f"dialling {address} without a listener succeeded")

    async def test_listen_at_used_address(self, transport: Transport, address: str) -> None:
        """Listening at an address in use raises OSError."""
        async with _listening(transport, address):
            try:
                listeners = await transport.listen(address)
            except OSError:
                return
            for listener in listeners:
                await listener.aclose()
            raise NotConforming(f"listening at {address} succeeded although the address was in use; expected OSError")

    async def test_listen_again(self, transport: Transport, address: str) -> None:
        """After a listener was closed, its address can be used again at once, as by a node that restarts."""
        for _ in range(2):
            async with _connection(transport, address) as (dialled, accepted):
                await dialled.send_all(b"x")
                expect("a byte", await _receive(accepted, 1), b"x")

    async def test_cancelled_accept(self, transport: Transport, address: str) -> None:
        """A cancelled ``accept`` loses no connection that is dialled later."""
        async with _listening(transport, address) as listener:
            with trio.CancelScope() as scope:
                scope.cancel()
                await listener.accept()
            dialled, accepted = await _connect(transport, address, listener)
            await dialled.send_all(b"x")
            expect("a byte", await _receive(accepted, 1), b"x")
            await trio.aclose_forcefully(dialled)
            await trio.aclose_forcefully(accepted)

    async def test_silent_connection(self, transport: Transport, address: str) -> None:
        """A peer that hangs while connecting, or sends nothing afterwards, does not block other connections."""
        silence_matters = False
        async with _listening(transport, address) as listener, trio.open_nursery() as nursery:
            nursery.start_soon(trio.serve_listeners, _echo, [listener])
            for steps in count(1):
                peers = [_StoppedPeer(steps) for _ in range(SILENT_PEERS)]
                for peer in peers:
                    nursery.start_soon(peer.dial, transport, address)
                try:
                    with _time_limit() as limit:
                        for peer in peers:
                            await peer.stopped.wait()
                        dialled = await transport.dial(address)
                        await _use(dialled)
                        await trio.aclose_forcefully(dialled)
                finally:
                    for peer in peers:
                        peer.goes_on.set()
                silence_matters = limit.cancelled_caught
                if silence_matters or all(peer.connected for peer in peers):
                    break
            nursery.cancel_scope.cancel()
        if silence_matters:
            raise NotConforming("while some peers say nothing, no other can connect. Does accept() wait for the peer?")


# ------------------------------------------------------------------------------------ helpers


@asynccontextmanager
async def _listening(transport: Transport, address: str) -> AsyncIterator[trio.abc.Listener[trio.abc.Stream]]:
    listeners = await transport.listen(address)
    try:
        yield listeners[0]
    finally:
        for listener in listeners:
            await trio.aclose_forcefully(listener)


@asynccontextmanager
async def _connection(transport: Transport, address: str) -> AsyncIterator[Ends]:
    """Yield both ends of a new connection.  Raises NotConforming if the block exceeds the test's time limit."""
    async with _listening(transport, address) as listener:
        dialled, accepted = await _connect(transport, address, listener)
        try:
            with _time_limit() as scope:
                yield dialled, accepted
        finally:
            await trio.aclose_forcefully(dialled)
            await trio.aclose_forcefully(accepted)
        if scope.cancelled_caught:
            raise NotConforming(f"the test did not finish within {TIMEOUT_SECONDS:g} s")


async def _connect(transport: Transport, address: str, listener: trio.abc.Listener[trio.abc.Stream]) -> Ends:
    """Connect, and use both ends at once: the transport may have a handshake that needs both."""
    found: list[trio.abc.Stream] = []

    async def accept() -> None:
        found.append(await listener.accept())
        await _echo(found[0])

    with _time_limit():
        async with trio.open_nursery() as nursery:
            nursery.start_soon(accept)
            dialled = await transport.dial(address)
            await _use(dialled)
        return dialled, found[0]
    raise NotConforming(f"no connection to {address} within {TIMEOUT_SECONDS:g} s")


async def _use(dialled: trio.abc.Stream) -> None:
    """Exchange one byte with ``_echo`` at the other end."""
    await dialled.send_all(b"?")
    expect("the first byte", await _receive(dialled, 1), b"?")


async def _echo(accepted: trio.abc.Stream) -> None:
    with suppress(trio.BrokenResourceError):
        await accepted.send_all(await _receive(accepted, 1))


class _StoppedPeer:
    """A peer that dials and then freezes like a hung process: at a chosen await in ``dial``, or once connected."""

    def __init__(self, steps: int) -> None:
        self.connected = False
        """Whether the transport's ``dial`` ended before this peer froze."""
        self.stopped = trio.Event()
        self.goes_on = trio.Event()
        self._steps = steps
        """How many times the transport's ``dial`` may yield to the event loop before this peer freezes."""

    async def dial(self, transport: Transport, address: str) -> None:
        try:
            stream = await self._run(transport.dial(address))
        except (OSError, trio.BrokenResourceError):
            return
        finally:
            self.connected = not self.stopped.is_set()
            self.stopped.set()
        await self.goes_on.wait()
        await trio.aclose_forcefully(stream)

    async def _stand_still(self) -> None:
        self.stopped.set()
        # Shielded: the frozen coroutine may be inside a cancelled scope, and must not notice that it was frozen.
        with trio.CancelScope(shield=True):
            await self.goes_on.wait()

    @types.coroutine
    def _run(self, coroutine: Coroutine[Any, Any, ResultT]) -> Generator[Any, Any, ResultT]:
        """Await ``coroutine``, but freeze it after it has yielded ``_steps`` times, until ``goes_on`` is set."""
        result: Any = None
        step = 0
        while True:
            try:
                waits_for = coroutine.send(result)
            except StopIteration as end:
                return cast("ResultT", end.value)
            result = yield waits_for
            step += 1
            if step == self._steps:
                yield from self._stand_still()


async def _receive(stream: trio.abc.Stream, size: int) -> bytes:
    """Receive ``size`` bytes, or fewer if the stream ends."""
    data = b""
    while len(data) < size:
        more = await stream.receive_some(size - len(data))
        if not more:
            break
        data += more
    return data


async def _expect_received(stream: trio.abc.Stream, data: bytes) -> None:
    received = bytearray()
    while len(received) < len(data):
        more = await stream.receive_some()
        if not more:
            break
        received += more
    if bytes(received) != data:
        raise NotConforming(f"sent {len(data)} bytes, but received {len(received)} or different ones")


def _time_limit() -> trio.CancelScope:
    return TrioClock().move_on_after(TIMEOUT_SECONDS)
