"""This module finds out what a voter knows of a tie between the members' states (V6).

A vote says so itself, except that of release 0.19.0.  Such a voter is asked for its status before its vote counts.

House rule: a voter that gives no status delays the election, but does not prevent it.
"""

from contextlib import suppress

from trio_raft._errors import ProtocolError
from trio_raft._rules.trust import UNDATED, TieNews, Trust
from trio_raft._server.raft.core.peers import connected
from trio_raft._server.raft.core.server import Server
from trio_raft._transport.channel import ChannelBroken
from trio_raft._types.entry import LogIndex
from trio_raft._types.messages import Purpose, RequestVoteReply, ServerId, StatusReply, StatusRequest
from trio_raft._types.releases import TIE_NEWS_RELEASE

STATUS_SHARE = 0.25
"""The fraction of ``election_timeout`` for which a vote waits for the voter's status."""


async def news_of_voter(server: Server, voter: ServerId, vote: RequestVoteReply) -> TieNews:
    """What ``voter`` knows of ties.  No checkpoint unless it runs an earlier release."""
    if vote.granted and server.host.guards_state and server.releases.oldest([voter]) < TIE_NEWS_RELEASE:
        seconds = STATUS_SHARE * server.config.timeouts.election_timeout
        with server.environment.clock.move_on_after(seconds), suppress(ChannelBroken, ProtocolError):
            async with connected(server, voter, Purpose.STATUS) as channel:
                return _news_in(await channel.request(StatusRequest(), StatusReply))
    return TieNews(vote.tied_at, vote.settled_at)


def _news_in(report: StatusReply) -> TieNews:
    changed_at = LogIndex(report.doubted_at)
    if report.trust == Trust.DISPUTED.value:
        return TieNews(tied_at=changed_at, settled_at=LogIndex(0))
    return TieNews(
        tied_at=UNDATED if report.is_tied else LogIndex(0),
        settled_at=changed_at if report.trust == Trust.TRUSTED.value else LogIndex(0),
    )
