"""Disks that are slow but not stalled: the handover, and what the status and the log say."""

import random
from contextlib import asynccontextmanager
from itertools import count, pairwise, product

import attrs
import pytest
import trio

from tests.support.extent import extent
from tests.support.scenario import SETTINGS, running_scenario
from trio_raft import DiskSlow, Limits, Snapshots, TransferAbandoned
from trio_raft._server.raft.elections import transfer
from trio_raft.store import StoreMachine, use_store
from trio_raft.testing import ClusterSettings, Latency, running_cluster

FAST = SETTINGS.disk

TRAFFIC = {"light": (1, 3.0), "steady": (1, 0.2), "heavy": (8, 0.3)}
"""Writers, and the seconds that each pauses on average."""


@attrs.frozen
class Sometimes(Latency):
    """A disk on which this share of the calls takes ``typical`` seconds."""

    share: float = 0.7

    def draw(self, generator):
        return self.typical if generator.random() < self.share else FAST.typical


def set_disks(cluster, latency, *names):
    for name in names:
        cluster.workers[name].latency = latency if isinstance(latency, Latency) else Latency(latency)


@asynccontextmanager
async def writing(cluster, traffic="steady"):
    """Write on whichever server leads.  Yields the seconds that each write took."""
    writers, pause = TRAFFIC[traffic]
    took, numbers, is_over = [], count(len(cluster.written)), False

    async def write(draws):
        while not is_over:
            leader, began = await cluster.wait_leader(), trio.current_time()
            command = b"%d" % next(numbers)
            await leader.propose(command)
            cluster.written.append(command)
            took.append(trio.current_time() - began)
            await trio.sleep(pause * draws.uniform(0.5, 1.5))

    async with trio.open_nursery() as nursery:
        for number in range(writers):
            nursery.start_soon(write, random.Random(number))
        yield took
        is_over = True


async def write_for(cluster, seconds, traffic="steady"):
    async with writing(cluster, traffic) as took:
        await trio.sleep(seconds)
    return took


def leaders(cluster):
    return [name for names in cluster.leaders_by_term().values() for name in names]


async def named(node):
    """The members whose disk the status calls slow."""
    return {each.member for each in (await node.status()).problems if each.code == "disk_slow"}


# ---------------------------------------------------------------------------------------------- the leader hands over


@pytest.mark.parametrize(
    ("disk", "traffic"),
    extent(
        [(Latency(0.3), "light")],
        [*product([*map(Latency, (0.3, 0.8, 1.5, 1.9)), Sometimes(1.0)], ["light", "heavy"])],
    ),
    ids=lambda value: value if isinstance(value, str) else f"{type(value).__name__}-{value.typical}",
)
async def test_leader_with_a_slow_disk_hands_over(autojump_clock, disk, traffic):
    """Writes become fast again, none of them fails or is applied twice, and the old leader is named (S9)."""
    async with running_scenario() as cluster:
        old = await cluster.elected()
        set_disks(cluster, disk, old.node_id)
        async with writing(cluster, traffic) as took:
            await cluster.until(lambda: old.role != "leader", within=40 if traffic == "light" else 12, step=0.1)
            await trio.sleep(1.2 * disk.typical)  # Writes that waited for the handover end on the old leader.
            took.clear()
            await trio.sleep(6)
            new = await cluster.elected()
            status = await new.status()
        assert max(took) < 0.01
        assert leaders(cluster) == [old.node_id, new.node_id]
        assert status.health == "degraded"
        (problem,) = [each for each in status.problems if each.code == "disk_slow"]
        assert (problem.member, problem.text[-6:]) == (old.node_id, f"{disk.typical:.2f} s")
        assert "Check the disk" in problem.remedy
        assert cluster.seen(old.node_id, DiskSlow) == [DiskSlow(pytest.approx(disk.typical), hands_over=True)]
        await cluster.converged()


@pytest.mark.soak
async def test_disk_that_is_throttled_most_of_the_time(autojump_clock):
    """A volume at its limit of IOPS serves many writes quickly, and then is slow for longer (S9)."""
    async with running_scenario() as cluster:
        old = await cluster.elected()
        async with writing(cluster, "heavy"):
            for _ in range(3):
                set_disks(cluster, 0.9, old.node_id)
                await trio.sleep(2.5)
                set_disks(cluster, FAST, old.node_id)
                await trio.sleep(1.2)
        assert old.role == "follower"


@pytest.mark.soak
@pytest.mark.parametrize(
    ("size", "second", "fast"), [(3, 0.15, 0), *extent([], [(5, 1.5, -1), (3, 0.15, -1), (5, 1.5, 0)])]
)
async def test_fastest_follower_takes_over(autojump_clock, size, second, fast):
    async with running_scenario(size) as cluster:
        old = await cluster.elected()
        slow = cluster.others(old)[-1 - fast]
        set_disks(cluster, 1.5, old.node_id)
        set_disks(cluster, second, slow)
        took = await write_for(cluster, 20)
        assert len(leaders(cluster)) == 2
        assert leaders(cluster)[1] != slow
        assert took[-1] < 0.5


@pytest.mark.soak
async def test_follower_with_noisy_disk_and_far_away_takes_over(autojump_clock):
    """Rare slow writes of healthy followers, and a round trip of 60 ms, do not keep a slow leader in place."""
    async with running_scenario(link=Latency(0.03), disk=Latency(0.005, jitter=0.9, tail=0.02, longest=0.4)) as cluster:
        old = await cluster.elected()
        set_disks(cluster, 0.3, old.node_id)
        await write_for(cluster, 12, "heavy")
        assert old.role == "follower"


@pytest.mark.soak
@pytest.mark.parametrize(
    ("holder", "slow_from"),
    [*product(["client", "leader", "follower"], [0.0, 2.2])],
)
async def test_lock_is_kept_through_the_handover(autojump_clock, holder, slow_from):
    """A renewal at the slow server waits for two of its writes at most.  A client follows the leadership."""
    settings = ClusterSettings(max_clients=4, snapshots=Snapshots(chunk_bytes=4096))
    async with running_cluster(StoreMachine, settings) as cluster, cluster.open_client() as client:
        old = await cluster.wait_leader()
        follower = next(node for node in cluster.nodes.values() if node is not old)
        async with (
            use_store({"client": client, "leader": old, "follower": follower}[holder]) as store,
            store.lock("job", ttl=10) as lease,
        ):
            await trio.sleep(slow_from)
            set_disks(cluster, 1.9, old.node_id)
            ends, added = trio.current_time() + 20, 0
            while (began := trio.current_time()) < ends:
                added += 1
                assert await store.add("count") == added
                took = trio.current_time() - began
                lease.check()
                await trio.sleep(0.5)
            assert old.role == "follower"
        assert took < 0.05 or holder == "leader"


async def test_transfer_avoids_the_slow_server(autojump_clock):
    """In a rolling restart, the slow server does not get the leadership back, although it has every entry."""
    async with running_scenario() as cluster:
        leader = await cluster.elected()
        slow = cluster.others(leader)[0]
        set_disks(cluster, 0.8, slow)
        for _ in range(extent(2, 4)):
            await write_for(cluster, 1)
            await (await cluster.converged()).transfer_leadership()
        assert slow not in leaders(cluster)


@pytest.mark.soak
async def test_slow_server_that_leads_again_hands_over_again(autojump_clock):
    async with running_scenario() as cluster:
        slow = await cluster.elected()
        set_disks(cluster, 0.3, slow.node_id)
        await write_for(cluster, 8)
        set_disks(cluster, FAST, slow.node_id)
        await (await cluster.converged()).transfer_leadership(slow.node_id)
        set_disks(cluster, 0.3, slow.node_id)
        await write_for(cluster, 25)
        assert [name == slow.node_id for name in leaders(cluster)] == [True, False, True, False]


@pytest.mark.soak
async def test_failed_handover_is_repeated_ever_more_rarely(autojump_clock, monkeypatch):
    """The leader leads on, and no write fails (S9, T1)."""
    monkeypatch.setattr(transfer, "_why_not_campaign", lambda *_: "it has not applied all committed entries yet")
    async with running_scenario() as cluster:
        leader = await cluster.elected()
        set_disks(cluster, 0.8, leader.node_id)
        seconds, least_pauses = (110, [10, 20, 40])
        took = await write_for(cluster, seconds)
        times = [at for at, _, event in cluster.events if isinstance(event, TransferAbandoned)]
        pauses = [later - earlier for earlier, later in pairwise(times)]
        assert len(pauses) == len(least_pauses)
        assert all(pause >= least for pause, least in zip(pauses, least_pauses, strict=True))
        assert max(took) < 5
        assert leaders(cluster) == [leader.node_id]


# ---------------------------------------------------------------------------------------------- the leader stays


ALL_SLOW = {"0.3": Latency(0.3), "1.9": Latency(1.9), "jitter": Latency(0.8, jitter=0.9), "some": Sometimes(1.0)}


@pytest.mark.parametrize(
    ("disk", "traffic"),
    extent([("jitter", "heavy")], [*product(ALL_SLOW, ["light", "heavy"])]),
)
async def test_all_disks_are_slow(autojump_clock, disk, traffic):
    """No handover would help, so the leader stays, and the status names every member (K1)."""
    async with running_scenario() as cluster:
        leader = await cluster.elected()
        set_disks(cluster, ALL_SLOW[disk], *cluster.ids)
        await write_for(cluster, 90 if traffic == "light" else 20, traffic)
        assert await named(leader) == {*cluster.ids}
        assert leaders(cluster) == [leader.node_id]
        assert all(1 <= len(cluster.seen(name, DiskSlow)) <= 2 for name in cluster.ids)


@pytest.mark.parametrize("trouble", extent(["slow"], ["slow", "down", "stalled"]))
async def test_leader_stays_without_a_fast_quorum(autojump_clock, trouble):
    """With one of two followers in trouble, the leader's disk is needed in any case (S9)."""
    async with running_scenario() as cluster:
        leader = await cluster.elected()
        other = cluster.others(leader)[0]
        set_disks(cluster, 0.8, leader.node_id, other)
        if trouble == "down":
            await cluster.kill(other)
        elif trouble == "stalled":
            cluster.workers[other].stall(30)
        await write_for(cluster, 20)
        assert await named(leader) == ({leader.node_id, other} if trouble == "slow" else {leader.node_id})
        assert leaders(cluster) == [leader.node_id]
        assert cluster.seen(leader.node_id, DiskSlow) == [DiskSlow(pytest.approx(0.8), hands_over=False)]


@pytest.mark.soak
async def test_one_of_five_is_down(autojump_clock):
    async with running_scenario(5) as cluster:
        old = await cluster.elected()
        await cluster.kill(cluster.others(old)[0])
        set_disks(cluster, 0.8, old.node_id)
        assert (await write_for(cluster, 10))[-1] < 0.01


@pytest.mark.parametrize("size", extent([1], [1, 2]))
async def test_small_cluster(autojump_clock, size):
    async with running_scenario(size) as cluster:
        leader = await cluster.elected()
        set_disks(cluster, 1.5, leader.node_id)
        await write_for(cluster, 15)
        assert await named(leader) == {leader.node_id}
        assert leaders(cluster) == [leader.node_id]


async def test_commit_index_does_not_delay_writes(autojump_clock):
    """On a slow disk it joins the next entries, so that a write costs one sync.  It is saved when the writes pause."""
    async with running_scenario(2) as cluster:
        leader = await cluster.elected()
        await trio.sleep(1)
        set_disks(cluster, 1.5, leader.node_id)
        assert max(await write_for(cluster, 10)) < 1.6
        await trio.sleep(8)
        assert cluster.on_disk(leader.node_id).commit_index == leader.commit_index


@pytest.mark.soak
async def test_a_new_member_that_is_always_a_little_behind_saves_its_commit_index(autojump_clock):
    """The writes never pause, so its disk never has all that the leader has committed."""

    async def write(node):
        for number in count():
            await node.submit(b"%d" % number)
            await trio.sleep(0.02)

    async with running_scenario(heals=False, limits=Limits()) as cluster:
        leader = await cluster.elected()
        async with trio.open_nursery() as nursery:
            nursery.start_soon(write, leader)
            new = await cluster.start_new()
            set_disks(cluster, 0.1, new)
            await leader.add_member(new, f"{new}:1")
            await trio.sleep(2)
            applied = await cluster.nodes[new].read(lambda machine: len(machine.applied), consistency="stale")
            await trio.sleep(1)
            nursery.cancel_scope.cancel()
        await cluster.kill(*cluster.ids)
        await cluster.start(new)
        assert 0 < applied <= await cluster.nodes[new].read(lambda machine: len(machine.applied), consistency="stale")


@pytest.mark.soak
async def test_short_spells_change_nothing(autojump_clock):
    """Single slow writes, and a burst of 3 s, cause neither a handover nor a problem (K1)."""
    async with running_scenario() as cluster:
        leader = await cluster.elected()
        async with writing(cluster):
            for seconds, lasts in [*[(1.9, 0.3)] * 4, (0.3, 3), (1.9, 0.3)]:
                set_disks(cluster, seconds, leader.node_id)
                await trio.sleep(lasts)
                set_disks(cluster, FAST, leader.node_id)
                await trio.sleep(9)
        assert leaders(cluster) == [leader.node_id]
        assert cluster.seen(leader.node_id, DiskSlow) == []


# ---------------------------------------------------------------------------------------------- the status


@pytest.mark.soak
@pytest.mark.parametrize(("is_idle", "clears_within"), [(False, 7), pytest.param(True, 32, marks=pytest.mark.soak)])
async def test_slow_follower_is_named_until_it_recovers(autojump_clock, is_idle, clears_within):
    async with running_scenario() as cluster:
        leader = await cluster.elected()
        slow = cluster.others(leader)[0]
        set_disks(cluster, 0.8, slow)
        assert max(await write_for(cluster, 8)) < 0.01
        assert await named(leader) == {slow}
        assert (await leader.status()).tolerates == 1
        set_disks(cluster, FAST, slow)
        if is_idle:
            await trio.sleep(clears_within)
        else:
            await write_for(cluster, clears_within)
        assert (await leader.status()).problems == ()
        assert leaders(cluster) == [leader.node_id]
