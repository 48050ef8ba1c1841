"""What the gateway gives the HTTP server to send."""

import enum
import json
from collections.abc import Awaitable, Callable
from typing import TypeAlias

import attrs

Send: TypeAlias = Callable[[bytes], Awaitable[None]]
"""Sends one message of a stream as one HTTP chunk."""


@attrs.frozen
class Reply:
    """An HTTP response with a body of JSON."""

    body: bytes | Callable[[Send], Awaitable[None]]
    """A function makes a stream.  It is cancelled when the client has gone."""
    status: int = 200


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

    def __init__(self, code: Code, text: str) -> None:
        super().__init__(text)
        self.code, self.status = code, _STATUS[code]

    def reply(self) -> Reply:
        return Reply(json.dumps({"error": str(self), "message": str(self), "code": self.code}).encode(), self.status)
