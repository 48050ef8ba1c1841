"""Two clusters under one name: which of them gives way (O3)?

Founders that have lost their data cannot tell that from a first start.  If they begin a second cluster, the first one
still knows their ids, but they know nothing of the members that were added later.  Hence one rule, whichever side
dials: **a server gives way to a cluster that has its id as a member, if it has never heard of the server that says
so.**  A newcomer cannot say that of the living cluster.  To give way is to be quarantined (``quarantine.py``).
"""

import trio

from trio_raft._errors import HandshakeRefused, ProtocolError, shown_id
from trio_raft._messages import CLIENT, Hello, Purpose, ServerId
from trio_raft._server.server import Server
from trio_raft._transport.channel import ChannelBroken, dial


def note_hello(server: Server, hello: Hello, accepted: bool) -> None:
    """A peer has connected that has this cluster id and, if there are certificates, has proved who it is."""
    if not server.bootstrap.done or hello.sender == CLIENT or hello.receiver != server.node_id:
        return
    if hello.origin == server.bootstrap.origin:
        if accepted and hello.has_diverged and hello.receiver_incarnation == server.state.incarnation:
            server.quarantine(f"its committed log contradicts that of the leader {shown_id(hello.sender)}")
    elif hello.origin and hello.receiver_incarnation and not server.handshake.has_heard_of(hello.sender):
        _give_way(server, shown_id(hello.sender))


async def watch_for_rival(server: Server) -> None:
    """Keep looking while this server is the only member that its cluster ever had.

    The other cluster may have been down at the start, and does not dial a server that it has removed.
    """
    while server.config.join and _is_lone_founder(server):
        await server.environment.clock.sleep(server.config.timeouts.heartbeat_timeout)
        await look_for_rival(server)


async def look_for_rival(server: Server) -> None:
    """Give way if a server in ``join`` belongs to another cluster that knows this id.  Takes up to ``dial_timeout``."""
    async with trio.open_nursery() as nursery:
        for address in server.config.join:
            if address != server.config.own_address:
                nursery.start_soon(_look_at, server, address)


async def _look_at(server: Server, address: str) -> None:
    try:
        channel = await dial(
            server.transport,
            address,
            server.handshake,
            receiver=ServerId(""),
            purpose=Purpose.JOIN,
            environment=server.environment,
            timeouts=server.config.timeouts,
            is_given=True,
        )
    except (ChannelBroken, ProtocolError) as error:
        if isinstance(error, HandshakeRefused) and error.code == "rival" and _is_lone_founder(server):
            _give_way(server, address)
    else:
        await channel.drop()


def _is_lone_founder(server: Server) -> bool:
    configuration = server.state.configuration
    return server.ready and server.state.is_member and not configuration.index and len(configuration.members) == 1


def _give_way(server: Server, other: str) -> None:
    server.quarantine(
        f"it belongs to a second cluster named {server.config.cluster_id!r}: the cluster of {other} has that name, "
        f"and knows {server.node_id} with another data directory"
    )
