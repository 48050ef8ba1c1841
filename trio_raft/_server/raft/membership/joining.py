"""This module lets a server ask to join a cluster, or to rejoin it.  The leader decides (``admission.py``).

Three kinds of servers ask, all in the same way:

* a new one, with ``join`` in its settings and an empty data directory;
* a member whose data directory was lost.  It has another incarnation now, so it is another server under the same id.
  It learns this from the other members on its list, or when the leader connects to it;
* a member that has moved to another address.

A server asks again and again until the committed configuration has its current data directory and address, because the
leader that began to admit it may have failed (O1).  Until the leader has admitted it, a server with an empty directory
neither votes nor acknowledges entries.
"""

import math
from contextlib import suppress

import trio

from trio_raft._errors import (
    HandshakeRefused,
    ProtocolError,
    by_reason,
)
from trio_raft._rules.state import Role
from trio_raft._server.raft.core.dialling import dial_to_join
from trio_raft._server.raft.core.peers import connected
from trio_raft._server.raft.core.server import Server
from trio_raft._server.raft.membership.admission import admit
from trio_raft._settings.config import same_address
from trio_raft._settings.names import is_wildcard
from trio_raft._transport.channel import ChannelBroken
from trio_raft._types.messages import JoinReply, JoinRequest, Purpose, ServerId
from trio_raft.events import WaitsForAdmission

NOBODY_TO_ASK = "the setting join names no other node. Add the address of a member"
"""The reason reported when a joining server knows no address to ask but its own."""

NO_LEADER = (
    "If this lasts, start the voters that are down. If the data of a majority is lost for ever, see "
    "trio-raft recover --help"
)
"""The advice given to the operator if members answer, but none of them knows a leader."""

READMISSION_ELECTION_TIMEOUTS = 5
"""How many election timeouts a server asks in vain for readmission before it reports the refusal to its callers."""


async def keep_membership(server: Server) -> None:
    """Ask to join whenever the committed configuration lacks this server's current data directory or address.

    Ends when this server is quarantined or removed: with automatic admission, the leader would add a removed server
    again.
    """
    clock, timeouts = server.environment.clock, server.config.timeouts
    began = clock.now()
    while not server.standing.quarantined_for:
        hears_if_removed = _is_named(server) and (_reaches_voters(server) or server.is_sticky())
        if server.standing.was_member and not (hears_if_removed or server.standing.bootstrap.removed):
            await _ask_whether_removed(server)
        if server.standing.bootstrap.removed:
            return
        if _is_named(server):
            server.standing.bootstrap.admission_problem = ""
            knows_addresses = _knows_addresses(server)
            if not (knows_addresses or (server.is_sticky() and _knows_leader(server))):
                # Without the members' addresses, this server could ask nobody for a vote.
                await _ask_leader(server)
            elif server.addresses.may_lack_host and not hears_if_removed:
                # This server may have refused the only electable server, whose admission it has missed (E7).
                await _ask_leader(server)
            is_settled = knows_addresses and _reaches_voters(server)
            with clock.move_on_after(math.inf if is_settled else timeouts.heartbeat_timeout):
                await server.membership_lot.park()
            began = clock.now()
            continue
        problem = await _ask_leader(server, waited=clock.now() - began)
        if problem and problem != server.standing.bootstrap.admission_problem and not server.standing.bootstrap.removed:
            server.events.publish_problem(WaitsForAdmission(problem), host="other members")
        server.standing.bootstrap.admission_problem = problem
        if problem and clock.now() >= began + READMISSION_ELECTION_TIMEOUTS * timeouts.election_timeout:
            server.standing.bootstrap.is_refused = True
            server.change_lot.wake_all()
            server.jobs.lot.unpark_all()
        with clock.move_on_after(timeouts.heartbeat_timeout):
            # A leader that connects may just have admitted this server.
            await server.membership_lot.park()


def _is_named(server: Server) -> bool:
    configuration, own, bootstrap = server.committed_configuration, server.node_id, server.standing.bootstrap
    if bootstrap.witnesses or not configuration.names(own, server.state.incarnation):
        return False
    address = server.config.own_address
    return is_wildcard(address) or same_address(configuration.addresses.get(own, address), address)


def _reaches_voters(server: Server) -> bool:
    """If this server had been removed, would it learn so from the other voters when it campaigns?

    Not if those voters are gone too.  Then perhaps only members that were learners at the time know of the removal.
    """
    found_no_majority = server.state.role is Role.CANDIDATE and server.candidacy.no_majority is not None
    return server.state.may_be_voter and not found_no_majority


def _knows_addresses(server: Server) -> bool:
    """Does this server know where all members are?  The first configuration does not say, nor does ``join``."""
    members = server.state.configuration.members
    return all(member == server.node_id or server.addresses.of(member) for member in members)


def _knows_leader(server: Server) -> bool:
    """Does this server know the leader's address?  Also True if it knows no leader, or is the leader.

    A leader that gives a wildcard as its own address cannot tell the others where it is.
    """
    leader = server.state.leader
    return leader is None or leader == server.node_id or server.addresses.of(leader) is not None


async def _ask_whether_removed(server: Server) -> None:
    """Dial each member to learn whether this server was removed: one that knows so refuses the connection (M6).

    A voter learns of its removal when it campaigns, if it reaches such a member.  Any other server that hears no leader
    must ask, and so must every server before it asks to be a member.
    """
    for member in server.state.configuration.members:
        if member != server.node_id:
            with suppress(ChannelBroken, ProtocolError):
                async with connected(server, member, Purpose.CONTROL):
                    pass


async def _ask_leader(server: Server, *, waited: float = 0.0) -> str:
    """Send a join request to the known servers until the leader answers.  Returns why it failed; empty on success."""
    own, request = server.node_id, JoinRequest(server.config.own_address, waited)
    if server.leadership is not None:
        # Only this leader's address can need updating.  A leader that has removed itself does not come back.
        state = server.state
        return admit(server, server.leadership, own, state.incarnation, request) if state.is_member else ""
    waiting = [*server.config.join, *(address for member, address in server.addresses if member != own)]
    asked: set[str] = set()
    problems: dict[str, str] = {}
    leaders: set[ServerId] = set()
    told: dict[ServerId, str] = {}
    server.addresses.may_lack_host = False
    while waiting:
        address = waiting.pop(0)
        if address in asked or same_address(address, server.config.own_address):
            continue
        asked.add(address)
        try:
            answered_by, reply = await _ask(server, address, request)
        except (ChannelBroken, ProtocolError) as error:
            problems[address] = error.reason
            if isinstance(error, HandshakeRefused) and error.code == "unknown" and error.peer:
                # The peer does not know this server yet, but has proved its own identity.
                server.addresses.note_found(ServerId(error.peer), address)
            continue
        if reply.members:  # A member in its first start lists no members.
            told = {**told, **reply.members}  # Merge, because the last server to answer may be behind.
            server.addresses.learn_told(told)
        if reply.leader == answered_by:
            if not reply.problem:
                _adopt(server, reply)
            return reply.problem
        problems[address] = f"{answered_by} " + (f"follows {reply.leader}" if reply.leader else "knows no leader")
        if reply.incarnations:  # The peer has finished its first start.
            leaders.add(reply.leader)
        if reply.leader in reply.members:
            waiting.insert(0, reply.members[reply.leader])
    found = "; ".join(by_reason(problems.items())) or NOBODY_TO_ASK
    return f"{found}. {NO_LEADER}" if leaders and not any(leaders) else found


async def _ask(server: Server, address: str, request: JoinRequest) -> tuple[ServerId, JoinReply]:
    channel = await dial_to_join(server, address)
    server.addresses.learn_all({channel.peer: address})
    try:
        return channel.peer, await channel.request(request, JoinReply, within=server.config.timeouts.request_timeout)
    finally:
        await channel.drop()


@trio.lowlevel.enable_ki_protection
def _adopt(server: Server, reply: JoinReply) -> None:
    """Store the cluster's first configuration, on which the log builds, once the leader has admitted this server."""
    server.standing.bootstrap.is_refused = False
    if server.standing.bootstrap.join(reply.incarnations):
        server.standing.save_bootstrap()
        server.standing.bootstrap_lot.unpark_all()
