"""This module asks all members for their reports, from which the status is judged and digests are compared.

Each round dials anew, so it shows who can be reached now.  It needs no leader and no quorum.

House rule: one round at a time, since a member keeps only two such connections of each peer.  It ends within
``ROUND_SECONDS``, whatever the timeouts are.
"""

import math
from collections.abc import Mapping
from contextlib import AsyncExitStack

import attrs
import trio

from trio_raft._errors import HandshakeRefused, ProtocolError
from trio_raft._server.raft.core.server import Server
from trio_raft._server.raft.membership.reconfiguration import Member, members_of
from trio_raft._server.status.reporting import Reporter
from trio_raft._settings.config import Timeouts
from trio_raft._transport.channel import Channel, ChannelBroken, ConnectionRefused, dial
from trio_raft._types.configuration import Configuration
from trio_raft._types.messages import Purpose, ServerId, StatusReply, StatusRequest

ASK_SECONDS, ROUND_SECONDS = 0.9, 1.2

CATCH_UP_SECONDS = 0.5
"""A member lags if after this time it still lacks what the leader had committed."""


@attrs.define
class Answers:
    """Holds the outcome of one round: each member's report, or why it gave none."""

    configuration: Configuration
    members: Mapping[ServerId, Member]
    """These two are from the beginning of the round, unless only the members' roles have changed since."""
    reports: dict[ServerId, StatusReply] = attrs.field(factory=dict[ServerId, StatusReply])
    failures: dict[ServerId, ChannelBroken | ProtocolError] = attrs.field(
        factory=dict[ServerId, ChannelBroken | ProtocolError]
    )

    @property
    def leader(self) -> ServerId | None:
        """Who says that it leads, unless another one is in a later term."""
        term = max(report.term for report in self.reports.values())
        return next(
            (member for member, each in self.reports.items() if (each.role, each.term) == ("leader", term)), None
        )

    def behind(self) -> list[ServerId]:
        """Those that lack something that the leader had committed."""
        committed = self.reports[leader].commit_index if (leader := self.leader) else 0
        return [member for member, each in self.reports.items() if each.last_applied < committed]

    def is_gone(self, member: ServerId) -> bool:
        """Is it certain that this member does not serve?"""
        failure = self.failures.get(member)
        return isinstance(failure, ConnectionRefused) or self.refusal_of(member) in ("quarantined", "disowned")

    def refusal_of(self, member: ServerId) -> str:
        """The code with which it has refused the connection, if it has."""
        failure = self.failures.get(member)
        return failure.code if isinstance(failure, HandshakeRefused) else ""


class Gatherer:
    """Asks all members for their reports, in rounds that concurrent callers share."""

    def __init__(self, reporter: Reporter) -> None:
        self.reporter = reporter
        self._server = reporter.server
        self._clock = reporter.server.environment.clock
        self._turn = trio.Lock()
        self._last, self._ended_at = Answers(self._server.state.configuration, {}), -math.inf

    async def gather(self) -> Answers:
        """Ask all members.  Callers that come during a round share it.  Cancelled: the next caller begins anew."""
        asked_at = self._clock.now()
        async with self._turn:
            if self._ended_at <= asked_at:
                self._last = await self._round()
                self._ended_at = self._clock.now()
            return self._last

    async def _round(self) -> Answers:
        server, ends = self._server, self._clock.now() + ROUND_SECONDS
        answers = Answers(server.state.configuration, members_of(server))
        channels: dict[ServerId, Channel] = {}
        async with AsyncExitStack() as stack:
            async with trio.open_nursery() as nursery:
                for member in answers.members:
                    if member != server.node_id:
                        nursery.start_soon(self._ask_first, member, answers, channels, stack)
                answers.reports[server.node_id] = await self.reporter.report()
            # Under load, every member is a moment behind.
            with self._clock.move_on_at(min(ends, self._clock.now() + CATCH_UP_SECONDS)):
                async with trio.open_nursery() as nursery:
                    if answers.failures and (leader := answers.leader) and leader not in answers.behind():
                        # By now it can tell whether it still hears the silent ones.
                        nursery.start_soon(self._ask_again, leader, answers, channels.get(leader))
                    for member in answers.behind():
                        nursery.start_soon(self._ask_until_current, member, answers, channels.get(member))
        current = server.state.configuration
        if current != answers.configuration and {*current.members} == {*answers.members}:
            # A server that lost its disk may have caught up meanwhile, and learned that it is no voter yet.
            answers.configuration, answers.members = current, members_of(server)
        return answers

    async def _ask_first(
        self, member: ServerId, answers: Answers, channels: dict[ServerId, Channel], stack: AsyncExitStack
    ) -> None:
        server, began = self._server, self._clock.now()
        try:
            with self._clock.move_on_after(ASK_SECONDS):
                channel = channels[member] = await dial_for_status(server, member)
                stack.push_async_callback(channel.drop)
                server.standing.note_accepted(began)
                answers.reports[member] = await channel.request(StatusRequest(), StatusReply)
                return
            raise ChannelBroken(member, f"no answer within {ASK_SECONDS} s")
        except (ChannelBroken, ProtocolError) as error:
            answers.failures[member] = error

    async def _ask_until_current(self, member: ServerId, answers: Answers, channel: Channel | None) -> None:
        while member in answers.behind():
            await self._clock.sleep(CATCH_UP_SECONDS / 10)
            if not await self._ask_again(member, answers, channel):
                return

    async def _ask_again(self, member: ServerId, answers: Answers, channel: Channel | None) -> bool:
        """False if it no longer answers.  Then its earlier report stays."""
        try:
            report = await (
                self.reporter.report() if channel is None else channel.request(StatusRequest(), StatusReply)
            )
        except (ChannelBroken, ProtocolError):
            return False
        # The leader's commit index is the mark for all, so it must not move on.
        committed = answers.reports[member].commit_index if member == answers.leader else report.commit_index
        answers.reports[member] = attrs.evolve(report, commit_index=committed)
        return True


async def dial_for_status(server: Server, member: ServerId, timeouts: Timeouts | None = None) -> Channel:
    """Not ``dial_peer``: what an operator's question finds must not change what this server does."""
    if (address := server.addresses.of(member)) is None:
        raise ChannelBroken(member, "no address is known for it")
    return await dial(
        server.transport,
        address,
        server.handshake,
        receiver=member,
        purpose=Purpose.STATUS,
        environment=server.environment,
        timeouts=timeouts or server.config.timeouts,
    )
