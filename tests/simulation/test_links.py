"""Slow, unreliable and forgetful links in whole clusters: only a lack of progress ends a connection."""

from collections.abc import Iterable, Iterator

import attrs
import pytest
import trio

import trio_raft
from tests.simulation.simulated import simulated
from tests.support.extent import extent
from trio_raft.testing import Cluster, ClusterSettings, running_cluster
from trio_raft.testing._world.determinism import Latency
from trio_raft.testing._world.settings import SIMULATION_LIMITS

COMMAND = bytes(8 << 10)
SETTINGS = ClusterSettings(heals=False)
SNAPSHOTS = trio_raft.Snapshots(
    threshold_entries=20, trailing_entries=5, chunk_bytes=4096, bytes_per_second=0, threshold_bytes=0
)


class Sizes(trio_raft.StateMachine[bytes, int]):
    """Counts the bytes of its commands, and has 100 kB of other state."""

    total = 0

    def apply(self, entry: trio_raft.Committed[bytes]) -> int:
        self.total += len(entry.command)
        return self.total

    def snapshot(self) -> Iterator[bytes]:
        return iter([self.total.to_bytes(8, "big"), bytes(100_000)])

    def restore(self, state: trio_raft.SavedState) -> None:
        self.total = int.from_bytes(b"".join(state)[:8], "big")


Leader = trio_raft.Node[Sizes]


async def begin(cluster: Cluster[Sizes]) -> tuple[Leader, list[str]]:
    """The leader, and the ids of its followers."""
    leader = await cluster.wait_leader()
    return leader, [name for name in cluster.ids if name != leader.node_id]


async def write(leader: Leader, times: int, command: bytes = COMMAND) -> None:
    for _ in range(times):
        await leader.propose(command)


async def caught_up(cluster: Cluster[Sizes], leader: Leader, follower: str, *, within: float) -> float:
    """Wait until the follower has applied what the leader has now.  Returns the seconds that it took."""
    began, index = trio.current_time(), leader.last_applied

    def has_all() -> bool:
        node = cluster.nodes[follower]
        return node is not None and node.last_applied >= index

    await cluster.until(has_all, f"{follower} has caught up", within=within)
    return trio.current_time() - began


def narrow(cluster: Cluster[Sizes], leader: Leader, followers: Iterable[str], bytes_per_second: float) -> None:
    for follower in followers:
        cluster.network.set_bandwidth(leader.node_id, follower, bytes_per_second)


def events_of(receiver: trio_raft.EventReceiver, *kinds: type[trio_raft.Event]) -> list[trio_raft.Event]:
    """The events of these kinds that were published so far."""
    found: list[trio_raft.Event] = []
    while True:
        try:
            event = receiver.receive_nowait()
        except trio.WouldBlock:
            return found
        if isinstance(event, kinds):
            found.append(event)


# ------------------------------------------------------------------------------------------- the log


@pytest.mark.parametrize("bandwidth", extent([4_000], [4_000, 12_000, 50_000, 190_000, 500_000]))
@simulated
async def test_backlog_over_a_slow_link(bandwidth: int) -> None:
    """A follower on a slow link catches up nearly as fast as the link allows, however long one message takes (R15)."""
    async with running_cluster(Sizes, SETTINGS) as cluster:
        leader, (follower, _) = await begin(cluster)
        narrow(cluster, leader, [follower], bandwidth)
        with leader.events() as events:
            await write(leader, 20)
            needed = 20 * len(COMMAND) / bandwidth
            assert await caught_up(cluster, leader, follower, within=1.5 * needed + 3) < 1.5 * needed + 2
            if bandwidth > 10_000:  # On a slower link, a single packet delays heartbeats too long.
                assert events_of(events, trio_raft.ContactLost, trio_raft.RoleChanged) == []
        assert leader.statistics().peers[trio_raft.ServerId(follower)].failures <= 1


@simulated
async def test_large_command_over_slow_links() -> None:
    """A command that takes longer than every timeout is committed, and the leader stays in office (R14, R15)."""
    mebibyte = 1 << 20
    limits = attrs.evolve(
        SIMULATION_LIMITS, max_command_bytes=mebibyte, max_frame_body=2 * mebibyte, segment_bytes=4 * mebibyte
    )
    async with running_cluster(Sizes, attrs.evolve(SETTINGS, limits=limits)) as cluster:
        leader, followers = await begin(cluster)
        narrow(cluster, leader, followers, 20_000)
        began = trio.current_time()
        with leader.events() as events:
            await leader.propose(bytes(600_000))
            assert 30 <= trio.current_time() - began <= 35
            assert events_of(events, trio_raft.ContactLost, trio_raft.RoleChanged) == []


@pytest.mark.soak
@simulated
async def test_several_slow_followers() -> None:
    """Slow followers delay neither each other nor the writes (R12, W3)."""
    async with running_cluster(Sizes, SETTINGS, size=5) as cluster:
        leader, followers = await begin(cluster)
        for name, bandwidth in zip(followers, (8_000, 30_000), strict=False):
            narrow(cluster, leader, [name], bandwidth)
        began = trio.current_time()
        await write(leader, 30)
        assert trio.current_time() - began < 2
        assert await caught_up(cluster, leader, followers[1], within=14) < 13
        assert await caught_up(cluster, leader, followers[0], within=50) < 45


@pytest.mark.soak
@simulated
async def test_slow_link_that_breaks_again_and_again() -> None:
    """A link that loses its connections every two seconds still carries the log: messages become smaller (R15)."""
    async with running_cluster(Sizes, SETTINGS) as cluster:
        leader, (follower, _) = await begin(cluster)
        narrow(cluster, leader, [follower], 10_000)
        await write(leader, 20)
        async with trio.open_nursery() as nursery:
            nursery.start_soon(reset_again_and_again, cluster, leader, follower, 2.0)
            await caught_up(cluster, leader, follower, within=60)
            nursery.cancel_scope.cancel()


async def reset_again_and_again(cluster: Cluster[Sizes], leader: Leader, follower: str, seconds: float) -> None:
    while True:
        await trio.sleep(seconds)
        cluster.network.reset(leader.node_id, follower)


@pytest.mark.soak
@simulated
async def test_backlog_at_high_latency() -> None:
    """High latency does not make messages smaller: a backlog needs a few round trips (R12)."""
    timeouts = trio_raft.Timeouts(heartbeat_timeout=4.0, election_timeout=4.0, leader_lease_timeout=3.0, dial_timeout=4)
    settings = attrs.evolve(SETTINGS, link=Latency(0.3), timeouts=timeouts)
    async with running_cluster(Sizes, settings) as cluster:
        leader, (follower, _) = await begin(cluster)
        tickets = [await leader.submit(COMMAND) for _ in range(100)]
        await tickets[-1].wait()
        # 800 kB in messages of 16 kB, four at a time, and 0.6 s for a round trip.
        assert await caught_up(cluster, leader, follower, within=15) < 10


@pytest.mark.soak
@simulated
async def test_stalled_replication_is_reported_once() -> None:
    """If a follower answers heartbeats but stores nothing, one event says so, and another when it goes on (R15)."""
    async with running_cluster(Sizes, SETTINGS) as cluster:
        leader, (follower, _) = await begin(cluster)
        with leader.events() as events:
            cluster.workers[follower].stall(40.0)
            await write(leader, 3)
            await trio.sleep(35)
            [stalled] = events_of(events, trio_raft.ReplicationStalled, trio_raft.ReplicationResumed)
            assert isinstance(stalled, trio_raft.ReplicationStalled)
            assert stalled.peer == follower
            assert stalled.match_index < stalled.last_index
            assert "no answer within" in str(stalled)
            await trio.sleep(20)
            [resumed] = events_of(events, trio_raft.ReplicationStalled, trio_raft.ReplicationResumed)
            assert isinstance(resumed, trio_raft.ReplicationResumed)
            assert resumed.silence == pytest.approx(40, abs=3)


@pytest.mark.soak
@simulated
async def test_snapshot_that_is_sent_again_is_no_stall() -> None:
    """A follower that restarts late in a long transfer needs long to get as far as it was (R15)."""
    slow = attrs.evolve(SNAPSHOTS, bytes_per_second=5000)
    async with running_cluster(Sizes, attrs.evolve(SETTINGS, snapshots=slow)) as cluster:
        leader, (follower, _) = await begin(cluster)
        with leader.events() as events:
            await cluster.kill(follower)
            await write(leader, 40, b"x")
            await trio.sleep(25)
            await cluster.restart(follower)
            await trio.sleep(15)
            await cluster.restart(follower)
            assert await caught_up(cluster, leader, follower, within=40) > 15
            assert events_of(events, trio_raft.ReplicationStalled) == []


# ------------------------------------------------------------------------------------------- idle connections


@pytest.mark.soak
@pytest.mark.parametrize("forgets_after", extent([3.0], [3.0, 6.0, 60.0]))
@simulated
async def test_idle_connections_stay_alive(forgets_after: float) -> None:
    """A firewall that forgets idle connections delays no write after a quiet time (R12)."""
    async with running_cluster(Sizes, SETTINGS) as cluster:
        leader, followers = await begin(cluster)
        for follower in followers:
            cluster.network.forget_idle(leader.node_id, follower, forgets_after)
        for _ in range(3):
            await trio.sleep(3 * forgets_after)
            began = trio.current_time()
            await leader.propose(b"x")
            assert trio.current_time() - began < 0.1
        assert cluster.network.injected.get("forgotten connection", 0) == 0


@simulated
async def test_forgotten_connection_is_replaced_before_it_is_needed() -> None:
    """A connection that was forgotten in spite of all is found dead within seconds, and opened again (R12, W3)."""
    async with running_cluster(Sizes, SETTINGS) as cluster:
        leader, followers = await begin(cluster)
        await trio.sleep(5)
        for follower in followers:
            cluster.network.forget_idle(leader.node_id, follower, 0.5)
        await trio.sleep(5)
        assert cluster.network.injected["forgotten connection"] >= 2
        cluster.network.heal()
        await trio.sleep(5)
        began = trio.current_time()
        await leader.propose(b"x")
        assert trio.current_time() - began < 0.1


# ------------------------------------------------------------------------------------------- snapshots


def installed(cluster: Cluster[Sizes], follower: str) -> int:
    node = cluster.nodes[follower]
    assert node is not None
    return node.statistics().snapshots.installed


async def write_slowly(leader: Leader) -> None:
    while True:
        await leader.propose(b"x")
        await trio.sleep(0.05)


@simulated
async def test_short_pause_costs_no_snapshot() -> None:
    """A healthy follower that pauses for 0.9 s goes on with the log, although newer snapshots were taken (N7)."""
    async with running_cluster(Sizes, attrs.evolve(SETTINGS, snapshots=SNAPSHOTS)) as cluster:
        leader, (follower, _) = await begin(cluster)
        await write(leader, 10, b"x")
        cluster.pause(follower)
        began = trio.current_time()
        await write(leader, 100, b"x")
        assert leader.statistics().snapshots.taken >= 5
        await trio.sleep(began + 0.9 - trio.current_time())
        cluster.resume(follower)
        await caught_up(cluster, leader, follower, within=5)
        assert installed(cluster, follower) == 0
        # The entries are removed when nobody needs them any more, without another snapshot.
        await trio.sleep(2)
        assert leader.statistics().first_index > 80


@pytest.mark.soak
@simulated
async def test_dead_follower_keeps_no_log() -> None:
    """The log is not kept for a follower that is silent for long, or whose process has ended (N7)."""
    for kind in ("killed", "cut off"):
        async with running_cluster(Sizes, attrs.evolve(SETTINGS, snapshots=SNAPSHOTS)) as cluster:
            leader, (follower, _) = await begin(cluster)
            if kind == "killed":
                await cluster.kill(follower)
            else:
                cluster.partition([follower])
            await write(leader, 100, b"x")
            await trio.sleep(1 if kind == "killed" else 4)
            assert leader.statistics().first_index > 80


@pytest.mark.soak
@simulated
async def test_stalled_follower_does_not_keep_the_log_for_ever() -> None:
    """If a live follower stores nothing, for example on a full disk, the leader's log does not grow for long (N7)."""
    async with running_cluster(Sizes, attrs.evolve(SETTINGS, snapshots=SNAPSHOTS)) as cluster:
        leader, (follower, _) = await begin(cluster)
        cluster.workers[follower].stall(100.0)
        await write(leader, 100, b"x")
        await trio.sleep(40)
        assert leader.statistics().first_index < 20
        await trio.sleep(40)
        assert leader.statistics().first_index > 80
        await trio.sleep(30)
        await caught_up(cluster, leader, follower, within=10)


@pytest.mark.soak
@pytest.mark.parametrize("seconds", [1.5, 5.0])
@simulated
async def test_interrupted_snapshot_goes_on(seconds: float) -> None:
    """A transfer whose connection breaks every few seconds goes on with the same snapshot (N3, N5, N7)."""
    settings = attrs.evolve(SETTINGS, snapshots=attrs.evolve(SNAPSHOTS, keep=1))
    async with running_cluster(Sizes, settings) as cluster:
        leader, (follower, _) = await begin(cluster)
        await cluster.kill(follower)
        await write(leader, 60, b"x")
        await trio.sleep(1)
        narrow(cluster, leader, [follower], 10_000)
        await cluster.start(follower)
        with leader.events() as events:
            async with trio.open_nursery() as nursery:
                nursery.start_soon(write_slowly, leader)
                nursery.start_soon(reset_again_and_again, cluster, leader, follower, seconds)
                await cluster.until(lambda: installed(cluster, follower), "the snapshot is installed", within=30)
                nursery.cancel_scope.cancel()
            begun = {
                event.index
                for event in events_of(events, trio_raft.SnapshotSending)
                if isinstance(event, trio_raft.SnapshotSending)
            }
            assert len(begun) == 1
        await caught_up(cluster, leader, follower, within=10)
        assert installed(cluster, follower) == 1
