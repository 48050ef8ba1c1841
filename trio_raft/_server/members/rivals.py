"""This module decides which of two clusters with one name gives way, so that they do not both accept writes (O3).

Founders that have lost their data cannot tell that from a first start.  If they begin a second cluster, the first one
still knows their ids, but they know nothing of the members that were added later.  Hence the rule: **a server gives
way to a leader that has its id as a member, if it has never heard of that leader.**  A newcomer cannot say that of the
living cluster, and a leftover of an earlier one is not elected.  To give way is to be quarantined (``quarantine.py``).

The first cluster does not dial the servers that the second one has added.  They give way when a founder has.

A lone founder, which is what a repeated ``init`` makes, needs no leader's word.  It also asks the servers in ``join``.
"""

import trio

from trio_raft._errors import HandshakeRefused, ProtocolError, shown_id
from trio_raft._server.raft.core.server import Server
from trio_raft._settings.config import same_address
from trio_raft._transport.channel import Channel, ChannelBroken, dial
from trio_raft._transport.handshake import Handshake
from trio_raft._types.messages import CLIENT, Hello, Purpose, ServerId

SECOND_CLUSTER = "it belongs to a second cluster"
"""How the stored reason for this kind of quarantine begins."""


def note_hello(server: Server, hello: Hello, accepted: bool) -> None:
    """A peer has connected that has this cluster id and, if there are certificates, has proved who it is."""
    only_asks = hello.sender == CLIENT or hello.purpose == Purpose.STATUS.value
    if not server.standing.bootstrap.done or only_asks or hello.receiver != server.node_id:
        return
    if hello.origin == server.standing.bootstrap.origin:
        if accepted and hello.has_diverged and hello.receiver_incarnation == server.state.incarnation:
            server.standing.quarantine(f"its committed log contradicts that of the leader {shown_id(hello.sender)}")
    elif hello.origin and hello.receiver_incarnation and not server.handshake.has_heard_of(hello.sender):
        evidence = f"that of {shown_id(hello.sender)} knows {server.node_id} with another data directory"
        if hello.leads or _is_lone_founder(server):
            give_way(server, evidence)


def disowns(server: Server) -> bool:
    """Must the other members give way with this server?

    Only with a founder.  A server that has joined may be dialled by a second cluster to which its id belonged before.
    """
    is_founder = server.standing.bootstrap.incarnations.get(server.node_id) == server.state.incarnation
    return is_founder and server.standing.quarantined_for.startswith(SECOND_CLUSTER)


async def watch_for_rival(server: Server) -> None:
    """Keep looking while this server is the only member that its cluster ever had.

    The other cluster may have been down at the start, and does not dial a server that it has removed.
    """
    while server.config.join and _is_lone_founder(server):
        await server.environment.clock.sleep(server.config.timeouts.heartbeat_timeout)
        await look_for_rival(server)


async def look_for_rival(server: Server) -> None:
    """Give way if a server in ``join`` belongs to another cluster of this name.  Takes up to ``dial_timeout``."""
    async with trio.open_nursery() as nursery:
        for address in server.config.join:
            if not same_address(address, server.config.own_address):
                nursery.start_soon(_look_at, server, address)


async def _look_at(server: Server, address: str) -> None:
    try:
        channel = await dial_to_join(server, address)
    except (ChannelBroken, ProtocolError) as error:
        # Of two lone founders, only one that has not served yet knows that it is the second.
        codes = ("rival",) if server.state.current_term else ("rival", "namesake")
        if isinstance(error, HandshakeRefused) and error.code in codes and _is_lone_founder(server):
            give_way(server, f"{address}, in the setting join, belongs to another one")
    else:
        await channel.drop()


def _is_lone_founder(server: Server) -> bool:
    configuration = server.state.configuration
    return (
        server.standing.ready and server.state.is_member and not configuration.index and len(configuration.members) == 1
    )


def give_way(server: Server, evidence: str) -> None:
    """Quarantine this server as a member of a second cluster."""
    server.standing.quarantine(f"{SECOND_CLUSTER} named {server.config.cluster_id!r}: {evidence}")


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
