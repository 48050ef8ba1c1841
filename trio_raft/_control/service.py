"""The control socket of a node: it accepts connections, checks who calls, and runs one request for each.

House rule: connections, the size of a request and the wait for it are bounded.  A request ends when its caller leaves.
"""

import hmac
import json
import socket
from collections.abc import Callable
from contextlib import ExitStack, suppress
from pathlib import Path
from typing import Any

import attrs
import trio

from trio_raft._control.address import Address, is_trusted, renew_address, user_of_peer
from trio_raft._control.requests import (
    Identify,
    ListClients,
    NewRepair,
    Operated,
    Plain,
    Refused,
    Request,
    RunSql,
    Subscribe,
)
from trio_raft._errors import DESCRIPTOR_ADVICE, MemberFenced, NoLeader, NotLeader, RaftError, error_text
from trio_raft._runtime.environment import Environment, Worker
from trio_raft._runtime.forks import close_socket_in_children
from trio_raft.events import CommandsUnavailable, Event

MAX_CONNECTIONS = 32
MAX_FOLLOWERS = 8
"""The most control connections that may follow events.  They stay long, and must leave slots for other commands."""

MAX_REQUEST_BYTES = 8192
"""The size limit of a request line, in bytes."""
MAX_ARGUMENTS_BYTES = 32 << 20
"""The size limit, in bytes, of the line with the script of ``trio-raft sql``.  JSON makes it up to 6 times as long."""
REQUEST_SECONDS = 5.0

ALIVE_SECONDS = 0.25
"""The interval between the keep-alive lines that the node sends while it works on a request."""


class NotPermitted(RaftError):
    """The caller is not the node's user."""

    def __init__(self) -> None:
        super().__init__("the node serves only its own user and root; run the command as one of them")


@attrs.define(eq=False)
class ControlService:
    """Serves ``trio-raft`` commands on one node's control socket."""

    _node: Operated
    _directory: Path
    _environment: Environment
    _publish: Callable[[Event], None]
    _subscribe: Subscribe
    _is_removed: Callable[[], bool]
    _list_clients: ListClients
    _run_sql: RunSql
    _identify: Identify
    _new_repair: NewRepair
    _connections: int = attrs.field(default=0, init=False)
    _followers: int = attrs.field(default=0, init=False)

    async def run(self) -> None:
        """Serve the control socket until cancelled.  Returns if the socket cannot be created."""
        with ExitStack() as stack:
            try:
                address, listener = await self._open()
                stack.enter_context(listener)
                close_socket_in_children(listener)
                address.prepare()
                stack.callback(address.remove)
                await listener.bind(address.path)
                listener.listen(4 * MAX_CONNECTIONS)
            except (OSError, RuntimeError) as error:  # RuntimeError if the system allows no further thread.
                self._publish(CommandsUnavailable(str(error)))
                return
            async with trio.open_nursery() as nursery:
                while True:
                    try:
                        connection, _ = await listener.accept()
                    except OSError:
                        # For example, too many files are open.
                        await self._environment.clock.sleep(ALIVE_SECONDS)
                    else:
                        close_socket_in_children(connection)
                        self._admit(_Caller(connection), address, nursery)

    async def _open(self) -> tuple[Address, trio.socket.SocketType]:
        """Return a new address and an unbound socket, retrying while file descriptors are short.  Raises OSError."""
        while True:
            try:
                address = await self._environment.run_blocking(Worker.READ, renew_address, self._directory)
                return address, trio.socket.socket(trio.socket.AF_UNIX)
            except OSError as error:
                if error.errno not in DESCRIPTOR_ADVICE:
                    raise
            await self._environment.clock.sleep(ALIVE_SECONDS)

    def _admit(self, caller: "_Caller", address: Address, nursery: trio.Nursery) -> None:
        # Check the user first, so that other users take up no connection slots.
        if not caller.is_trusted(address):
            caller.end(_failure(NotPermitted()))
        elif self._connections >= MAX_CONNECTIONS:
            caller.end(_failure(Refused(f"the node already serves {MAX_CONNECTIONS} commands; stop one of them")))
        else:
            self._connections += 1
            nursery.start_soon(self._serve, caller, address)

    async def _serve(self, caller: "_Caller", address: Address) -> None:
        try:
            with suppress(OSError):
                await caller.send(await self._answer(caller, address))
        finally:
            self._connections -= 1
            # The caller reads this only if the node ends before it has answered.
            caller.end({"stopped": self._node.node_id, "removed": self._is_removed()})

    async def _answer(self, caller: "_Caller", address: Address) -> Plain:
        try:
            verb, arguments = _parsed(await self._receive(caller, MAX_REQUEST_BYTES), address)
            if verb == "sql":  # Only a caller with the secret may send a long script.
                await caller.send({"go_on": True})
                arguments |= _long_arguments(await self._receive(caller, MAX_ARGUMENTS_BYTES))
        except RaftError as error:
            return _failure(error)
        wall_time = self._environment.clock.wall_time
        request = Request(
            self._node,
            self._subscribe,
            caller.send,
            wall_time,
            self._list_clients,
            self._run_sql,
            self._identify,
            self._new_repair,
        )
        answer: Plain = {}
        async with trio.open_nursery() as nursery:
            nursery.start_soon(caller.wait_gone, nursery.cancel_scope)
            nursery.start_soon(self._show_life, caller)
            nursery.start_soon(self._show_progress, caller, request)
            answer = await self._outcome(request, verb, arguments)
            # Do not cancel another task in the middle of sending a line.
            async with caller.turn:
                nursery.cancel_scope.cancel()
        return answer

    async def _receive(self, caller: "_Caller", longest: int) -> bytes:
        """Read one line of at most ``longest`` bytes from the caller.  Returns b"" if the caller is too slow."""
        with self._environment.clock.move_on_after(REQUEST_SECONDS):
            return await caller.receive_line(longest)
        return b""

    async def _outcome(self, request: Request, verb: str, arguments: Plain) -> Plain:
        follows = verb == "events"
        self._followers += follows
        try:
            if follows and self._followers > MAX_FOLLOWERS:
                return _failure(Refused(f"{MAX_FOLLOWERS} commands already follow the node's events; stop one of them"))
            return {"result": await getattr(request, verb)(**arguments)}
        except (trio.ClosedResourceError, trio.EndOfChannel):
            return {}  # The node is closing.
        except Exception as error:
            return _failure(error)
        finally:
            self._followers -= follows

    async def _show_life(self, caller: "_Caller") -> None:
        with suppress(OSError):
            while True:
                await caller.send({})
                await self._environment.clock.sleep(ALIVE_SECONDS)

    async def _show_progress(self, caller: "_Caller", request: Request) -> None:
        # Whatever goes wrong here, the request and the node go on, without progress reports.
        with suppress(Exception):
            while True:
                await self._environment.clock.sleep(1.0)
                if text := await request.progress():
                    await caller.send({"progress": text})


class _Caller:
    """The connection from one ``trio-raft`` command to the control socket."""

    def __init__(self, connection: trio.socket.SocketType) -> None:
        self._socket = connection
        self.turn = trio.Lock()

    def is_trusted(self, address: Address) -> bool:
        try:
            return is_trusted(user_of_peer(self._socket), address)
        except OSError:
            return False

    async def receive_line(self, longest: int) -> bytes:
        """Read one line.  It is cut short after ``longest`` bytes, or if the caller disconnects."""
        line = bytearray()
        while not line.endswith(b"\n") and len(line) < longest:
            if not (more := await self._socket.recv(min(longest - len(line), 1 << 18))):
                break
            line += more
        return bytes(line)

    async def wait_gone(self, scope: trio.CancelScope) -> None:
        with suppress(OSError):
            await self._socket.recv(1)
        scope.cancel()

    async def send(self, message: Plain) -> None:
        data = _line(message)
        async with self.turn:
            while data:
                data = data[await self._socket.send(data, _NO_SIGNAL) :]

    def end(self, message: Plain) -> None:
        """Send ``message`` as the last line if the socket's buffer has space, and close the socket.  Never waits."""
        with self._socket, suppress(OSError):
            borrowed = socket.socket(fileno=self._socket.fileno())
            try:
                borrowed.setblocking(False)
                borrowed.send(_line(message), _NO_SIGNAL)
            finally:
                borrowed.detach()


_NO_SIGNAL: int = getattr(socket, "MSG_NOSIGNAL", 0)
"""The ``send`` flag that suppresses SIGPIPE, in case the application does not ignore that signal."""


def _parsed(line: bytes, address: Address) -> tuple[str, Plain]:
    try:
        request: Any = json.loads(line)
        secret, verb, arguments = request["secret"].encode(), request["verb"], {**request["arguments"]}
    except (ValueError, LookupError, TypeError, AttributeError, RecursionError):
        raise Refused("the node cannot read the request") from None
    if not hmac.compare_digest(secret, address.secret.encode()):
        raise NotPermitted
    if verb not in Request.VERBS:
        raise Refused("the node does not know this command; use the same version of trio-raft as the node")
    return verb, arguments


def _long_arguments(line: bytes) -> Plain:
    try:
        return {**json.loads(line)}
    except (ValueError, TypeError, RecursionError):
        raise Refused("the node cannot read the request") from None


def _failure(error: Exception) -> Plain:
    message = error_text(error)
    # The messages of these two errors are meant for programs, so reword them for an operator.
    if isinstance(error, NotLeader):
        cause = "it does not forward calls, it lacks file descriptors, or its disk is full or stalled"
        advice = f"Run the command on {error.leader_id or 'the leader'}"
        message = f"{error.node_id} cannot serve this command: {cause}. {advice}"
    elif isinstance(error, NoLeader) and not isinstance(error, MemberFenced):
        message = f"no leader after {error.waited:.1f} s: {error.why}. Run trio-raft status for the remedy"
    kinds = [kind.__name__ for kind in type(error).__mro__ if issubclass(kind, RaftError)]
    return {"error": {"type": type(error).__name__, "message": message, "kinds": kinds}}


def _line(message: Plain) -> bytes:
    return json.dumps(message).encode() + b"\n"
