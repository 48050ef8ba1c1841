"""This module holds standbys: control connections to the other voters, open before an election needs them (E15).

When the leader dies, all its clients dial the other members, and a candidate's dials would queue among theirs.  So one
connection to each voter carries the pre-vote, the vote and then the heartbeats.  The task that opens it is in
``raft/elections/standing_by.py``.

    state    meaning                                       next
    idle     no request is under way                       busy when a candidate asks; or heartbeats take it
    busy     a reply is due, perhaps to an earlier round   idle when it arrives; broken if the connection fails
    broken   each request raises                           a new connection takes its place

House rule: a standby may be half open, so nothing waits for it alone.
"""

import math
from collections.abc import Collection

import attrs
import trio

from trio_raft._errors import ProtocolError
from trio_raft._runtime.environment import Clock
from trio_raft._transport.channel import Channel, ChannelBroken
from trio_raft._types.configuration import Configuration
from trio_raft._types.messages import HelloReply, RequestVote, RequestVoteReply, ServerId


@attrs.define(eq=False)
class Standby:
    """A standby is an open control connection to one voter, with the state of its last request."""

    channel: Channel
    greeting: HelloReply
    """The voter's side of the handshake."""
    answered_at: float = -math.inf
    """When the voter was last known to read this connection."""
    reply: RequestVoteReply | None = None
    """The voter's reply to the last vote request; None if the connection failed instead."""
    due: trio.Event | None = None
    """An event that is set when the request in flight has ended; None while the connection is idle."""


class Standbys:
    """Keeps one connection open to each other voter, ready for vote requests, and then for heartbeats."""

    def __init__(self, clock: Clock) -> None:
        self._clock = clock
        self._open: dict[ServerId, Standby] = {}
        self.nursery: trio.Nursery | None = None
        """The nursery of the tasks that await vote replies; None if this server keeps no standby connections."""

    def to(self, voter: ServerId, configuration: Configuration) -> Standby | None:
        """The open connection to ``voter``; None if there is none, or if ``configuration`` lacks its peer.

        The configuration may have changed since the handshake, and only the votes of its members count (M6).
        """
        standby = self._open.get(voter)
        if standby is None or not configuration.names(voter, standby.channel.peer_incarnation):
            return None
        return standby

    async def keep(self, standby: Standby) -> None:
        """Keep ``standby`` as the connection to its voter, and close the previous one."""
        if self.nursery is None:
            await standby.channel.drop()
            return
        older = self._open.get(standby.channel.peer)
        self._open[standby.channel.peer] = standby
        if older is not None:
            await older.channel.drop()

    async def request(self, standby: Standby, request: RequestVote) -> RequestVoteReply:
        """Ask for a vote.  Raises ChannelBroken.  Cancelled: the connection stays open for the next round."""
        if standby.due is not None:
            await standby.due.wait()
        channel = standby.channel
        request_id = channel.next_request_id()
        await channel.send(request, request_id=request_id)
        if self.nursery is None:
            raise ChannelBroken(channel.peer, "this node is closing")
        due = standby.due = trio.Event()
        self.nursery.start_soon(self._receive, standby, request_id, due, name=f"standby[{channel.peer}]")
        await due.wait()
        if standby.reply is None:
            raise ChannelBroken(channel.peer, "the standby connection failed")
        return standby.reply

    async def _receive(self, standby: Standby, request_id: int, due: trio.Event) -> None:
        """Receive the reply to a vote request.  A separate task, as a cancelled receive would close the connection."""
        standby.reply = None
        try:
            standby.reply = await standby.channel.receive_reply(request_id, RequestVoteReply)
            standby.answered_at = self._clock.now()
        except (ChannelBroken, ProtocolError):
            standby.answered_at = -math.inf
            await standby.channel.drop()
        finally:
            standby.due = None
            due.set()

    async def take(self, voter: ServerId, *, answered_within: float) -> Standby | None:
        """Remove and return the connection to ``voter``, for the heartbeats to use.

        If it is busy, or has not worked in the last ``answered_within`` seconds, close it and return None.
        """
        standby = self._open.pop(voter, None)
        if standby is None:
            return None
        if standby.due is None and self._clock.now() - standby.answered_at <= answered_within:
            return standby
        await standby.channel.drop()
        return None

    async def drop(self, voter: ServerId) -> None:
        """Close the connection to this voter, if there is one."""
        if standby := self._open.pop(voter, None):
            await standby.channel.drop()

    async def drop_all(self, *, but: Collection[ServerId] = ()) -> None:
        """Close the connections to all voters except those in ``but``."""
        for voter in [*self._open]:
            if voter not in but:
                await self.drop(voter)
