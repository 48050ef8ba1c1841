"""ASGI's lifespan protocol, for a resource that must be open around an application's own lifespan.

House rule: the server hears the application's last message only when the resource has closed, because the server may
then end the process.
"""

import asyncio
import logging
import sys
import threading
import traceback
from collections.abc import Awaitable, Callable, MutableMapping
from contextlib import AbstractAsyncContextManager
from typing import Any, TypeAlias

from trio_raft._errors import RaftError

Scope: TypeAlias = MutableMapping[str, Any]
Receive: TypeAlias = Callable[[], Awaitable[Any]]
Send: TypeAlias = Callable[[Any], Awaitable[None]]
Application: TypeAlias = Callable[[Any, Any, Any], Awaitable[None]]
"""``await application(scope, receive, send)``.  Each framework has types of its own for the three."""


class Lifespan:
    """One run of the lifespan protocol, between a server and an application that may not support it."""

    def __init__(self, app: Application, scope: Scope, receive: Receive, send: Send) -> None:
        self._app = app
        self._scope = scope
        self._from_server = receive
        self._to_server = send
        self._has_read_startup = False
        self._has_started = False
        self._is_stopping = False
        self._failure: Any = None
        """The application's message that its startup or shutdown has failed, if it has sent one."""

    async def run(self, resource: AbstractAsyncContextManager[object]) -> None:
        """Run the application's lifespan inside ``resource``.  If either fails while the server serves, exit."""
        await self._from_server()
        try:
            async with resource:
                app_error = await self._run_app()  # Not raised here, so that the node closes gracefully.
        except Exception as error:
            await self._fail(_description(error))
            raise
        if self._failure is not None:
            await self._fail(self._failure.get("message", ""))
        elif app_error is not None:
            await self._fail(_description(app_error))
        else:
            await self._to_server({"type": "lifespan.shutdown.complete"})
        if app_error is not None:
            raise app_error

    async def _run_app(self) -> Exception | None:
        """Return when the server stops, or when the application's lifespan fails.  The result is its error."""
        try:
            await self._app(self._scope, self._receive, self._send)
        except Exception as error:
            if self._has_started or self._failure is not None:
                return error
            # ASGI takes an exception without a message to mean that the application has no lifespan, as Django.
            if self._has_read_startup:
                logging.getLogger("trio_raft").warning("the application starts without its lifespan", exc_info=error)
        if self._failure is None and not self._has_started:
            await self._send({"type": "lifespan.startup.complete"})
        if self._failure is None and not self._is_stopping:
            await self._wait_for_shutdown()
        return None

    async def _receive(self) -> Any:
        if self._has_read_startup:
            return await self._wait_for_shutdown()
        self._has_read_startup = True
        return {"type": "lifespan.startup"}

    async def _wait_for_shutdown(self) -> Any:
        message = await self._from_server()
        self._is_stopping = True
        return message

    async def _send(self, message: Any) -> None:
        match message["type"]:
            case "lifespan.startup.complete":
                self._has_started = True
                await self._to_server(message)
            case "lifespan.startup.failed" | "lifespan.shutdown.failed":
                self._failure = message
            case "lifespan.shutdown.complete":
                pass
            case other:
                raise RuntimeError(f"{other!r} is no message of the lifespan protocol")

    async def _fail(self, text: str) -> None:
        # A server would go on without the resource.  Outside the main thread, as in a test client, the process is
        # not the server's to end.
        if self._has_started and not self._is_stopping and threading.current_thread() is threading.main_thread():
            asyncio.get_running_loop().call_soon(sys.exit, 1)
        phase = "shutdown" if self._has_started else "startup"
        await self._to_server({"type": f"lifespan.{phase}.failed", "message": text})


def _description(error: Exception) -> str:
    """The text for the server's log.  An error of this package says all in its text, unless it has a cause."""
    if isinstance(error, RaftError) and error.__cause__ is None:
        return "".join(traceback.format_exception_only(error))
    return "".join(traceback.format_exception(error))
