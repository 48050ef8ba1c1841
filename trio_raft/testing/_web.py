"""Web applications beside the members of a simulated cluster.  Nothing uses a socket.

``WebServers`` plays the web servers of all members, and the network between them and their clients.  It is itself an
ASGI application: the host in the URL names the member.

House rule: a request goes on if its client no longer waits for it, as on a real server.  So it may take effect late.
"""

from collections.abc import Awaitable, Callable, Mapping, MutableMapping
from typing import Any, Generic, TypeVar

import attrs
import trio

from trio_raft._node import Node
from trio_raft._runtime.environment import Clock
from trio_raft.abc import StateMachine
from trio_raft.testing._world.determinism import Latency, Random
from trio_raft.testing._world.member import Life, SimulatedMember

MachineT = TypeVar("MachineT", bound=StateMachine[Any, Any])

Message = MutableMapping[str, Any]
"""A message of ASGI, or the scope of a request."""

Receive = Callable[[], Awaitable[Message]]
Send = Callable[[Message], Awaitable[None]]
Application = Callable[[Message, Receive, Send], Awaitable[None]]
"""An ASGI application: ``await application(scope, receive, send)``."""


@attrs.frozen(eq=False)
class _Server:
    """The simulated web server of one member, from a start of its node until that process ends."""

    application: Application
    requests: trio.Nursery


@attrs.define(eq=False, repr=False)
class WebServers(Generic[MachineT]):
    """An ASGI application that routes each request to the member in its URL.  Made by ``Cluster.serve_web``."""

    _make_application: Callable[[Node[MachineT]], Application]
    _members: Mapping[str, SimulatedMember[MachineT]]
    clock: Clock
    random: Random
    latency: Latency
    _servers: dict[Node[MachineT], _Server] = attrs.field(init=False, factory=dict[Node[MachineT], _Server])

    async def run(self, node: Node[MachineT]) -> None:
        """Run the application beside a node, from its lifespan's startup until the process ends."""
        application = self._make_application(node)
        to_application, messages = trio.open_memory_channel[Message](1)
        to_application.send_nowait({"type": "lifespan.startup"})
        async with to_application, trio.open_nursery() as requests:

            async def note(message: Message) -> None:
                if message["type"] == "lifespan.startup.complete":
                    self._servers[node] = _Server(application, requests)

            try:
                await application({"type": "lifespan", "asgi": {"version": "3.0"}}, messages.receive, note)
            finally:
                self._servers.pop(node, None)

    async def __call__(self, scope: Message, receive: Receive, send: Send) -> None:
        """Pass a request to the member that the host of its URL names, and wait for the answer.

        Raises ConnectionRefusedError if the member is down, ConnectionResetError if it ends before it has answered, and
        whatever the application raises.  Cancelled: the request goes on.
        """
        member = self._members[scope["server"][0]]
        await self.clock.sleep(self.latency.draw(self.random))
        life = member.life
        server = self._servers.get(life.node) if life and life.node else None
        if life is None or server is None:
            raise ConnectionRefusedError(f"{member.id} is down")
        ended, results = trio.Event(), list[Exception | None]()

        async def answer() -> None:
            try:
                # A paused process finds the request when it goes on.
                if await _is_running(member, life):
                    await server.application(scope, receive, send)
                    results.append(None)
            except Exception as error:
                results.append(error)
            finally:
                ended.set()

        server.requests.start_soon(answer)
        await ended.wait()
        if not await _is_running(member, life) or not results:
            raise ConnectionResetError(f"{member.id} ended before it answered")
        await self.clock.sleep(self.latency.draw(self.random))
        if results[0] is not None:
            raise results[0]


async def _is_running(member: SimulatedMember[Any], life: Life[Any]) -> bool:
    """Wait while the process is paused.  Returns whether it has not ended."""
    return await member.wait_resumed(life) and not life.is_ending
