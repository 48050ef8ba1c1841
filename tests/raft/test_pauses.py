"""After a pause of the whole process, messages that have arrived are handled before timers are believed."""

import pytest
import trio
from trio.testing import MockClock

from tests.tasks.parts import N2, N3, command, lead_term, make_config, make_server, record, workers
from trio_raft import Timeouts
from trio_raft._rules.state import Role
from trio_raft._runtime.environment import Worker
from trio_raft._server.raft.elections.election import _Round
from trio_raft._server.raft.leader import lead
from trio_raft._types.entry import Term
from trio_raft._types.messages import RequestVoteReply
from trio_raft.events import DiskStalled, RoleChanged


@pytest.mark.parametrize(("heartbeat", "pause"), [(1, 7), (30, 2.5)])
async def test_pause_during_a_write(
    heartbeat: float, pause: float, mock_clock: MockClock, nursery: trio.Nursery
) -> None:
    """A write that returned during a pause of the process is not reported as a stalled disk (K2, E10, S9)."""
    mock_clock.autojump_threshold = 0
    timeouts = Timeouts(heartbeat_timeout=heartbeat, election_timeout=heartbeat)
    server = await make_server(config=make_config(timeouts=timeouts))
    recorder = record(server)
    nursery.start_soon(server.journal.run, server)
    nursery.start_soon(server.journal.watch, server)
    await trio.sleep(0.5)
    workers(server.environment).stall(Worker.JOURNAL)
    server.journal.supersede([command(1, 1)])
    await trio.sleep(0.1)
    mock_clock.jump(pause)
    # Timers fire first, and then the messages that have arrived are read.
    for _ in range(5):
        await trio.lowlevel.checkpoint()
    workers(server.environment).resume()
    await trio.sleep(5)
    assert server.journal.durable_index == 1
    assert recorder.of(DiskStalled) == []


async def test_stalled_disk_after_a_pause(mock_clock: MockClock, nursery: trio.Nursery) -> None:
    """A disk that still hangs after a pause is reported within one heartbeat interval (S9, E10)."""
    mock_clock.autojump_threshold = 0
    server = await make_server()
    recorder = record(server)
    nursery.start_soon(server.journal.run, server)
    nursery.start_soon(server.journal.watch, server)
    workers(server.environment).stall(Worker.JOURNAL)
    server.journal.supersede([command(1, 1)])
    await trio.sleep(0.1)
    mock_clock.jump(7)
    await trio.sleep(server.config.timeouts.heartbeat_interval + 0.01)
    assert len(recorder.of(DiskStalled)) == 1


async def test_pause_of_a_leader_with_entries_in_flight(mock_clock: MockClock, nursery: trio.Nursery) -> None:
    """A paused leader handles the acknowledgements that have arrived before it steps down (K2, R14)."""
    mock_clock.autojump_threshold = 0
    server = await make_server()
    recorder = record(server)
    nursery.start_soon(server.journal.run, server)
    lead_term(server, 1)
    follower, *_ = server.require_leadership().followers.values()
    # The leader must not step down for loss of contact.
    for each in server.require_leadership().followers.values():
        each.progress.last_contact = float("inf")
    nursery.start_soon(lead, server)
    await trio.sleep(3)
    mock_clock.jump(20)
    for _ in range(5):
        await trio.lowlevel.checkpoint()
    follower.progress.last_append_contact = trio.current_time()
    follower.progress.match_index = server.state.log.last_index
    server.advance_commit()
    await trio.sleep(3)
    assert server.require_leadership().term == 1
    assert [event.role for event in recorder.of(RoleChanged)][-1] == Role.LEADER.value


async def test_pause_during_a_pre_vote(mock_clock: MockClock, nursery: trio.Nursery) -> None:
    """Pre-votes that arrived during a pause do not count, since they may be out of date (E6, E8, K2)."""
    mock_clock.autojump_threshold = 0
    server = await make_server(term=3)
    server.transition(Term(3), Role.CANDIDATE, "the test says so")
    campaign_round = _Round(server, pre_vote=True)
    await trio.sleep(0.1)
    mock_clock.jump(5)
    for voter in (N2, N3):
        campaign_round._handle_reply(voter, RequestVoteReply(Term(3), True, True, Term(4)))
    assert (server.state.role, server.state.current_term) == (Role.CANDIDATE, 3)
    assert server.candidacy.report == (
        "the election for term 4 needs 2 votes, and this node has 3; the votes came too late to count, so this node "
        "asks again. Check if its host is overloaded"
    )
