"""This module lets a removed server that starts on its old data directory find out if it was added again (M6).

It listens for a moment before it ends with Removed.  An ``add_member`` that waits for it finds it then, and the leader
connects to it as to any member.  Its log and its vote are intact, so it continues like a member that was down.

House rule: it never asks to be a member, so automatic admission cannot undo a removal.
"""

from contextlib import suppress

import attrs
import trio

from trio_raft._errors import ConfigurationError, ProtocolError
from trio_raft._server.listening import listen
from trio_raft._server.raft.core.peers import Strangers
from trio_raft._server.raft.core.server import Server
from trio_raft._settings.names import host_and_port
from trio_raft._transport.channel import ChannelBroken, accept, name_of
from trio_raft._types.messages import Hello, Purpose

LISTENING_BACKOFFS = 1.5
"""How long a removed server listens at startup in case it is added again.

The unit is ``retry_backoff_cap``, the longest backoff of ``add_member``.
"""


async def is_recalled(server: Server) -> bool:
    """Has the cluster added this removed server again?  Call this before the node listens."""
    bootstrap, environment, timeouts = server.standing.bootstrap, server.environment, server.config.timeouts
    strangers = Strangers(server.config.limits.max_strangers)

    def note_hello(hello: Hello, accepted: bool) -> None:
        is_newer = hello.configuration_index > server.committed_configuration.index
        if accepted and is_newer and hello.receiver_incarnation == server.state.incarnation:
            bootstrap.removed, bootstrap.recalled_at = False, hello.configuration_index
            listening.cancel()

    handshake = attrs.evolve(server.handshake, note_hello=note_hello, purposes=frozenset({Purpose.CONTROL}))

    async def shake_hands(stream: trio.abc.Stream) -> None:
        with strangers.admit(host_and_port(name_of(stream)).host), suppress(ChannelBroken, ProtocolError):
            await accept(server.transport, stream, handshake, environment=environment, timeouts=timeouts)

    try:
        listeners = await listen(server)
    except ConfigurationError:
        return False  # Its successor may have the address.
    with environment.clock.move_on_after(LISTENING_BACKOFFS * timeouts.retry_backoff_cap) as listening:
        await trio.serve_listeners(shake_hands, list(listeners))
    if not bootstrap.removed:
        server.standing.save_bootstrap()
        # This server can hear heartbeats only from now on (E12).
        server.election_timer.silent_until = environment.clock.now() + timeouts.heartbeat_timeout
    return not bootstrap.removed
