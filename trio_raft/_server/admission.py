"""Admission: the leader answers a server that asks to be a member (``joining.py``).

The leader admits a returning member without an operator, under two conditions: the old one has been silent for an
election timeout, and the voters that are alive and have their data are a majority of all voters, the returning one
included in the count.  So no entry that only the lost directory had can be missing.

A relative ``data_directory`` is also empty if the program was started in another working directory.  Then the data is
probably not lost, and readmission would make it useless.  So the leader first gives the operator time to notice.

House rule: whatever a server says about itself was proved in the handshake, except its address, which is only a hint.
"""

import trio

from trio_raft._errors import (
    ConfigurationChangeInProgress,
    MembershipRefused,
    StorageFull,
)
from trio_raft._messages import Incarnation, JoinReply, JoinRequest, ServerId
from trio_raft._rules import membership
from trio_raft._rules.bootstrap import working_directories_differ
from trio_raft._server.leadership import Leadership
from trio_raft._server.server import Server
from trio_raft._transport.channel import Channel, expect

TIME_TO_NOTICE = 30
"""Election timeouts for which a server must ask to return if it was started in another working directory."""


async def serve_join(server: Server, channel: Channel) -> None:
    """Answer one request.  A server that sends none is disconnected."""
    with server.environment.clock.move_on_after(server.config.timeouts.request_timeout):
        frame = await channel.receive()
        request = expect(frame.message, JoinRequest, channel.peer)
        reply = answer_join(server, channel.peer, channel.peer_incarnation, request)
        server.apply_now()
        await channel.send(reply, request_id=frame.request_id)


@trio.lowlevel.enable_ki_protection
def answer_join(server: Server, peer: ServerId, incarnation: Incarnation, request: JoinRequest) -> JoinReply:
    """Admit the server if this one leads and its rules allow that.  Otherwise tell it who leads, or why not."""
    leadership = server.leadership
    problem = "" if leadership is None else admit(server, leadership, peer, incarnation, request)
    configuration = server.configuration_with_addresses
    return JoinReply(
        incarnations=dict(server.bootstrap.incarnations) if server.ready else {},
        leader=server.state.leader or ServerId(""),
        members=dict(configuration.addresses),
        problem=problem,
    )


def admit(
    server: Server, leadership: Leadership, peer: ServerId, incarnation: Incarnation, request: JoinRequest
) -> str:
    """Append the configuration that names this server as it is.  Returns why that is not possible, or not yet."""
    configuration, config, address = server.configuration_with_addresses, server.config, request.address
    try:
        if configuration.names(peer, incarnation):
            # An address that is missing in the configuration is only known from the settings, which may be old.
            has_moved = server.state.configuration.addresses.get(peer, address) != address
            changed = membership.move(configuration, peer, address) if has_moved else configuration
        elif peer in configuration.members:
            problem = _why_not_readmitted(server, leadership, peer) or _why_later(server, peer, incarnation, request)
            if problem:
                return problem
            changed = membership.readmit(configuration, peer, incarnation, address)
        elif config.admission == "automatic":
            voters = configuration.planned_voters or configuration.voters
            is_voter = len(voters) < config.automatic_voters
            changed = membership.admit(configuration, peer, incarnation, address, voter=is_voter)
        else:
            return f"it is no member yet. Call add_member({peer!r}, {address!r}) on any member"
        if changed != configuration:
            server.append_configuration(leadership, changed)
    except (ConfigurationChangeInProgress, MembershipRefused, StorageFull) as error:
        return str(error)
    return ""


def _why_not_readmitted(server: Server, leadership: Leadership, peer: ServerId) -> str:
    """Why a member that has lost its data directory must not return now; empty if it may."""
    timeouts, now, configuration = server.config.timeouts, server.environment.clock.now(), server.state.configuration
    if now - leadership.followers[peer].progress.last_contact < timeouts.election_timeout:
        return (
            f"{peer} is a member with another data directory, and was heard a moment ago. If that process was stopped, "
            f"wait; if it runs on another machine, give this server an id of its own"
        )
    alive = [
        member
        for member, follower in leadership.followers.items()
        if member != peer
        and follower.ready
        and follower.progress.counts_for_quorum
        and now - follower.progress.last_contact < timeouts.heartbeat_timeout
    ]
    if configuration.is_voter(peer) and not configuration.is_quorum([server.node_id, *alive]):
        have_data = ", ".join(sorted([server.node_id, *alive]))
        return (
            f"only {have_data} are alive and have their data, and that is no majority "
            f"of {', '.join(configuration.voters)}. Start the others. If their data is lost for ever, see python -m "
            f"trio_raft recover --help"
        )
    return ""


def _why_later(server: Server, peer: ServerId, incarnation: Incarnation, request: JoinRequest) -> str:
    """Why the empty directory of a member is probably a mistake; empty if not, or if the member has waited enough."""
    known = server.state.configuration.incarnations.get(peer, incarnation)
    seconds = TIME_TO_NOTICE * server.config.timeouts.election_timeout
    if request.waited >= seconds or not working_directories_differ(known, incarnation):
        return ""
    return (
        f"{peer} has a relative data_directory, and was started in another working directory than before. Start it in "
        f"the earlier one, where its data is. If it runs here for {seconds:g} s, it returns without that data"
    )
