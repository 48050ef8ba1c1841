"""A follower that is ordered to take over, and a leader that looks for a successor."""

import pytest
import trio
from trio.testing import MockClock

from tests.tasks.parts import (
    N1,
    N2,
    N3,
    ScriptedPeer,
    connect,
    lead_term,
    listen_for,
    make_config,
    make_server,
    run_roles,
    settle,
    workers,
)
from trio_raft._errors import TransferFailed
from trio_raft._rules.state import Role
from trio_raft._server.raft.core.server import Server
from trio_raft._server.raft.elections.transfer import (
    _try_successors,
    answer_timeout_now,
    choose_successor,
    transfer_leadership,
)
from trio_raft._types.configuration import Configuration
from trio_raft._types.entry import LogIndex, Term
from trio_raft._types.messages import (
    Heartbeat,
    HeartbeatReply,
    Purpose,
    RequestVote,
    ServerId,
    TimeoutNow,
    TimeoutNowReply,
)
from trio_raft.testing._world.network import MemoryNetwork

ORDER = TimeoutNow(Term(3), N2)


async def make_follower(network: MemoryNetwork | None = None) -> Server:
    """A follower of n2, the leader of term 3."""
    server = await make_server(terms=[1], term=3, network=network)
    server.answer_heartbeat(Heartbeat(Term(3), N2, 0))
    return server


def refusal(server: Server, order: TimeoutNow = ORDER) -> str:
    """Why the server does not take over.  Its state must stay as it is."""
    before = server.state.current_term, server.state.voted_for, server.state.role
    reply, _ = answer_timeout_now(server, order)
    assert not reply.accepted
    assert (server.state.current_term, server.state.voted_for, server.state.role) == before
    assert reply.term == server.state.current_term
    return reply.reason


# ------------------------------------------------------------------------------------------- the successor


async def test_order_from_another_term_or_leader(autojump_clock: MockClock) -> None:
    """A server ignores an order of an earlier term, of a later one, and of a server that it does not follow (T2)."""
    server = await make_follower()
    for order in (TimeoutNow(Term(2), N2), TimeoutNow(Term(4), N2), TimeoutNow(Term(3), N3)):
        assert refusal(server, order) == f"it does not follow {order.leader} in term {order.term}"


async def test_order_to_a_learner_or_a_stranger(autojump_clock: MockClock) -> None:
    """A learner, and a server that is no member any more, ignore the order (T2, E7)."""
    server = await make_follower()
    for configuration in (Configuration((N2, N3), (N1,)), Configuration((N2, N3))):
        server.state.configuration = configuration
        assert refusal(server) == "it is no voter"


async def test_order_to_a_server_that_cannot_lead(autojump_clock: MockClock) -> None:
    """A server that is closing, or has not applied all committed entries, refuses the order (E13)."""
    server = await make_follower()
    server.state.raise_commit(LogIndex(1))
    assert refusal(server) == "it has not applied all committed entries yet"
    server.state.last_applied = LogIndex(1)
    server.closed = True
    assert refusal(server) == "it is closing, it lacks file descriptors, or its disk is full or stalled"


async def test_order_is_obeyed_after_the_vote_is_durable(autojump_clock: MockClock, nursery: trio.Nursery) -> None:
    """The successor asks for votes, without a pre-vote, once its own vote for the next term is durable (E2, E8)."""
    network = MemoryNetwork()
    server = await make_follower(network)
    voter = ScriptedPeer(make_config(N3), answers_heartbeats=False)
    await voter.listen(network, nursery)
    await listen_for(server, nursery)
    nursery.start_soon(server.journal.run, server)
    nursery.start_soon(run_roles, server)
    await settle()
    workers(server.environment).stall()
    leader = await connect(network, server, Purpose.CONTROL, sender=N2)
    # The reply carries the term before the election, so it needs no write.
    assert await leader.request(ORDER, TimeoutNowReply, within=0.1) == TimeoutNowReply(Term(3), accepted=True)
    assert (server.state.role, server.state.current_term, server.state.voted_for) == (Role.CANDIDATE, 4, N1)
    await trio.sleep(0.5)
    assert voter.dials == []
    workers(server.environment).resume()
    channel = await voter.channel(Purpose.CONTROL)
    request = (await channel.receive()).message
    assert request == RequestVote(Term(4), N1, LogIndex(1), Term(1), pre_vote=False, transfer=True)


# ------------------------------------------------------------------------------------------- the leader


async def test_choose_successor(autojump_clock: MockClock) -> None:
    """The successor is the voter with the longest log, of those that answer and may vote (T2)."""
    n4, n5 = ServerId("n4"), ServerId("n5")
    server = await make_server(config=make_config(members=(N1, N2, N3, n4, n5)))
    lead_term(server, 1)
    leadership = server.require_leadership()
    followers = leadership.followers
    for number, name in enumerate((N2, N3, n4, n5)):
        followers[name].progress.match_index = LogIndex(number)
    assert choose_successor(server, leadership) == n5
    server.state.configuration = Configuration((N1, N2, N3, n4), (n5,))
    assert choose_successor(server, leadership) == n4
    followers[n4].failed_at = trio.current_time()
    assert choose_successor(server, leadership) == N3
    followers[N3].progress.lost_data = True
    assert choose_successor(server, leadership) == N2
    followers[N2].reply = HeartbeatReply(server.state.current_term, 0, ready=False)
    assert choose_successor(server, leadership) is None
    followers[N2].reply = HeartbeatReply(server.state.current_term, 0, ready=True)
    await trio.sleep(server.config.timeouts.heartbeat_timeout)
    assert choose_successor(server, leadership) is None


# ------------------------------------------------------------------------------------------- the other voters


async def test_no_promise_before_the_term_is_durable(autojump_clock: MockClock, nursery: trio.Nursery) -> None:
    """After a restart in the term before, a late successor of that term's leader would end the promise (Q2, Q5)."""
    server = await make_follower()
    heartbeat = Heartbeat(Term(4), N3, 0, needs_lease=True)
    assert server.answer_heartbeat(heartbeat).lease_promise == 0
    nursery.start_soon(server.journal.run, server)
    await server.journal.wait_durable(server.vote_position)
    assert server.answer_heartbeat(heartbeat).lease_promise == server.config.timeouts.heartbeat_timeout


# ------------------------------------------------------------------------------------ rare cases


async def test_transfer_leadership_elected_again(autojump_clock: MockClock, nursery: trio.Nursery) -> None:
    """A transfer fails if the old leader wins the next term."""
    server = await make_server()
    lead_term(server, 1)

    async def win_again() -> None:
        await trio.lowlevel.checkpoint()
        server.step_down("the test says so")
        lead_term(server, 2)

    nursery.start_soon(win_again)
    with pytest.raises(TransferFailed, match="it was elected again"):
        await transfer_leadership(server, N2)


async def test_order_is_answered_from_a_higher_term(autojump_clock: MockClock, nursery: trio.Nursery) -> None:
    """A leader adopts the higher term in its successor's refusal, and stops trying (paper 5.1)."""
    network = MemoryNetwork()
    server = await make_server(network=network)
    successor = ScriptedPeer(make_config(N2), answers_heartbeats=False)
    await successor.listen(network, nursery)
    lead_term(server, 1)
    leadership = server.require_leadership()
    leadership.followers[N2].progress.match_index = server.state.log.last_index

    async def refuse() -> None:
        channel = await successor.channel(Purpose.CONTROL)
        frame = await channel.receive()
        await channel.send(TimeoutNowReply(Term(7), accepted=False), request_id=frame.request_id)

    nursery.start_soon(refuse)
    with trio.fail_after(10):
        await _try_successors(server, leadership, server.begin_transfer(N2, within=1), server.environment.clock)
    assert (server.state.role, server.state.current_term) == (Role.FOLLOWER, 7)
