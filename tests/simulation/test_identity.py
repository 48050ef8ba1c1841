"""Members that return with an older copy of their disk, and two processes with one identity, in a simulated cluster."""

from contextlib import suppress
from typing import Any

import attrs
import pytest
import trio

import trio_raft
from tests.simulation.simulated import Counter, simulated, total
from tests.support.extent import seeds
from trio_raft import DataLost, DataRegained, NoLeader, OutcomeUnknown, PeerLostData, PeerRefused, Snapshots
from trio_raft._errors import HandshakeRefused
from trio_raft._server.raft.core.server import Server
from trio_raft._transport.channel import Channel, dial
from trio_raft._types.messages import Purpose
from trio_raft.testing import ClusterSettings, running_cluster
from trio_raft.testing._cluster import Cluster

UNHEALED = ClusterSettings(heals=False)

AnyCluster = Cluster[Any]


def server_of(cluster: AnyCluster, node_id: str) -> Server:
    return next(server for server in cluster.servers() if server.node_id == node_id)


async def restart_on_older_copy(cluster: AnyCluster, *, with_other: bool = True) -> tuple[str, str, str]:
    """Returns the leader, a follower that has just lost entries that it had acknowledged, and the third member.

    Without the ``other`` one, which is cut off, the leader cannot commit the entry that readmits the follower.
    """
    leader = await cluster.wait_leader()
    victim, other = [node_id for node_id in cluster.ids if node_id != leader.node_id]
    await leader.propose(1)
    await trio.sleep(1)
    cluster.copy_disk(victim)
    for _ in range(10):
        await leader.propose(1)
    await trio.sleep(1)
    if not with_other:
        cluster.partition([other])
    await cluster.restart(victim, disk="old copy")
    return leader.node_id, victim, other


@simulated
async def test_member_with_an_older_disk_is_repaired() -> None:
    """A member that lost acknowledged entries is sent them again, and then forms a majority with the leader (R6)."""
    async with running_cluster(Counter) as cluster:
        leader, victim, other = await restart_on_older_copy(cluster)
        server = server_of(cluster, victim)
        await cluster.until(
            lambda: server.state.last_applied >= 11 and not server.standing.lost_data, "the member is repaired"
        )
        await cluster.kill(other)
        assert await cluster.client().propose(1) == 12
        repaired = cluster.nodes[victim]
        assert repaired is not None
        await repaired.wait_applied(cluster.nodes[leader].commit_index)  # type: ignore[union-attr]
        assert await repaired.read(total, consistency="stale") == 12
        assert server_of(cluster, leader).leadership


@simulated
async def test_member_that_lacks_large_entries_is_repaired() -> None:
    """The same if the entries that it lacks are larger than a probe usually is (R6)."""
    async with running_cluster(Joined) as cluster:
        leader = await cluster.wait_leader()
        victim = next(node_id for node_id in cluster.ids if node_id != leader.node_id)
        cluster.copy_disk(victim)
        for _ in range(3):
            await leader.propose("x" * 10_000)
        await trio.sleep(1)
        await cluster.restart(victim, disk="old copy")
        server = server_of(cluster, victim)
        await cluster.until(
            lambda: server.state.last_applied >= 4 and not server.standing.lost_data, "the member is repaired"
        )


class Joined(trio_raft.StateMachine[str, int]):
    """Counts the characters of all commands."""

    def __init__(self) -> None:
        self.total = 0

    def apply(self, entry: trio_raft.Committed[str]) -> int:
        self.total += len(entry.command)
        return self.total


@pytest.mark.soak
@simulated
async def test_member_with_an_older_disk_is_repaired_by_a_snapshot() -> None:
    """The same if the entries that it lacks are no longer in the leader's log (R6, N7)."""
    snapshots = Snapshots(threshold_entries=3, trailing_entries=0)
    async with running_cluster(SavedCounter, ClusterSettings(snapshots=snapshots)) as cluster:
        _, victim, other = await restart_on_older_copy(cluster)
        server = server_of(cluster, victim)
        await cluster.until(
            lambda: server.state.last_applied >= 11 and not server.standing.lost_data, "the member is repaired"
        )
        await cluster.kill(other)
        assert await cluster.client().propose(1) == 12


class SavedCounter(Counter):
    """A counter that can be saved."""

    def snapshot(self) -> list[bytes]:
        return [b"%d" % self.total]

    def restore(self, state: Any) -> None:
        self.total = int(b"".join(state))


@pytest.mark.soak
@simulated
async def test_member_that_lost_data_does_not_vote_before_it_is_repaired() -> None:
    """It rejects votes and acknowledges nothing, also after restarts, whoever leads (R6, S12)."""
    async with running_cluster(Counter, UNHEALED) as cluster:
        leader, victim, other = await restart_on_older_copy(cluster, with_other=False)
        await cluster.until(lambda: server_of(cluster, victim).standing.lost_data, "the member knows that it lost data")
        await cluster.kill(leader)
        cluster.heal()
        for _ in range(2):
            await cluster.kill(victim)
            await cluster.start(victim)
            await trio.sleep(20)
            assert server_of(cluster, victim).standing.lost_data
            assert cluster.leader() is None
            refusals = server_of(cluster, other).candidacy.report
            assert f"{victim} refused: it lost entries that it had acknowledged" in refusals
        await cluster.start(leader)
        assert await cluster.client().propose(1) == 12
        await cluster.until(lambda: not server_of(cluster, victim).standing.lost_data, "another leader repairs it")
        await cluster.kill(other)
        assert await cluster.client().propose(1) == 13


@simulated
async def test_next_leader_notices_lost_data() -> None:
    """If another member has become leader before the restart, it learns from the votes what the member lacks (R6)."""
    async with running_cluster(Counter, UNHEALED) as cluster:
        leader = await cluster.wait_leader()
        victim, other = [node_id for node_id in cluster.ids if node_id != leader.node_id]
        cluster.copy_disk(victim)
        for _ in range(3):
            await leader.propose(1)
        await trio.sleep(1)
        await cluster.crash(victim)
        # The old leader loses its leadership, but its process goes on.
        while cluster.leader() is None or cluster.leader() is leader:
            server_of(cluster, leader.node_id).step_down("the test says so")
            await trio.sleep(5)
        next_leader = cluster.nodes[other]
        assert next_leader is not None
        with next_leader.events() as events:
            await cluster.restart(victim, disk="old copy")
            while not isinstance(event := await events.receive(), PeerLostData):
                pass
            assert event.peer == victim
        await cluster.until(lambda: server_of(cluster, victim).state.last_applied >= 4, "the member is repaired")
        assert not server_of(cluster, victim).standing.lost_data


@simulated
async def test_two_members_of_three_lost_data() -> None:
    """If a majority lost data, nothing more is committed: the leader alone is no majority (R6)."""
    async with running_cluster(Counter, UNHEALED) as cluster:
        leader = await cluster.wait_leader()
        others = [node_id for node_id in cluster.ids if node_id != leader.node_id]
        cluster.copy_disk(*others)
        for _ in range(3):
            await leader.propose(1)
        await trio.sleep(1)
        committed = leader.commit_index
        await cluster.restart(*others, disk="old copy")
        with trio.move_on_after(60):
            try:
                await leader.propose(1)
            except (OutcomeUnknown, NoLeader):
                pass
            else:
                raise AssertionError("a command was committed by members that had lost data")
        assert all(server_of(cluster, node_id).standing.lost_data for node_id in others)
        assert server_of(cluster, leader.node_id).state.commit_index == committed


@simulated
async def test_events_of_a_member_that_lost_data() -> None:
    """The member reports the loss, with its directory and the rule that was broken, and the end of its repair."""
    async with running_cluster(Counter) as cluster:
        seen: list[Any] = []

        def watch(_member: str, _life: Any, server: Server) -> None:
            server.events.publish = _recording(server.events.publish, seen)  # type: ignore[method-assign]

        cluster.checker.observers.append(watch)
        _, victim, _ = await restart_on_older_copy(cluster)
        await cluster.until(lambda: any(isinstance(event, DataRegained) for event in seen), "the member is repaired")
        [lost] = [event for event in seen if isinstance(event, DataLost)]
        assert "Never restore a data directory" in str(lost)
        assert not server_of(cluster, victim).standing.lost_data


def _recording(publish: Any, seen: list[Any]) -> Any:
    def record(event: Any) -> None:
        seen.append(event)
        publish(event)

    return record


# ------------------------------------------------------------------------------------ two processes


async def dial_as_twin(cluster: AnyCluster, node_id: str, target: str) -> Channel:
    """Connect as a second process with the identity of this member."""
    server = server_of(cluster, node_id)
    return await dial(
        cluster.network.transport(node_id),
        f"{target}:1",
        attrs.evolve(server.handshake, boot_id="twin"),
        receiver=server_of(cluster, target).node_id,
        purpose=Purpose.CONTROL,
        environment=attrs.evolve(server.environment, clock=cluster.clock),
        timeouts=server.config.timeouts,
    )


@simulated
async def test_second_process_of_a_member_is_refused() -> None:
    """A leader refuses a second process of a follower, and a follower one of its leader, with the reason (S12, W2)."""
    async with running_cluster(Counter) as cluster:
        leader = await cluster.wait_leader()
        await trio.sleep(1)
        follower = next(node_id for node_id in cluster.ids if node_id != leader.node_id)
        for twin, target in ((follower, leader.node_id), (leader.node_id, follower)):
            node = cluster.nodes[target]
            assert node is not None
            with node.events() as events:
                with pytest.raises(HandshakeRefused, match=f"{twin} runs in two processes at the same time") as caught:
                    await dial_as_twin(cluster, twin, target)
                assert caught.value.code == "process"
                event = await events.receive()
            assert isinstance(event, PeerRefused)
            assert event.code == "process"
        assert cluster.leader() is leader


@pytest.mark.soak
@simulated
async def test_member_that_restarts_at_once_is_no_second_process() -> None:
    """Between two heartbeats, a leader does not know that the old process has ended.  It refuses no new one (S12)."""
    for seed in seeds(1, 5):
        async with running_cluster(Counter, ClusterSettings(seed=seed, heals=False)) as cluster:
            leader = await cluster.wait_leader()
            await leader.propose(1)
            await trio.sleep(1)
            follower = next(node_id for node_id in cluster.ids if node_id != leader.node_id)
            with leader.events() as events:
                await cluster.kill(follower)
                await cluster.start(follower)
                await trio.sleep(3)
                with suppress(trio.WouldBlock):
                    while True:
                        assert not isinstance(events.receive_nowait(), PeerRefused)
