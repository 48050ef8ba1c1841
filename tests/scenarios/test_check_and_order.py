"""What happens to a command before it is in the log: the leader's check, and its place among the others."""

from collections import Counter
from contextlib import suppress

import pytest
import trio
import trio.testing

import trio_raft
from tests.support.extent import extent, seeds
from trio_raft.testing import Latency


class Register(trio_raft.StateMachine[tuple[int, int], int]):
    """Compare and set."""

    value = 0

    def check(self, command):
        if command[0] != self.value:
            raise trio_raft.Rejected(f"the value is {self.value}")

    def apply(self, entry):
        self.check(entry.command)
        self.value = entry.command[1]
        return self.value


class Positive(trio_raft.StateMachine[int, int]):
    def check(self, command):
        if command < 0:
            raise trio_raft.Rejected("negative")

    def apply(self, entry):
        assert entry.command >= 0
        return entry.index


async def leader_first(cluster):
    leader = await cluster.wait_leader()
    for node in cluster.nodes.values():
        await node.barrier()
    return sorted(cluster.nodes.values(), key=lambda node: node is not leader)


async def test_first_command_of_a_session_is_checked(raft_cluster):
    """Also if the follower has applied the opening of the session before the leader has (C4)."""
    async with raft_cluster(Positive) as cluster:
        leader, follower, _ = await leader_first(cluster)
        cluster.workers[leader.node_id].latency = Latency(0.02)
        async with follower.session() as session:
            with pytest.raises(trio_raft.Rejected):
                await session.propose(-1)


async def test_leader_that_lags_does_not_refuse(raft_cluster):
    """A follower acknowledges a write before the leader has applied it.  The next check must see it (C4)."""
    async with raft_cluster(Register) as cluster:
        leader, follower, _ = await leader_first(cluster)
        cluster.workers[leader.node_id].latency = Latency(0.05)
        assert [await follower.propose((value, value + 1)) for value in range(3)] == [1, 2, 3]
        assert leader.machine.value < 3
        refused, ticket = leader.submit_nowait((9, 9)), leader.submit_nowait((3, 4))
        assert await ticket.wait() == 4
        assert ticket.index == leader.last_applied
        with pytest.raises(trio_raft.Rejected, match="is 3"):
            await refused.wait()


@pytest.mark.soak
@pytest.mark.parametrize("waits", [True, False])
async def test_replaced_leader_does_not_refuse(raft_cluster, waits):
    """After a pause, its state is stale (C4)."""
    async with raft_cluster(Register) as cluster:
        old, follower, _ = await leader_first(cluster)
        cluster.pause(old.node_id)
        await trio.sleep(5)
        await follower.propose((0, 1))
        cluster.resume(old.node_id)
        assert old.role == "leader"
        if waits:
            assert await old.propose((1, 2)) == 2
        else:
            with pytest.raises(trio_raft.LeadershipLost):
                await old.submit_nowait((1, 2)).wait()


async def test_refusal_needs_a_quorum(raft_cluster):
    """A leader that was cut off a moment ago refuses nothing (C4)."""
    async with raft_cluster(Positive) as cluster:
        leader, *_ = await leader_first(cluster)
        cluster.partition([leader.node_id])
        with pytest.raises(trio_raft.NoLeader):
            await leader.propose(-1)


@pytest.mark.soak
@pytest.mark.parametrize("raft_seed", seeds(1, 3))
@pytest.mark.parametrize("successors", extent([[2, 0, 1, 2]], [[1], [2], [2, 0, 1, 2]]), ids=str)
async def test_order_across_transfers(raft_cluster, successors, raft_seed):
    """The commands of one task keep their order, also among refused ones, and if its own server takes over (T3)."""
    async with raft_cluster(Positive) as cluster:
        nodes, tickets = await leader_first(cluster), []

        async def transfer():
            for place in successors:
                await trio.sleep(0.004)
                await nodes[0].transfer_leadership(nodes[place].node_id)

        async with trio.open_nursery() as nursery:
            nursery.start_soon(transfer)
            while nursery.child_tasks or len(tickets) < 100:
                tickets.append(await nodes[1].submit(len(tickets)))
                if len(tickets) % 16 == 0:
                    with suppress(trio_raft.Rejected):
                        await nodes[1].submit(-1)
                await trio.sleep(0.0002)
        indexes = [await ticket.wait() for ticket in tickets]
        assert indexes == sorted(indexes)


@pytest.mark.soak
async def test_checks_of_waiting_commands_do_not_add_up(raft_cluster):
    """Each check is quick, but together they take longer than an election timeout (K1)."""
    checks = []

    class Costly(Positive):
        def check(self, command):
            checks.append(trio.current_time())

    async with raft_cluster(Costly) as cluster:
        leader, *_ = await leader_first(cluster)
        server, term = leader._server, leader.term
        server.environment.clock.stopwatch = lambda: 0.004 * len(checks)
        server.leadership.most_pending_bytes = 0  # All commands wait, as during a transfer.
        async with trio.open_nursery() as nursery:
            for number in range(600):
                nursery.start_soon(leader.propose, number)
            await trio.testing.wait_all_tasks_blocked()
            server.end_transfer(server.leadership)
        assert (len(checks), leader.term) == (600, term)
        assert 0.004 * max(Counter(checks).values()) < trio_raft.Timeouts().loop_blocked_threshold + 0.004
