"""A leader checks its contact with a majority and the progress of its log, and confirms reads."""

import pytest
import trio
from trio.testing import MockClock

from tests.support.extent import extent
from tests.tasks.parts import (
    N1,
    N2,
    N3,
    ScriptedPeer,
    follow_script,
    lead_term,
    make_config,
    make_server,
    settle,
    until,
)
from trio_raft._errors import NotLeader
from trio_raft._rules.state import Role
from trio_raft._server.raft.core.server import Server
from trio_raft._server.raft.leader import _quorum_append_contact, _quorum_contact, lead
from trio_raft._server.raft.reads.read_index import begin_reads, confirm_leadership, confirm_read_index
from trio_raft._types.entry import LogIndex, Term
from trio_raft._types.messages import Purpose
from trio_raft.testing._world.network import MemoryNetwork

TERM = 3


async def start(
    nursery: trio.Nursery, *, following: tuple[str, ...] = ("n2", "n3"), beating: tuple[str, ...] = ("n2", "n3")
) -> tuple[Server, dict[str, ScriptedPeer], MemoryNetwork]:
    """A leader of term 3, with the peers that accept entries and those that answer heartbeats."""
    network = MemoryNetwork()
    server = await make_server(terms=[1], term=TERM - 1, network=network)
    nursery.start_soon(server.journal.run, server)
    peers = {follower: ScriptedPeer(make_config(follower)) for follower in (N2, N3)}
    peers = {name: peer for name, peer in peers.items() if name in following or name in beating}
    for name, peer in peers.items():
        peer.answers_heartbeats = name in beating
        await peer.listen(network, nursery)
        if name in following:
            nursery.start_soon(accept_all, peer, nursery)
    lead_term(server, TERM)

    async def role() -> None:
        with trio.CancelScope() as server.role_scope:
            await lead(server)

    nursery.start_soon(role)
    return server, {str(name): peer for name, peer in peers.items()}, network


async def accept_all(peer: ScriptedPeer, nursery: trio.Nursery) -> None:
    while True:
        nursery.start_soon(follow_script, await peer.channel(Purpose.REPLICATION))


async def stepped_down(server: Server, *, within: float) -> float:
    """Seconds until the leader steps down."""
    began = trio.current_time()
    with trio.fail_after(within):
        await until(lambda: server.state.role is not Role.LEADER)
    return trio.current_time() - began


# ------------------------------------------------------------------------------------------- contact


async def test_quorum_contact_is_the_time_of_sending(autojump_clock: MockClock) -> None:
    """Contact with a majority is dated by when the answered requests were sent (R11, E9)."""
    server = await make_server()
    lead_term(server, 1)
    await trio.sleep(50)
    leadership = server.require_leadership()

    def contacts() -> tuple[float, float]:
        return _quorum_contact(server, leadership), _quorum_append_contact(server, leadership)

    assert contacts() == (0, 0)
    server.require_leadership().followers[N2].progress.last_contact = 30
    assert contacts() == (30, 0)
    server.require_leadership().followers[N3].progress.last_contact = 40
    server.require_leadership().followers[N3].progress.last_append_contact = 35
    assert contacts() == (40, 35)


async def test_quorum_contact_of_a_single_voter(autojump_clock: MockClock) -> None:
    """A leader that is the only voter always has contact with a majority."""
    server = await make_server(config=make_config(members=(N1,)))
    lead_term(server, 1)
    await trio.sleep(50)
    leadership = server.require_leadership()
    assert (_quorum_contact(server, leadership), _quorum_append_contact(server, leadership)) == (50, 50)


async def test_watch_contact_with_a_majority(autojump_clock: MockClock, nursery: trio.Nursery) -> None:
    """A leader that has contact with a majority keeps leading, though one follower is down."""
    server, _, _ = await start(nursery, following=("n2",), beating=("n2",))
    await trio.sleep(extent(25, 100))
    assert (server.state.role, server.state.commit_index) == (Role.LEADER, 2)


async def test_watch_contact_without_a_majority(autojump_clock: MockClock, nursery: trio.Nursery) -> None:
    """A leader without a round trip with a majority for ``leader_lease_timeout`` steps down in its own term
    (E9, R11).
    """
    server, _, network = await start(nursery)
    await trio.sleep(10)
    for peer in (N2, N3):
        network.cut(peer, N1)
    lease = server.config.timeouts.leader_lease_timeout
    took = await stepped_down(server, within=2 * lease)
    interval = server.config.timeouts.heartbeat_interval
    assert lease - 2 * interval - 0.02 <= took <= lease + 0.02
    assert server.state.current_term == TERM


# ------------------------------------------------------------------------------------------- a dead log


async def test_watch_log_stalled_with_heartbeats(autojump_clock: MockClock, nursery: trio.Nursery) -> None:
    """A leader without append replies from a majority steps down, though heartbeats are answered (R14, X1)."""
    server, _, _ = await start(nursery, following=())
    ticket = server.proposals.submit_nowait(b"a")
    stall_timeout = server.config.timeouts.replication_stall_timeout
    took = await stepped_down(server, within=2 * stall_timeout)
    assert stall_timeout <= took <= 1.2 * stall_timeout
    assert ticket.settled


async def test_watch_log_idle(autojump_clock: MockClock, nursery: trio.Nursery) -> None:
    """An idle leader keeps leading, and the stall timeout begins with the next write (R14)."""
    server, _, _ = await start(nursery)
    await trio.sleep(extent(2, 5) * server.config.timeouts.replication_stall_timeout)
    assert (server.state.role, server.state.commit_index) == (Role.LEADER, 2)
    server.proposals.submit_nowait(b"a")
    await trio.sleep(1)
    assert (server.state.role, server.state.commit_index) == (Role.LEADER, 3)


async def test_watch_log_with_a_follower_that_lost_data(autojump_clock: MockClock, nursery: trio.Nursery) -> None:
    """Rejections of a follower that lost data do not count as append replies (R14, X1)."""
    server, _, _ = await start(nursery, following=())
    server.require_leadership().followers[N2].progress.lost_data = True
    server.proposals.submit_nowait(b"a")

    async def refuse_for_ever() -> None:
        while server.require_leadership().followers:
            server.require_leadership().followers[N2].progress.last_append_contact = trio.current_time()
            await trio.sleep(0.1)

    nursery.start_soon(refuse_for_ever)
    await stepped_down(server, within=2 * server.config.timeouts.replication_stall_timeout)


# ------------------------------------------------------------------------------------------- reads


async def test_read_index_waits_for_the_no_op(autojump_clock: MockClock, nursery: trio.Nursery) -> None:
    """There is no read index before an entry of the leader's own term is committed (Q3)."""
    server, _, _ = await start(nursery, following=())
    with trio.move_on_after(5) as scope:
        await confirm_read_index(server)
    assert scope.cancelled_caught
    assert server.state.commit_index == 0
    assert begin_reads(server, pytest.fail) is None


async def test_read_index_after_the_no_op(autojump_clock: MockClock, nursery: trio.Nursery) -> None:
    """The read index is the commit index at the time when the read arrived, confirmed by one round (Q1, Q4)."""
    server, _, _ = await start(nursery)
    await trio.sleep(1)
    server.state.last_applied = LogIndex(2)
    began = trio.current_time()
    assert await confirm_read_index(server) == 2
    assert trio.current_time() - began < 0.01


async def test_confirm_needs_a_later_heartbeat(autojump_clock: MockClock, nursery: trio.Nursery) -> None:
    """A heartbeat that was sent before a read arrived does not confirm the read (Q4)."""
    server, peers, network = await start(nursery)
    await trio.sleep(1)
    for peer in (N2, N3):
        network.set_delay(N1, peer, 0.1)
    await trio.sleep(1)
    began = trio.current_time()
    await confirm_leadership(server)
    # The new round trip takes longer than the rest of the one that was in progress.
    assert trio.current_time() - began >= 0.1
    rounds = [beat.round for peer in peers.values() for _, beat in peer.heartbeats]
    assert max(rounds) == server.require_leadership().reads.current == 1


async def test_confirm_shares_rounds(autojump_clock: MockClock, nursery: trio.Nursery) -> None:
    """Reads that arrive together share one round (Q4)."""
    server, _, _ = await start(nursery)
    await trio.sleep(1)
    before = server.require_leadership().reads.current
    async with trio.open_nursery() as readers:
        for _ in range(100):
            readers.start_soon(confirm_leadership, server)
    assert server.require_leadership().reads.current - before == 1


async def test_confirm_cut_off_leader(autojump_clock: MockClock, nursery: trio.Nursery) -> None:
    """A read on a leader that is cut off ends with the leadership (Q1, X3)."""
    server, _, network = await start(nursery)
    await trio.sleep(1)
    for peer in (N2, N3):
        network.cut(N1, peer)
    began = trio.current_time()
    with pytest.raises(NotLeader):
        await confirm_leadership(server)
    assert trio.current_time() - began <= server.config.timeouts.leader_lease_timeout + 0.05


async def test_confirm_deposed_in_between(autojump_clock: MockClock, nursery: trio.Nursery) -> None:
    """A read that began in one leadership is not confirmed by a later one of the same server (Q1)."""
    server, _, _ = await start(nursery, following=())
    errors: list[str] = []

    async def read() -> None:
        try:
            await confirm_read_index(server)
        except NotLeader:
            errors.append("not leader")

    nursery.start_soon(read)
    await trio.sleep(0.5)
    server.adopt_term(Term(7), N2)
    lead_term(server, 8)
    await settle()
    assert errors == ["not leader"]


async def test_confirm_by_a_follower(autojump_clock: MockClock) -> None:
    """A server that does not lead raises NotLeader at once (Q1, X3)."""
    server = await make_server()
    for call in (confirm_read_index, confirm_leadership):
        with pytest.raises(NotLeader):
            await call(server)


async def test_confirm_by_a_single_voter(autojump_clock: MockClock, nursery: trio.Nursery) -> None:
    """A leader that is the only voter confirms reads itself (Q1)."""
    server = await make_server(config=make_config(members=(N1,)))
    nursery.start_soon(server.journal.run, server)
    lead_term(server, 1)
    await server.journal.wait_durable(server.journal.position)
    await confirm_leadership(server)
    assert await confirm_read_index(server) == 1
