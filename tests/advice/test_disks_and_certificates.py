"""An operator follows the advice on full and stalled disks, a copy over an earlier copy, and an expired CA."""

import math
import shutil
from contextlib import AsyncExitStack, suppress

import pytest
import trio

import trio_raft
from tests.support.manual import section
from tests.support.ports import held_ports
from tests.support.status import problem, until_status
from trio_raft.__main__ import main
from trio_raft._cli.offline import certificates
from trio_raft._runtime.environment import Worker
from trio_raft._server.status import disks
from trio_raft._server.status.reporting import MAX_TEXT_CHARS
from trio_raft._sqlite.storage import DatabaseStorage
from trio_raft._transport import credentials
from trio_raft.events import CertificateRenewed
from trio_raft.testing import ClusterSettings


class Notes(trio_raft.Replicated):
    numbers: list[int] = []

    @trio_raft.command
    def add(self, number: int, padding: str = "") -> None:
        self.numbers.append(number)

    @trio_raft.query
    def all(self) -> list[int]:
        return self.numbers


async def write_until_refused(node):
    """Return the numbers of the acknowledged writes."""
    for number in range(1000):
        with trio.move_on_after(3), suppress(trio_raft.RaftError):
            await node.propose(Notes.add(number, "x" * 8000))
            continue
        await trio.sleep(20)
        return list(range(number))
    raise AssertionError("no write was refused")


async def fill_disks(cluster):
    leader = await cluster.wait_leader()
    for disk in cluster.disks.values():
        disk.capacity = disk.used
    return await write_until_refused(leader)


async def check_all_have(nodes, acknowledged):
    first, *others = [await node.query(Notes.all()) for node in nodes]
    assert acknowledged
    assert first[: len(acknowledged)] == acknowledged
    assert others == [first] * len(others)


async def check_recovers(cluster, acknowledged):
    await until_status(cluster.nodes["n1"], "healthy", within=60)
    await check_all_have(cluster.nodes.values(), acknowledged)


def members_to_repair(status, code):
    """The members to whose disks the first problem points, with the remedy of each."""
    assert status.health == "unavailable"
    assert not any("recover" in each.remedy for each in status.problems)
    first = status.problems[0]
    assert "cannot write to disk" in first.text
    remedies = {each.member: each.remedy for each in status.problems if each.code == code}
    assert remedies
    assert all(member in first.remedy for member in remedies)
    return remedies


@pytest.mark.gate_cases(1)
@pytest.mark.parametrize("size", [1, 3])
async def test_full_disks_need_only_space(raft_cluster, size):
    async with raft_cluster(Notes, ClusterSettings(size=size)) as cluster:
        acknowledged = await fill_disks(cluster)
        for member, remedy in members_to_repair(await cluster.nodes["n1"].status(), "disk_full").items():
            assert remedy.startswith("Free space or inodes (df -i)")
            cluster.disks[member].capacity = None
        await (await cluster.wait_leader()).propose(Notes.add(-1))
        for disk in cluster.disks.values():  # A disk that had room for the refused write is still at its capacity.
            disk.capacity = None
        await check_recovers(cluster, acknowledged)


@pytest.mark.parametrize("size", [1, 3])
async def test_stalled_disks_need_no_recovery(raft_cluster, size):
    async with raft_cluster(Notes, ClusterSettings(size=size)) as cluster:
        leader = await cluster.wait_leader()
        await leader.propose(Notes.add(-1))
        for workers in cluster.workers.values():
            workers.stall(math.inf, Worker.JOURNAL)
        await write_until_refused(leader)
        for member, remedy in members_to_repair(await cluster.nodes["n1"].status(), "disk_stalled").items():
            assert remedy.startswith("Check the disk")
            cluster.workers[member].mend()
        await check_recovers(cluster, [-1])


async def test_members_that_are_down_beside_a_full_disk_are_to_be_started(raft_cluster):
    async with raft_cluster(Notes) as cluster:
        acknowledged = await fill_disks(cluster)
        await cluster.crash("n2", "n3")
        await trio.sleep(5)
        remedy = (await cluster.nodes["n1"].status()).problems[0].remedy
        assert remedy.startswith("Start the other voters")
        assert "trio-raft recover" in remedy
        for disk in cluster.disks.values():
            disk.capacity = None
        await cluster.start("n2", "n3")
        await check_recovers(cluster, acknowledged)


async def test_a_disk_that_refuses_data_despite_free_space_is_not_called_full(raft_cluster, monkeypatch):
    async def measure(*_):
        return disks.DiskUsage(used=1 << 20, free=500 << 20)

    monkeypatch.setattr(disks, "measure", measure)  # A simulated disk tells no free space.
    async with raft_cluster(Notes, ClusterSettings(size=1)) as cluster:
        acknowledged = await fill_disks(cluster)
        found = problem(await cluster.nodes["n1"].status(), "disk_full")
        assert "500 MiB free, but seems to lack inodes" in found.text
        assert found.remedy.startswith("Check df -i")
        cluster.disks["n1"].capacity = None
        await check_recovers(cluster, acknowledged)


@pytest.mark.real_clock
async def test_the_longest_remedy_for_a_disk_is_not_cut(tmp_path):
    class Table(trio_raft.ReplicatedSQLite):
        migrations = ["create table t (x)"]

    with held_ports(1) as ports:
        async with trio_raft.open_node(config_of("n1", ports, tmp_path / "n1"), Table(tmp_path / "app.db")) as node:
            remedy = disks.remedy_for_snapshot(node._server)
    assert "inodes" in remedy
    assert "keep = 1" in remedy
    assert remedy.endswith(DatabaseStorage.room_advice)
    assert len(remedy) <= MAX_TEXT_CHARS


def config_of(name, ports, directory, **settings):
    members = {f"n{place}": f"127.0.0.1:{port}" for place, port in enumerate(ports, 1)}
    return trio_raft.Config(node_id=name, cluster_id="notes", members=members, data_directory=directory, **settings)


@pytest.mark.real_clock
async def test_a_copy_over_an_earlier_copy_is_made_again(tmp_path):
    old, new = tmp_path / "old", tmp_path / "new"
    settings = {
        "limits": ClusterSettings().limits,
        "snapshots": trio_raft.Snapshots(keep=1, trailing_entries=0),
    }
    with held_ports(1) as ports:

        def open_in(directory):
            return trio_raft.open_node(config_of("n1", ports, directory, **settings), Notes())

        async with open_in(old) as node:
            await node.propose(Notes.add(0))
        shutil.copytree(old, new)
        first_file = min(new.rglob("*.segment")).relative_to(new)
        async with open_in(old) as node:
            for number in range(1, 100):
                await node.propose(Notes.add(number, "x" * 8000))
            await node.snapshot()
            with trio.fail_after(60):
                while (old / first_file).exists():  # noqa: ASYNC110  # No event tells of the deletion.
                    await trio.sleep(0.01)
        shutil.copytree(old, new, dirs_exist_ok=True)
        with pytest.raises(trio_raft.LogCorrupt) as caught:
            async with open_in(new):
                pass
        advice = str(caught.value)
        assert advice.index("into an empty directory") < advice.index("repair the disk")
        shutil.copytree(old, tmp_path / "empty")
        async with open_in(tmp_path / "empty") as node:
            await check_all_have([node], list(range(100)))


@pytest.mark.real_clock
async def test_an_expired_ca_is_changed_without_waiting_after_the_first_step(tmp_path, monkeypatch):
    assert "do not wait after step 1" in section("security", "Change the CA")
    names = "n1", "n2"
    tls, new = tmp_path / "tls", tmp_path / "new"
    members = [f"{name}=127.0.0.1:{place}" for place, name in enumerate(names, 1)]
    assert main(["certificates", str(new), *members]) == 0
    monkeypatch.setattr(certificates, "AUTHORITY_DAYS", -0.5)
    monkeypatch.setattr(credentials, "POLL_SECONDS", 0.05)
    assert main(["certificates", str(tls), *members]) == 0
    both = (tls / "authority.pem").read_bytes() + (new / "authority.pem").read_bytes()
    async with AsyncExitStack() as stack:
        ports = stack.enter_context(held_ports(len(names)))

        async def start(name):
            config = config_of(name, ports, tmp_path / name, tls=trio_raft.TLS.from_directory(tls / name))
            return await stack.enter_async_context(trio_raft.open_node(config, Notes()))

        for name in names:
            (tls / name / "authority.pem").write_bytes(both)
            with pytest.raises(trio_raft.ConfigurationError, match="expired"):
                await start(name)
            for file in "certificate.pem", "key.pem":
                shutil.copy(new / name / file, tls / name)
        nodes = [await start(name) for name in names]
        with trio.fail_after(60):
            await nodes[0].wait_leader()
            await nodes[0].propose(Notes.add(1))
            for node in nodes:
                with node.events() as events:
                    shutil.copy(new / "authority.pem", tls / node.node_id)
                    while not isinstance(await events.receive(), CertificateRenewed):
                        pass
            await check_all_have(nodes, [1])
