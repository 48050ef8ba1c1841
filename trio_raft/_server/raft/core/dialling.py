"""This module connects to addresses that the user gave, at which no member need be yet.  ``peers`` dials members."""

from trio_raft._server.raft.core.server import Server
from trio_raft._transport.channel import Channel, dial
from trio_raft._transport.handshake import Handshake
from trio_raft._types.messages import Purpose, ServerId


async def dial_given(
    server: Server, address: str, receiver: ServerId, purpose: Purpose, *, handshake: Handshake | None = None
) -> Channel:
    """Connect to an address that the user gave, by default with the server's handshake.  Raises as ``dial`` does."""
    return await dial(
        server.transport,
        address,
        handshake or server.handshake,
        receiver=receiver,
        purpose=purpose,
        environment=server.environment,
        timeouts=server.config.timeouts,
        is_given=True,
    )


async def dial_to_join(server: Server, address: str) -> Channel:
    """Connect to whichever server is at this address.  Raises what ``dial`` raises."""
    return await dial_given(server, address, ServerId(""), Purpose.JOIN)
