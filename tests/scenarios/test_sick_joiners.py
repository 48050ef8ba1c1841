"""What a member that cannot take its snapshot costs the leader, and what `status` says of it."""

import errno

import attrs
import pytest
import trio

import trio_raft
from tests.support.status import until_status
from trio_raft._cli.cluster.output import status_lines
from trio_raft.testing import ClusterSettings

SETTINGS = ClusterSettings(
    snapshots=trio_raft.Snapshots(threshold_entries=4, trailing_entries=0, bytes_per_second=5000),
    # Few heartbeats make the simulation quick.
    timeouts=trio_raft.Timeouts(heartbeat_timeout=5, election_timeout=5, commit_timeout=1, verify_interval=100),
    heals=False,
)


class Rows(trio_raft.Replicated):
    rows: dict[int, bytes] = {}

    @trio_raft.command
    def put(self, key: int, value: bytes) -> None:
        self.rows[key] = value


async def fill(cluster):
    """Let n1 lead, with a state whose transfer takes 4 s."""
    leader = cluster.nodes["n1"]
    if await cluster.wait_leader(within=100) is not leader:
        await leader.transfer_leadership("n1")
    for key in (1, 2):
        await leader.propose(Rows.put(key, bytes(10_000)))
    return leader


async def write(leader, count):
    for _ in range(count):
        await leader.propose(Rows.put(0, b""))


async def begin_to_join(cluster, leader):
    """Add the learner n4, and return it once it has a part of the snapshot."""
    await cluster.start_new()
    node = cluster.nodes["n4"]
    await leader.add_member("n4", "n4:1", voter=False)
    await cluster.until(lambda: received(node), "n4 has a chunk", within=60)
    return node


def received(node):
    transfer = node.statistics().snapshots.receiving
    return transfer.done if transfer else 0


async def assert_nothing_is_kept(cluster, leader):
    await write(leader, 20)
    await leader.snapshot()
    await trio.sleep(3)
    found = leader.statistics()
    assert found.last_index - found.first_index < 1
    [server] = [each for each in cluster.servers() if each.node_id == "n1"]
    assert not [each for each in server.leadership.followers.values() if each.offer and each.offer.reader]


@pytest.mark.soak
async def test_a_hiccup_loses_no_byte_and_status_names_the_disk(raft_cluster):
    async with raft_cluster(Rows, SETTINGS) as cluster:
        leader = await fill(cluster)
        node = await begin_to_join(cluster, leader)
        before = received(node)
        cluster.workers["n4"].stall(45)
        await trio.sleep(40)
        problems = {(each.code, each.member): each.text for each in (await leader.status()).problems}
        assert problems["disk_stalled", "n4"] == "the disk of its snapshots is stalled"
        assert "closed the connection" not in problems["replication_stalled", "n4"]
        with trio.fail_after(20):
            while not node.last_applied:
                assert received(node) >= before or node.statistics().snapshots.installed
                await trio.sleep(0.05)
        await until_status(leader, "healthy")


@pytest.mark.soak
async def test_one_failed_store_is_not_the_leaders_and_leaves_nothing(raft_cluster):
    """The member then gets the log instead, which is still there (N7)."""
    async with raft_cluster(Rows, SETTINGS) as cluster:
        leader = await fill(cluster)
        node = await begin_to_join(cluster, leader)
        cluster.disks["n4"].fail("rename", errno.EIO, prefix="snap")
        await cluster.until(lambda: node.last_applied >= leader.last_applied, "n4 catches up", within=60)
        assert [event for _, event in node.recent_events() if isinstance(event, trio_raft.SnapshotFailed)]
        assert not [each for each in (await leader.status()).problems if each.member == "n1"]
        await assert_nothing_is_kept(cluster, leader)


@pytest.mark.gate_cases(1)
@pytest.mark.parametrize("disk", ["same", "old copy"])
async def test_lasting_refusals_show_in_status_and_in_the_leaders_log(raft_cluster, disk):
    async with raft_cluster(Rows, SETTINGS) as cluster:
        leader = await fill(cluster)
        cluster.copy_disk("n3")
        await write(leader, 2)
        await cluster.kill("n3")
        await trio.sleep(15)
        await write(leader, 10)
        await trio.sleep(3)
        await cluster.restart("n3", disk=disk)
        cluster.disks["n3"].fail("rename", errno.EIO, times=None, prefix="snap")
        await trio.sleep(30)
        problems = {(each.code, each.member): each.text for each in (await leader.status()).problems}
        assert "Input/output error" in problems["replication_stalled", "n3"]
        assert {member for _, member in problems} == {"n3"}
        assert [event for _, event in leader.recent_events() if "Input/output error" in str(event)]
        cluster.repair()


@pytest.mark.soak
async def test_a_refusal_during_a_stall_is_logged_too(raft_cluster):
    async with raft_cluster(Rows, SETTINGS) as cluster:
        leader = await fill(cluster)
        await write(leader, 10)
        await begin_to_join(cluster, leader)
        cluster.workers["n4"].stall(15)
        cluster.disks["n4"].fail("write", errno.EIO, times=None, prefix="snap")
        await trio.sleep(25)
        stalls = [event for _, event in leader.recent_events() if isinstance(event, trio_raft.ReplicationStalled)]
        assert ["Input/output error" in each.problem for each in stalls[:2]] == [False, True]
        await cluster.kill("n4")
        await trio.sleep(40)
        assert not [
            event
            for _, event in leader.recent_events()
            if "answers heartbeats" in str(event) and "connecting" in str(event)
        ]
        cluster.repair()


@pytest.mark.soak
async def test_a_slow_log_disk_at_the_end_of_the_install_costs_no_further_snapshot(raft_cluster):
    async with raft_cluster(Rows, SETTINGS) as cluster:
        leader = await fill(cluster)
        node = await begin_to_join(cluster, leader)
        with node.events() as events:
            async for event in events:
                if isinstance(event, trio_raft.SnapshotInstalled):
                    break
        cluster.workers["n4"].stall(80)
        for _ in range(17):
            await write(leader, 1)
            await trio.sleep(5)
        await cluster.until(lambda: node.last_applied >= leader.last_applied, "n4 catches up", within=30)
        assert node.statistics().snapshots.installed == 1


@pytest.mark.soak
@pytest.mark.parametrize("end", ["is removed", "dies"])
async def test_a_member_that_is_gone_leaves_nothing(raft_cluster, end):
    async with raft_cluster(Rows, SETTINGS) as cluster:
        leader = await fill(cluster)
        await begin_to_join(cluster, leader)
        await cluster.kill("n4")
        if end == "dies":
            await trio.sleep(62)
        else:
            await leader.remove_member("n4")
        await assert_nothing_is_kept(cluster, leader)


async def test_an_empty_members_lag_is_not_counted(raft_cluster):
    """After a restore, the difference of the indexes would be over 10**15."""
    async with raft_cluster(Rows, SETTINGS) as cluster:
        leader = await fill(cluster)
        await begin_to_join(cluster, leader)
        status = await leader.status()
        [problem] = [each for each in status.problems if (each.code, each.member) == ("lagging", "n4")]
        assert problem.text.startswith("it has applied no entry yet; it has received")
        rows = [line.split() for line in status_lines(attrs.asdict(status))]
        assert [row[5] for row in rows if row[:1] == ["n1"]] == ["0"]
        assert [row[6] for row in rows if row[:1] == ["n4"]] == ["all"]


async def test_a_write_that_waits_for_the_members_own_snapshot_blames_no_disk(raft_cluster):
    """The simulator runs no slow code in a thread, so the test stages the two facts."""
    async with raft_cluster(Rows, SETTINGS) as cluster:
        leader = await fill(cluster)
        [server] = [each for each in cluster.servers() if each.node_id == "n2"]
        await trio.sleep(3)
        for is_taking in (True, False):
            server.snapshots.writing_since = server.environment.clock.now() - 5
            server.snapshots.is_taking = is_taking
            codes = [each.code for each in (await leader.status()).problems]
            assert ("disk_stalled" in codes) is not is_taking
