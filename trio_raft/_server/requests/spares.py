"""This module holds spare connections, which clients of other members open in case they lose theirs.

A client that moves here then needs no handshake.  ``_client/spare.py`` is the other side.

A spare is no client.  It can make no call, and counts in no limit or list of clients until it is activated.  Then it is
admitted like a client that has just dialled.

House rule: a spare only borrows a free slot of ``max_clients``, and gives it up to any client.  It is also closed
when the process is short of descriptors.
"""

from collections.abc import Callable

import trio

from trio_raft._errors import ProtocolError
from trio_raft._runtime.platform import are_files_scarce
from trio_raft._server.raft.core.server import Server
from trio_raft._transport.channel import Channel, ChannelBroken, expect
from trio_raft._types.messages import ClientAsks, ClientCall, ClientReply
from trio_raft._types.rights import namespace_of


class SpareConnections:
    """Holds clients' idle failover connections to this member until they are activated, or their slots are needed."""

    def __init__(self, server: Server, free_places: Callable[[], int]) -> None:
        """``free_places``: how many more clients this member could take."""
        self._server = server
        self._free_places = free_places
        self._held: dict[trio.CancelScope, None] = {}
        """The cancel scope of each idle failover connection, oldest first."""

    async def hold(self, channel: Channel, scope: trio.CancelScope) -> bool:
        """Keep an idle connection open, inside ``scope``, until its client activates it.  False if it ends instead.

        Raises ProtocolError.
        """
        is_active = False
        try:
            if len(self._held) < self._free_places() and not are_files_scarce():
                self._held[scope] = None
                with scope:
                    is_active = await self._wait_for_activation(channel)
        except ChannelBroken:
            pass  # The client no longer needs the connection.
        finally:
            self._held.pop(scope, None)
            if not is_active:
                await channel.drop()
        return is_active

    def give_way(self) -> None:
        """Close the oldest spare connections until the rest fit into the free client slots."""
        while len(self._held) > max(self._free_places(), 0):
            oldest = next(iter(self._held))
            del self._held[oldest]
            oldest.cancel()

    async def _wait_for_activation(self, channel: Channel) -> bool:
        clock = self._server.environment.clock
        patience = 2 * self._server.config.timeouts.replication_stall_timeout
        while True:
            with clock.move_on_after(patience) as silence:
                frame = await channel.receive()
                call = expect(frame.message, ClientCall, channel.peer)
                if call.asks is ClientAsks.ACTIVATE:
                    return True
                if call.asks is not ClientAsks.KEEP_SPARE:
                    raise ProtocolError(channel.peer, "it made a call on a spare connection")
                if are_files_scarce():
                    return False
                if not self._server.roster.admits(namespace_of(channel.peer_rights), channel.certificate_ends):
                    return False
                await channel.send(ClientReply(), request_id=frame.request_id)
            if silence.cancelled_caught:
                return False
