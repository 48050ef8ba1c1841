"""The gateway's HTTP/1.1 server.  One task serves each connection, and nothing that happens there stops the node.

No ASGI server for Trio will do: they bound neither connections nor memory, and a request costs several times as much.
"""

import socket
import traceback
from collections.abc import Awaitable, Callable, Sequence
from contextlib import suppress
from http import HTTPStatus
from typing import Any

import trio

from trio_raft._etcd import grpc
from trio_raft._etcd.connections import LOOK_SECONDS, Connection, Connections, Phase, SparseLog, Stream, Turns
from trio_raft._etcd.http_parser import LARGE_READ, LARGEST_HEAD, Headers, Request, Requests
from trio_raft._etcd.replies import STOPPED, Code, HandshakeFailed, Refusal, Reply, Respond, Send

MOST_CONNECTIONS = 2048
"""Streams may take three quarters of the connections, so that leases can still be renewed."""

BODY_BYTES, SMALL_BODY = 64 << 20, 16 << 10
"""Of all bodies that are arriving or being answered.  Small ones do not count, so that large ones cannot block them."""

WORK_PER_REQUEST = 2 << 10
"""As how many bytes a request or a message of a stream counts in ``Turns``."""

_TCP_OPTIONS = {"TCP_NOTSENT_LOWAT": 64 << 10, "TCP_KEEPIDLE": 30, "TCP_KEEPINTVL": 10, "TCP_KEEPCNT": 3}
"""The kernel holds little for a reader that stalls, and notices within a minute that a watcher's machine is gone."""

_HEADS = {
    each.value: b"HTTP/1.1 %d %s\r\nContent-Type: application/json\r\n" % (each, each.phrase.encode())
    for each in HTTPStatus
}
_CLOSE = b"Connection: close\r\n"
_UNBUFFERED = b"X-Accel-Buffering: no\r\n"
"""Or nginx holds back the events of a watch until they fill a buffer."""
_TOO_MANY = "etcdserver: too many requests"


class Server:
    """``admit`` sees each new connection, and ``check`` the headers of each request.  Both may raise Refusal.

    ``admit`` may also raise HandshakeFailed.  It may return what responds on that connection in place of ``respond``.
    """

    def __init__(
        self,
        respond: Respond,
        *,
        admit: Callable[[Any], Awaitable[Respond | None]],
        check: Callable[[Headers], None],
        descriptors: int,
    ) -> None:
        self.respond, self.admit, self.check = respond, admit, check
        self.connections = Connections(min(MOST_CONNECTIONS, descriptors))
        # Apart, so that no request waits behind the messages of busy watches.
        self.turns, self.turns_of_streams, self.warn = Turns(), Turns(), SparseLog().warn
        self.body_bytes = self.streams = 0

    async def serve(self, listeners: Sequence[trio.abc.Listener[Any]]) -> None:
        """Runs until cancelled."""
        async with trio.open_nursery() as nursery:
            nursery.start_soon(self.turns.run)
            nursery.start_soon(self.turns_of_streams.run)
            nursery.start_soon(self.connections.close_late_and_abandoned)
            for listener in listeners:
                nursery.start_soon(self._accept, listener, nursery)

    async def _accept(self, listener: trio.abc.Listener[Any], nursery: trio.Nursery) -> None:
        """The listener bounds the connections of each turn.  In ``Turns``, each would wait for all requests."""
        while True:
            try:
                stream = await listener.accept()
            except OSError as error:
                self.warn("cannot accept a connection: %s", error.strerror)
                await trio.sleep(LOOK_SECONDS)
                continue
            if len(self.connections.open) >= self.connections.limit:
                self.warn("all %s connections are in use; closing idle ones", self.connections.limit)
                await trio.lowlevel.checkpoint()  # A socket is closed by its task, so one more must not come at once.
            connection = Connection(stream)
            if self.connections.make_room():
                self.connections.open.add(connection)
            else:
                connection.scope.cancel()
            nursery.start_soon(self._handle, connection)

    async def _handle(self, connection: Connection) -> None:
        conversation = _Conversation(self, connection)
        try:
            with connection.scope:
                await conversation.run()
        except* (trio.BrokenResourceError, trio.ClosedResourceError, OSError):
            pass
        except* Exception as errors:
            self.report(errors)
        finally:
            self.body_bytes -= conversation.body_bytes
            self.connections.close(connection)
            await trio.aclose_forcefully(connection.stream)  # type: ignore[arg-type]

    def report(self, error: BaseException) -> None:
        """Without the error's text, which may quote keys and values."""
        while inner := getattr(error, "exceptions", None):
            error = inner[0]
        places = [f"{frame.f_code.co_qualname}:{line}" for frame, line in traceback.walk_tb(error.__traceback__)]
        self.warn("a request failed with %s in %s; please report this", type(error).__name__, " ".join(places[-4:]))


class _Conversation:
    """The requests of one connection, one after the other."""

    def __init__(self, server: Server, connection: Connection) -> None:
        self._server, self._connection = server, connection
        self._stream: Stream = connection.stream
        self._requests, self._respond = Requests(server.check), server.respond
        self._is_sending, self._missing = False, 0
        """Is a send unfinished; and the bytes that the last message of a stream lacks."""
        self.body_bytes = 0
        """Its part of the server's."""

    async def run(self) -> None:
        await trio.lowlevel.checkpoint_if_cancelled()
        self._stream.socket.setsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1)
        for name, value in _TCP_OPTIONS.items():
            with suppress(AttributeError, OSError):
                self._stream.socket.setsockopt(socket.IPPROTO_TCP, getattr(socket, name), value)
        peer = self._stream.peer_name
        refused = "the connection"
        try:
            self._respond = await self._server.admit(self._stream) or self._respond
            refused = "a request"
            await self._answer_all(peer)
        except HandshakeFailed as cause:
            self._server.warn("the TLS handshake of %s failed: %s", peer, cause, kind=str(cause))
            return
        except Refusal as refusal:
            self._server.warn(
                f"refused {refused} of %s with status {refusal.status}: %s", peer, refusal, kind=refusal.code
            )
            self._requests.body.clear()
            self._hold(0)
            await self._send_reply(refusal.reply(), None)
        # To close with unread input would reset the connection, and the client might lose the answer.
        self._connection.enter(Phase.CLOSE)
        socket.socket.shutdown(self._stream.socket, socket.SHUT_WR)  # That of ``SSLSocket`` would end TLS.
        while discarded := await self._stream.receive_some(LARGE_READ):
            await self._server.turns.wait(len(discarded))

    async def _answer_all(self, peer: str) -> None:
        """Raises Refusal."""
        self._connection.enter(Phase.REQUEST)
        first = await self._receive()
        if first.startswith(grpc.PREFACE[:4]):
            self._server.warn(f"refused %s: {grpc.TEXT}", peer)
            await self._refuse_grpc(first)
            return
        self._requests.feed(first)
        while await self._answer_next():
            pass

    async def _refuse_grpc(self, received: bytes) -> None:
        await self._send(grpc.GREETING)
        while not grpc.has_call(received) and len(received) < LARGEST_HEAD:
            received += await self._receive()
        await self._send(grpc.REFUSAL)

    # ------------------------------------------------------------------------------------ requests

    async def _receive(self) -> bytes:
        if not (data := await self._stream.receive_some(self._requests.wanted)):
            raise trio.BrokenResourceError
        await self._server.turns.wait(len(data))
        return data

    async def _next_request(self) -> Request:
        """Raises Refusal."""
        requests = self._requests
        while not requests.complete:
            self._hold(len(requests.body))
            if requests.is_arriving and self._connection.phase is Phase.IDLE:
                self._connection.enter(Phase.REQUEST)
            if requests.expects_continue:
                requests.expects_continue = False
                await self._send(b"HTTP/1.1 100 Continue\r\n\r\n")
            requests.feed(await self._receive())
        if isinstance(request := requests.complete.popleft(), Refusal):
            raise request
        self._hold(len(request.body))
        return request

    def _hold(self, size: int) -> None:
        """Account for the body.  Raises Refusal."""
        if more := (size if size > SMALL_BODY else 0) - self.body_bytes:
            if self._server.body_bytes + more > BODY_BYTES:
                raise Refusal(Code.RESOURCE_EXHAUSTED, _TOO_MANY)
            self._server.body_bytes += more
            self.body_bytes += more

    async def _answer_next(self) -> bool:
        """Returns whether the connection stays open."""
        request = await self._next_request()
        self._connection.enter(Phase.ANSWER)
        await self._send_reply(await self._reply_to(request), request)
        self._connection.enter(Phase.IDLE)
        return request.keep_alive

    async def _reply_to(self, request: Request) -> Reply:
        server = self._server
        try:
            await server.turns.wait(WORK_PER_REQUEST + len(request.body))
            return await self._respond(
                "GET" if request.method == "HEAD" else request.method, request.path, request.body
            )
        except Exception as error:
            server.report(error)
            return Refusal(Code.INTERNAL, "the request failed; see the member's log").reply()

    # ------------------------------------------------------------------------------------ responses

    async def _send(self, data: bytes) -> None:
        if (sent := self._stream.send_nowait(data)) < len(data):
            self._is_sending = True
            with self._server.connections.unread(self._connection, len(data)):
                await self._stream.send_all(memoryview(data)[sent:])
            self._is_sending = False

    async def _send_reply(self, reply: Reply, request: Request | None) -> None:
        head = _HEADS[reply.status] + (b"" if request and request.keep_alive else _CLOSE)
        is_head = request is not None and request.method == "HEAD"
        if isinstance(body := reply.body, bytes):
            await self._send(b"%sContent-Length: %d\r\n\r\n%s" % (head, len(body), b"" if is_head else body))
        elif is_head:
            await self._send(head + b"\r\n")
        else:
            await self._send_stream(head, body, is_chunked=request is not None and not request.is_http_1_0)

    async def _send_stream(self, head: bytes, produce: Callable[[Send], Awaitable[None]], *, is_chunked: bool) -> None:
        server = self._server

        async def send(data: bytes, missing: int = 0) -> None:
            await trio.lowlevel.checkpoint()
            size, self._missing = b"" if self._missing else b"%x\r\n" % (len(data) + missing), missing
            await self._send(b"".join([size, data, b"" if missing else b"\r\n"]) if is_chunked else data)
            if not missing:
                await server.turns_of_streams.wait(WORK_PER_REQUEST + len(data) // 16)  # They are only copied.

        if server.streams >= server.connections.limit * 3 // 4:
            raise Refusal(Code.RESOURCE_EXHAUSTED, _TOO_MANY)
        server.streams += 1
        try:
            await self._send(head + _UNBUFFERED + (b"Transfer-Encoding: chunked\r\n\r\n" if is_chunked else b"\r\n"))
            await produce(send)
        except Refusal as error:  # It is too late for a status.
            raise trio.BrokenResourceError from error
        except trio.Cancelled:
            if not (self._is_sending or self._missing or self._connection.scope.cancel_called):  # The member stops.
                last = Refusal(Code.UNAVAILABLE, STOPPED).in_stream()
                with suppress(trio.BrokenResourceError, trio.ClosedResourceError):
                    self._stream.send_nowait(_chunk(last) + _chunk(b"") if is_chunked else last)
            raise
        finally:
            server.streams -= 1
        if is_chunked:
            await self._send(_chunk(b""))


def _chunk(message: bytes) -> bytes:
    """An empty one ends the stream."""
    return b"%x\r\n%s\r\n" % (len(message), message)
