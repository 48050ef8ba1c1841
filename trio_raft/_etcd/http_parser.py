"""Turns the bytes of one connection into HTTP requests, with httptools.  Does no I/O."""

from collections import deque
from collections.abc import Callable
from typing import NamedTuple, TypeAlias

import httptools

from trio_raft._etcd.replies import Code, Refusal

MAX_HEAD_BYTES, MAX_BODY_BYTES = 16 << 10, 2 << 20
"""The size limits of a request's headers and body, in bytes.  The headers are measured only to within one read."""

SMALL_READ, LARGE_READ = 4 << 10, 64 << 10
"""The least and most bytes to ask a socket for.  Only bodies get large reads, so few pipelined requests pile up."""

Headers: TypeAlias = dict[bytes, bytes]
"""A request's headers, by lower-case name.  For header checks, the extra key ``:version`` has the HTTP version."""


class Request(NamedTuple):
    method: str
    path: str
    body: bytes
    keep_alive: bool
    is_http_1_0: bool


class RequestParser:
    """An incremental parser for the HTTP requests of one connection.

    ``check`` is called with the headers of each request before its body is parsed, and may raise Refusal.
    """

    def __init__(self, check: Callable[[Headers], None]) -> None:
        self.complete: deque[Request | Refusal] = deque()
        """The parsed requests that are not answered yet.  A Refusal stands for a bad request; nothing follows it."""
        self.body = bytearray()
        """The part of the current request's body that has arrived so far."""
        self.is_arriving = False
        self.expects_continue = False
        self._check = check
        self._parser = httptools.HttpRequestParser(self)
        self._target = b""
        self._headers: Headers = {}
        self._length = 0
        self._head_bytes = 0
        """Bytes received since the last complete headers, body data or request, to limit the size of headers.

        Trailers and chunk extensions count too.
        """

    @property
    def wanted(self) -> int:
        """How many bytes to read next."""
        return min(max(self._length - len(self.body), SMALL_READ), LARGE_READ)

    def feed(self, data: bytes) -> None:
        self._head_bytes += len(data)
        try:
            while data:
                data = self._parse(data)
        except httptools.HttpParserError as error:
            cause = error.__context__
            malformed = Refusal(Code.INVALID_ARGUMENT, f"this is no request of HTTP/1.1: {error}")
            self.complete.append(cause if isinstance(cause, Refusal) else malformed)
        if self._head_bytes > MAX_HEAD_BYTES:
            self.complete.append(Refusal(Code.INVALID_ARGUMENT, f"the headers exceed {MAX_HEAD_BYTES >> 10} KiB", 431))

    def _parse(self, data: bytes) -> bytes:
        """Feed ``data`` to the parser.  Returns b"", or the bytes to parse again after ignoring an ``Upgrade``."""
        try:
            self._parser.feed_data(data)
        except httptools.HttpParserUpgrade as upgrade:
            # Java and ``curl --http2`` offer an upgrade.  To ignore it, the parser must see the head without it.
            parser, self._parser = self._parser, httptools.HttpRequestParser(self)
            line = b"%s %s HTTP/%s" % (parser.get_method(), self._target, parser.get_http_version().encode())
            headers = [b"%s: %s" % each for each in self._headers.items() if each[0] != b"upgrade"]
            return b"\r\n".join([line, *headers, b"", data[upgrade.args[0] :]])
        return b""

    # ------------------------------------------------------------------------------------ called by the parser

    def on_message_begin(self) -> None:
        self._target, self._headers, self.is_arriving = b"", {}, True

    def on_url(self, part: bytes) -> None:
        self._target += part

    def on_header(self, name: bytes, value: bytes) -> None:
        self._headers[name.lower()] = value

    def on_headers_complete(self) -> None:
        self._check(self._headers | {b":version": self._parser.get_http_version().encode()})
        if self._parser.get_method() == b"CONNECT":
            raise Refusal(Code.UNIMPLEMENTED, "this is no proxy", 405)
        self._head_bytes, self._length = 0, int(self._headers.get(b"content-length", 0))
        _check_size(self._length)
        expected = self._headers.get(b"expect", b"").lower()
        self.expects_continue = expected == b"100-continue" and self._parser.get_http_version() == "1.1"

    def on_body(self, part: bytes) -> None:
        self._head_bytes = 0
        self.body += part
        _check_size(len(self.body))

    def on_message_complete(self) -> None:
        parser, target = self._parser, self._target
        if parser.should_upgrade():
            return
        path = target.partition(b"?")[0] if target.startswith(b"/") else httptools.parse_url(target).path or b"/"
        is_old = parser.get_http_version() != "1.1"
        keep_alive = parser.should_keep_alive() and not is_old
        method = parser.get_method().decode()
        self.complete.append(Request(method, path.decode("latin-1"), bytes(self.body), keep_alive, is_old))
        self.body.clear()
        self._head_bytes = self._length = 0
        self.is_arriving = self.expects_continue = False


def _check_size(body_bytes: int) -> None:
    if body_bytes > MAX_BODY_BYTES:
        raise Refusal(Code.INVALID_ARGUMENT, "etcdserver: request is too large", 413)
