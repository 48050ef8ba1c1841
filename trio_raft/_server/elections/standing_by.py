"""The task with which a follower keeps a standby connection to each other voter (``core/standbys.py``, E15).

It dials them anew after each ``request_timeout``.  That needs no message that an earlier version lacks, and covers all
that can happen to an idle connection: a middlebox forgets it, the voter restarts, moves or is removed, or a certificate
is replaced.

House rule: only a follower that hears its leader dials here.  A newer control connection from a leader would pass for
that of its heartbeats (``failure_detector.py``).
"""

import math

import trio

from trio_raft._errors import ProtocolError
from trio_raft._rules.state import Role
from trio_raft._server.core.peers import dial_standby
from trio_raft._server.core.server import Server
from trio_raft._transport.channel import ChannelBroken, ConnectionRefused
from trio_raft._types.messages import ServerId

LIFETIME = 4
"""In request timeouts.  An older connection is dropped, so that what its handshake has checked is never much older."""

CONNECTIONS_PER_MEMBER = 4
"""With fewer in ``limits.max_connections``, standbys could take the place of connections that are needed now."""


async def keep_standbys(server: Server) -> None:
    """Runs until cancelled."""
    standbys = server.standbys
    try:
        async with trio.open_nursery() as nursery:
            standbys.nursery = nursery
            try:
                await _renew_for_ever(server)
            finally:
                standbys.nursery = None
    finally:
        for voter in standbys.opened_before(math.inf):
            await standbys.drop(voter)


async def _renew_for_ever(server: Server) -> None:
    clock = server.environment.clock
    timeouts = server.config.timeouts
    while True:
        for voter in server.standbys.opened_before(clock.now() - LIFETIME * timeouts.request_timeout):
            await server.standbys.drop(voter)
        if not _stands_by(server):
            await clock.sleep(timeouts.heartbeat_timeout)
            continue
        configuration = server.state.configuration
        async with trio.open_nursery() as nursery:
            for member in configuration.members:
                if member != server.node_id and configuration.is_voter(member):
                    nursery.start_soon(_renew, server, member, name=f"dial standby[{member}]")
        await clock.sleep(timeouts.request_timeout)


def _stands_by(server: Server) -> bool:
    state = server.state
    timer = server.election_timer
    if state.role is not Role.FOLLOWER or state.leader is None or timer.gone or timer.leader_is_silent():
        return False
    has_room = CONNECTIONS_PER_MEMBER * len(state.configuration.members) <= server.config.limits.max_connections
    return has_room and server.standing.may_vote and state.configuration.is_voter(server.node_id)


async def _renew(server: Server, voter: ServerId) -> None:
    try:
        standby = await dial_standby(server, voter)
    except (ConnectionRefused, ProtocolError):
        await server.standbys.drop(voter)
    except ChannelBroken:
        pass  # A crowd may keep the voter busy.  Then the old connection is needed most.
    else:
        if _stands_by(server):
            await server.standbys.keep(standby)
        else:
            await standby.channel.drop()
