"""A follower that is behind asks a scripted leader for the outcomes of urgent commands (X15)."""

import math
import zlib
from types import SimpleNamespace

import pytest
import trio

from trio_raft import NoLeader, Rejected, Timeouts
from trio_raft._calls.leader_calls import OutcomeOf
from trio_raft._calls.leader_outcomes import OutcomePart
from trio_raft._calls.outcome_codec import OutcomeCodec
from trio_raft._calls.tickets import Ticket
from trio_raft._runtime.environment import TrioClock
from trio_raft._server.requests import late_outcomes
from trio_raft._server.requests.late_commands import LATE, LateCommands
from trio_raft._server.requests.leader_link import ForwardedTicket
from trio_raft._types.entry import EntryKind, in_session

CODEC = OutcomeCodec(str)
RESULT = CODEC.encode("from the leader")
PATIENCE = LATE * Timeouts().heartbeat_timeout


def command(number=3):
    return in_session((1, 2, number, 0), b"renew")


def whole(outcome):
    return OutcomePart(outcome, is_last=True, checksum=zlib.crc32(outcome))


FIRST_PART = OutcomePart(RESULT[:5], is_last=False, checksum=0)
LAST_PART = OutcomePart(RESULT[5:], is_last=True, checksum=zlib.crc32(RESULT))


class Follower:
    """Its leader gives the next of ``replies`` after ten seconds."""

    def __init__(self):
        self.late_commands = LateCommands(TrioClock(), Timeouts())
        self.proposals = SimpleNamespace(submit_if_possible=self.submit_now)
        self.replies = []
        self.calls = []
        self.asked_at = math.inf

    def submit_now(self, _data, _kind, *, urgent):
        return ForwardedTicket(9, 2, is_urgent=urgent)

    async def submit(self, data, kind, *, urgent):
        return self.submit_now(data, kind, urgent=urgent)

    async def ask_leader(self, call):
        self.calls.append(call)
        self.asked_at = trio.current_time()
        await trio.sleep(10)
        reply = self.replies.pop(0)
        if isinstance(reply, Exception):
            raise reply
        return reply

    def forward(self, *, index=9, number=3):
        ticket = late_outcomes.submit_watched_now(self, command(number), EntryKind.SESSION_COMMAND)
        ticket.index = index
        return ticket


@pytest.fixture
async def follower(nursery, monkeypatch):
    monkeypatch.setattr(late_outcomes, "ask_leader", Follower.ask_leader)
    monkeypatch.setattr(late_outcomes, "submit", Follower.submit)
    monkeypatch.setattr(late_outcomes, "MAX_REQUESTS", 2)
    server = Follower()
    nursery.start_soon(late_outcomes.fetch_late_outcomes, server, CODEC)
    await trio.sleep(1)
    return server


async def test_late_command_gets_its_result_in_parts(follower, autojump_clock):
    follower.replies = [FIRST_PART, LAST_PART]
    ticket = await late_outcomes.submit_watched(follower, command(), EntryKind.SESSION_COMMAND)
    await trio.sleep(5)
    assert follower.asked_at == 1 + PATIENCE
    await trio.sleep(20)
    assert (ticket.outcome(), ticket.is_urgent, ticket.is_watched) == ("from the leader", True, True)
    assert follower.calls == [
        OutcomeOf(session_index=1, session_term=2, sequence=3, checksum=zlib.crc32(b"renew"), index=9, start=start)
        for start in (0, 5)
    ]


async def test_late_command_gets_its_rejection_once_it_is_appended(follower, autojump_clock):
    follower.replies = [whole(CODEC.encode_rejection(Rejected("too late")))]
    ticket = follower.forward(index=0)
    await trio.sleep(5 * PATIENCE)
    assert (follower.calls, ticket.is_urgent) == ([], True)
    ticket.index = 9
    await trio.sleep(20)
    with pytest.raises(Rejected, match="too late"):
        ticket.outcome()


@pytest.mark.parametrize(
    "replies", [[None], [FIRST_PART, None], [LAST_PART], [NoLeader(1, "a test")], [ValueError("unknown call")]]
)
async def test_ticket_is_left_to_its_link_without_a_whole_outcome(follower, replies, autojump_clock):
    follower.replies = list(replies)
    ticket = follower.forward()
    await trio.sleep(60)
    assert (ticket.settled, len(follower.calls), follower.late_commands.newest_fetched) == (False, len(replies), 0)


@pytest.mark.parametrize("reply", [FIRST_PART, whole(RESULT)])
async def test_own_result_that_comes_first_stays(follower, reply, autojump_clock):
    follower.replies = [reply]
    ticket = follower.forward()
    await trio.sleep(5)
    ticket.resolve("from here")
    await trio.sleep(60)
    assert (ticket.outcome(), len(follower.calls)) == ("from here", 1)


async def test_only_awaited_commands_are_fetched_and_few_at_once(follower, autojump_clock):
    follower.replies = [whole(RESULT)] * 3
    follower.late_commands.watch(Ticket(1, 2), command())
    follower.forward(index=2, number=0)
    follower.forward(index=3).resolve("from here")
    tickets = [follower.forward(index=index) for index in (8, 9, 7)]
    follower.forward(index=4).is_abandoned = True
    await trio.sleep(5)
    assert sorted(call.index for call in follower.calls) == [8, 9]
    await trio.sleep(60)
    assert [ticket.outcome() for ticket in tickets] == ["from the leader"] * 3
    assert (len(follower.calls), follower.late_commands.newest_fetched) == (3, 9)


async def test_each_command_is_late_at_its_own_time(follower, autojump_clock):
    follower.forward()
    await trio.sleep(PATIENCE / 2)
    follower.forward()
    await trio.sleep(PATIENCE * 3 / 4)
    assert follower.asked_at == pytest.approx(1 + PATIENCE)
    await trio.sleep(PATIENCE)
    assert follower.asked_at == pytest.approx(1 + 1.5 * PATIENCE)
