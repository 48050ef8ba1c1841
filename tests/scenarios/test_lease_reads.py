"""Reads that rely on the promises of a majority, without a round of heartbeats (``consistency="lease"``)."""

import pytest
import trio

import trio_raft
from tests.support.scenario import running_scenario
from trio_raft import LeadershipLost, Node, NotLeader
from trio_raft._types.messages import AppendEntriesReply, Heartbeat, TimeoutNow
from trio_raft.testing import ClusterSettings, Latency

HEARTBEAT_TIMEOUT = trio_raft.Timeouts().heartbeat_timeout


class Stock(trio_raft.Replicated):
    count: int = 0


async def read(node: Node) -> list[bytes]:
    return await node.read(lambda machine: list(machine.commands), consistency="lease")


@pytest.mark.soak
async def test_lease_read_asks_nobody(autojump_clock: object) -> None:
    """After the first read, reads take no time, and no heartbeat carries a round for them."""
    async with running_scenario(forwarding=False) as cluster:
        leader = await cluster.elected()
        await cluster.write(leader, b"a")
        assert await read(leader) == [b"a"]
        rounds: list[int] = []
        cluster.checker.watchers.append(
            lambda *sent: rounds.append(sent[2].round) if isinstance(sent[2], Heartbeat) else None
        )
        for number in range(50):
            await cluster.write(leader, b"%d" % number)
            began = trio.current_time()
            assert len(await read(leader)) == number + 2
            assert trio.current_time() == began
            await trio.sleep(0.1)
        assert len(rounds) > 10
        assert len(set(rounds)) == 1
        with pytest.raises(NotLeader):
            await read(cluster.nodes[cluster.others(leader)[0]])


async def test_a_timeout_in_whole_seconds_gives_a_lease(raft_cluster) -> None:
    settings = ClusterSettings(timeouts=trio_raft.Timeouts(heartbeat_timeout=1))
    async with raft_cluster(Stock, settings) as cluster:
        leader = await cluster.wait_leader()
        term = leader.term
        await leader.read(lambda stock: stock.count, consistency="lease")
        await trio.sleep(3)
        assert (leader.role, leader.term) == ("leader", term)


async def test_no_lease_without_heartbeats(autojump_clock: object) -> None:
    """A leader that a majority does not answer has no lease for longer than they promised (Q2)."""
    async with running_scenario(forwarding=False) as cluster:
        leader = await cluster.elected()
        await read(leader)
        await cluster.write(leader, b"a")  # A Confirm may answer the read before the first promises arrive.
        cluster.partition([leader.node_id], cluster.others(leader))
        began = answered = trio.current_time()
        with pytest.raises(NotLeader):
            while True:
                await read(leader)
                answered = trio.current_time()
                await trio.sleep(0.001)
        assert 0.5 * HEARTBEAT_TIMEOUT < answered - began < HEARTBEAT_TIMEOUT


async def test_no_lease_after_a_pause(autojump_clock: object) -> None:
    """A process that was stopped answers no read from before, although it still believes that it leads (Q1, Q2)."""
    async with running_scenario(forwarding=False) as cluster:
        old = await cluster.elected()
        await read(old)
        cluster.pause(old.node_id)
        new = await cluster.elected(*cluster.others(old))
        await cluster.write(new, b"a")
        assert old.role == "leader"

        async def resume() -> None:
            cluster.resume(old.node_id)

        async with trio.open_nursery() as nursery:
            # The read begins before the process continues.
            nursery.start_soon(resume)
            with pytest.raises(NotLeader):
                await read(old)


@pytest.mark.soak
async def test_promise_outlasts_the_process(autojump_clock: object) -> None:
    """Voters that promised a lease wait for its end, also if the leader's process is gone; others do not (Q2)."""
    for uses_leases in (False, True):
        async with running_scenario(forwarding=False) as cluster:
            old = await cluster.elected()
            if uses_leases:
                await read(old)
            await trio.sleep(0.5)
            await cluster.kill(old.node_id)
            ended = trio.current_time()
            await cluster.elected(*cluster.others(old))
            elections = [time for time, _, event in cluster.events if isinstance(event, trio_raft.LeaderChanged)]
            waited = min(time for time in elections if time > ended + 0.001) - ended
            assert (waited > HEARTBEAT_TIMEOUT / 2) is uses_leases


async def test_promise_survives_a_restart(autojump_clock: object) -> None:
    """A restarted voter keeps the promise that it may have given, whatever it learns about the leader (Q2)."""
    async with running_scenario(forwarding=False) as cluster:
        leader = await cluster.elected()
        await read(leader)
        follower = cluster.others(leader)[0]
        await cluster.restart(follower)
        restarted = trio.current_time()
        timer = cluster.nodes[follower]._server.election_timer
        timer.leader_lost("a router said so", took=0.001)
        assert timer.leader_is_fresh()
        assert timer.election_deadline >= restarted + HEARTBEAT_TIMEOUT


async def test_no_lease_after_an_order_to_take_over(autojump_clock: object) -> None:
    """Once it has asked another server to take over, a leader uses no lease for the rest of the term (Q5)."""
    async with running_scenario(forwarding=False) as cluster:
        old = await cluster.elected()
        successor, other = cluster.others(old)
        await read(old)

        def cut_successor_off(_sender: str, _receiver: str, message: object) -> None:
            if isinstance(message, TimeoutNow):
                cluster.partition([successor], [old.node_id, other])

        cluster.checker.watchers.append(cut_successor_off)
        with pytest.raises(trio_raft.TransferFailed):
            await old.transfer_leadership(successor)
        began = trio.current_time()
        await read(old)
        assert trio.current_time() > began


async def test_no_lease_for_a_leader_that_removes_itself(autojump_clock: object) -> None:
    """The last voter may lead without asking anyone, so its old leader has no lease, and its job must stop (Q2, Q5)."""
    async with running_scenario(2, forwarding=False) as cluster:
        old = await cluster.elected()
        [last] = cluster.others(old)
        await read(old)
        is_removed = trio.Event()

        def cut(sender: str, _receiver: str, message: object) -> None:
            if sender == last and isinstance(message, AppendEntriesReply) and old.node_id not in old.members:
                cluster.partition([old.node_id], [last])
                is_removed.set()

        async def remove() -> None:
            with pytest.raises(NotLeader):
                await old.remove_member(old.node_id)

        async with trio.open_nursery() as nursery:
            with pytest.raises(LeadershipLost, match="leaving the cluster"):
                async with old.leadership() as leadership:
                    leadership.check()
                    # It goes on answering heartbeats while it writes.
                    cluster.workers[last].latency = Latency(0.4)
                    cluster.checker.watchers.append(cut)
                    nursery.start_soon(remove)
                    await is_removed.wait()
                    await cluster.restart(last)
                    await cluster.nodes[last].propose(b"a")
                    assert old.role == "leader"
                    leadership.check()
            with pytest.raises(NotLeader):
                assert await read(old) == [b"a"]
