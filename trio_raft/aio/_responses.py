"""The responses of ``Middleware``, for errors and for probes.

House rule: a response shows only texts that the program has written for its callers.  Those of this package name
paths, hosts and keys.
"""

import json
import logging
from typing import Any

from trio_raft._errors import Rejected, http_status_of, leaves, one_line, request_writes, text_of
from trio_raft.aio._lifespan import Scope, Send

MAX_HELD_MESSAGES = 8
"""The most messages of a 500 response that are held back.  A framework's error page has two or three."""

_DETAILS = {
    422: "a value is invalid, or cannot be stored",
    503: "nothing was changed; try again",
    504: "a change may have been made, or may still be",
}


class ReplaceableResponse:
    """Forwards an application's response, but holds a 500 back until the application has ended.

    Starlette, also if it is only mounted, answers 500 before it raises the error.
    """

    def __init__(self, send: Send) -> None:
        self._send = send
        self._held: list[Any] = []
        self.has_begun = False
        """Has the server got a part of the response, or accepted a WebSocket?"""

    async def send(self, message: Any) -> None:
        is_500 = bool(self._held) or (message["type"] == "http.response.start" and message["status"] == 500)
        if is_500 and len(self._held) < MAX_HELD_MESSAGES:
            self._held.append(message)
            return
        await self.release()
        self.has_begun = True
        await self._send(message)

    async def release(self) -> None:
        """Send the messages that are held back."""
        while self._held:
            self.has_begun = True
            await self._send(self._held.pop(0))


def answer_for(error: Exception) -> tuple[int, str] | None:
    """The status and the text for the current request, which has ended with ``error``.  None for a bug."""
    errors = leaves(error)
    if any(http_status_of(each) == 500 for each in errors):
        return None
    # Of a task group's errors, an unknown outcome comes first, and a safe retry last.
    chosen = max(errors, key=lambda each: {504: 2, 503: 0}.get(http_status_of(each), 1))
    status = http_status_of(chosen)
    if status == 503 and request_writes.get():
        status = 504
    elif _is_programs_own(chosen):
        return status, text_of(chosen)
    if status not in _DETAILS:  # An ordinary refusal, whose text may quote the program's keys.
        return status, f"the request was refused: {type(chosen).__name__}"
    logging.getLogger("trio_raft").warning("a web request gets the status %d: %s", status, one_line(text_of(chosen)))
    return status, _DETAILS[status]


def _is_programs_own(error: BaseException) -> bool:
    kind = type(error)
    return kind is Rejected or (isinstance(error, Rejected) and kind.__module__.partition(".")[0] != "trio_raft")


def can_respond(scope: Scope) -> bool:
    """Does the server take an HTTP response?  For a WebSocket's handshake, that needs an extension of ASGI."""
    return scope["type"] == "http" or "websocket.http.response" in (scope.get("extensions") or {})


async def respond(scope: Scope, send: Send, status: int, detail: str) -> None:
    """Send a whole response, with the JSON body that FastAPI gives its own errors."""
    body = json.dumps({"detail": detail}).encode()
    headers = [
        (b"content-type", b"application/json"),
        (b"content-length", b"%d" % len(body)),
        (b"cache-control", b"no-store"),
    ]
    if status == 503:
        headers.append((b"retry-after", b"1"))
    kind = "http.response" if scope["type"] == "http" else "websocket.http.response"
    await send({"type": f"{kind}.start", "status": status, "headers": headers})
    await send({"type": f"{kind}.body", "body": b"" if scope.get("method") == "HEAD" else body})
