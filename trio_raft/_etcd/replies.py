"""What the gateway gives the HTTP server to send, and the store's errors as etcd's."""

import enum
import json
from collections.abc import Awaitable, Callable, Generator
from contextlib import contextmanager
from http import HTTPStatus
from typing import Protocol, TypeAlias

import attrs
import trio

from trio_raft.store import Conflict, LeaseLost, NoLeader, OutcomeUnknown, RaftError, StoreFull
from trio_raft.store._errors import UpgradeNeeded


class Send(Protocol):
    async def __call__(self, data: bytes, missing: int = 0, /) -> None:
        """Send a message of a stream as one HTTP chunk.  The next calls bring the ``missing`` bytes of it."""


@attrs.frozen
class Reply:
    """An HTTP response with a body of JSON."""

    body: bytes | Callable[[Send], Awaitable[None]]
    """A function makes a stream.  It is cancelled when the client has gone, and raises Refusal to disconnect it."""
    status: int = 200
    is_watch: bool = False
    """Such a stream may end after any message."""


Respond: TypeAlias = Callable[[str, str, bytes], Awaitable[Reply]]
"""Takes method, path and body.  It is cancelled when the client has gone."""


class Code(enum.IntEnum):
    """The status codes of gRPC, which etcd's errors carry."""

    UNKNOWN = 2
    INVALID_ARGUMENT = 3
    NOT_FOUND = 5
    PERMISSION_DENIED = 7
    RESOURCE_EXHAUSTED = 8
    FAILED_PRECONDITION = 9
    OUT_OF_RANGE = 11
    UNIMPLEMENTED = 12
    INTERNAL = 13
    UNAVAILABLE = 14


_STATUS = {
    Code.UNKNOWN: 500,
    Code.INVALID_ARGUMENT: 400,
    Code.NOT_FOUND: 404,
    Code.PERMISSION_DENIED: 403,
    Code.RESOURCE_EXHAUSTED: 429,
    Code.FAILED_PRECONDITION: 412,
    Code.OUT_OF_RANGE: 400,
    Code.UNIMPLEMENTED: 501,
    Code.INTERNAL: 500,
    Code.UNAVAILABLE: 503,
}


class Refusal(Exception):
    """An error as etcd reports it.  Clients match the text."""

    def __init__(self, code: Code, text: str, status: int = 0) -> None:
        super().__init__(text)
        self.code, self.status = code, status or _STATUS[code]

    def reply(self) -> Reply:
        return Reply(json.dumps({"error": str(self), "message": str(self), "code": self.code}).encode(), self.status)

    def in_stream(self) -> bytes:
        """The last message of a stream that has begun."""
        status = HTTPStatus(self.status)
        error = {"grpc_code": self.code, "http_code": status, "message": str(self), "http_status": status.phrase}
        return json.dumps({"error": error}).encode() + b"\n"


class HandshakeFailed(Exception):
    """The text is the cause.  It has nothing that the client chose, so that there are only a few such texts."""


def blocked(why: str) -> Refusal:
    """Not PERMISSION_DENIED, after which Patroni makes no request until it is restarted."""
    return Refusal(Code.FAILED_PRECONDITION, f"trio-raft: {why}", 403)


def unsupported(what: str) -> Refusal:
    """``what`` is a plural."""
    return Refusal(Code.UNIMPLEMENTED, f"trio-raft: {what} are not supported")


FAILURES = Refusal, RaftError, ValueError, trio.ClosedResourceError
"""What the gateway and the store raise.  A ValueError names a limit of a member."""

TIMED_OUT, STOPPED = "etcdserver: request timed out", "etcdserver: server stopped"

_ERRORS: list[tuple[type[Exception], Code, str]] = [
    (LeaseLost, Code.NOT_FOUND, "etcdserver: requested lease not found"),
    (Conflict, Code.INVALID_ARGUMENT, "etcdserver: key not found"),
    (StoreFull, Code.RESOURCE_EXHAUSTED, "etcdserver: mvcc: database space exceeded"),
    (NoLeader, Code.UNAVAILABLE, "etcdserver: no leader"),
    (OutcomeUnknown, Code.UNAVAILABLE, TIMED_OUT),
    (trio.ClosedResourceError, Code.UNAVAILABLE, STOPPED),
]


def request_seconds(election_timeout: float) -> float:
    """The time of one request.  It outlasts a failover, which takes up to two election timeouts."""
    return 5 + 2 * max(election_timeout, 1)


@contextmanager
def in_time(seconds: float) -> Generator[None]:
    """Give a request its time.  Raises Refusal if that has passed, and for all ``FAILURES``."""
    try:
        with trio.move_on_after(seconds):
            yield
            return
    except FAILURES as error:
        raise refusal_for(error) from None
    raise Refusal(Code.UNAVAILABLE, TIMED_OUT)


def refusal_for(error: Exception) -> Refusal:
    """``error`` is one of ``FAILURES``."""
    if isinstance(error, Refusal):
        return error
    for kind, code, text in _ERRORS:
        if isinstance(error, kind):
            return Refusal(code, text)
    is_callers = isinstance(error, ValueError) and not isinstance(error, UpgradeNeeded)
    return Refusal(Code.INVALID_ARGUMENT if is_callers else Code.UNAVAILABLE, f"trio-raft: {error}")
