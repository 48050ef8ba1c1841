"""A transport that shows each message to the checks before it is sent.

House rule: the message is decoded from the bytes that are sent, with the production codec, and nothing is changed.
"""

from collections.abc import Callable, Collection, Sequence
from typing import Any

import attrs
import trio

from trio_raft._settings.names import host_and_port
from trio_raft._transport.frames import Frame, FrameDecoder
from trio_raft._types.messages import Hello, Message
from trio_raft.abc import Transport

MAX_BODY_BYTES = 1 << 24
"""The size limit for decoding a frame's body, in bytes; larger than any frame that a node sends."""

Watcher = Callable[[str, str, Message], object]
"""A callback for each message sent: (sender, receiver, message).  The receiver is empty on an inbound connection."""


@attrs.frozen(eq=False)
class WatchedTransport(Transport):
    """The transport of one node, with a function that is called with each message that the node sends."""

    inner: Transport
    node_id: str
    watch: Watcher

    async def dial(self, address: str) -> trio.abc.Stream:
        stream = await self.inner.dial(address)
        return _WatchedStream(stream, self, host_and_port(address).host)

    async def listen(self, address: str) -> Sequence[trio.abc.Listener[trio.abc.Stream]]:
        return [_WatchedListener(listener, self) for listener in await self.inner.listen(address)]

    def proven_names(self, stream: trio.abc.Stream) -> Collection[str] | None:
        return self.inner.proven_names(stream.inner if isinstance(stream, _WatchedStream) else stream)


class _WatchedListener(trio.abc.Listener[trio.abc.Stream]):
    def __init__(self, inner: trio.abc.Listener[trio.abc.Stream], transport: WatchedTransport) -> None:
        self._inner = inner
        self._transport = transport

    async def accept(self) -> trio.abc.Stream:
        return _WatchedStream(await self._inner.accept(), self._transport, "")

    async def aclose(self) -> None:
        await self._inner.aclose()


class _WatchedStream(trio.abc.Stream):
    """A stream wrapper that decodes the bytes which are sent, and passes each message to the transport's ``watch``."""

    def __init__(self, inner: trio.abc.Stream, transport: WatchedTransport, receiver: str) -> None:
        self._transport = transport
        self._receiver = receiver
        self._decoder = FrameDecoder(peer=transport.node_id, max_body=MAX_BODY_BYTES)
        self.inner = inner

    async def send_all(self, data: bytes | bytearray | memoryview) -> None:
        self._watch(bytes(data))
        await self.inner.send_all(data)

    def send_nowait(self, data: bytes | memoryview) -> int:
        """Send without waiting, and return the number of bytes sent; 0 if the wrapped stream has no ``send_nowait``."""
        send_nowait: Any = getattr(self.inner, "send_nowait", None)
        sent: int = 0 if send_nowait is None else send_nowait(data)
        self._watch(bytes(data[:sent]))
        return sent

    def _watch(self, data: bytes) -> None:
        self._decoder.feed(data)
        while (frame := self._decoder.next_frame()) is not None:
            if isinstance(frame, Frame):
                if isinstance(frame.message, Hello):
                    # An address may have passed to another server.
                    self._receiver = frame.message.receiver or self._receiver
                self._transport.watch(self._transport.node_id, self._receiver, frame.message)

    async def wait_send_all_might_not_block(self) -> None:
        await self.inner.wait_send_all_might_not_block()

    async def receive_some(self, max_bytes: int | None = None) -> bytes | bytearray:
        return await self.inner.receive_some(max_bytes)

    async def aclose(self) -> None:
        await self.inner.aclose()
