"""Programs and stores that were written for the release 9c4d34b keep working."""

import json
from collections.abc import Callable
from contextlib import asynccontextmanager

import attrs
import pytest

import trio_raft
from tests.support.ports import held_ports
from trio_raft import abc, recovery, testing
from trio_raft.testing.__main__ import main

RECOVERED = "incarnation term voted_for bootstrap base last_index term_runs tail cut_bytes cut_path superseded"


class Counter(trio_raft.StateMachine[int, int]):
    value = 0

    def apply(self, entry):
        self.value += entry.command
        return self.value

    def snapshot(self):
        return [b"%d" % self.value]

    def restore(self, state):
        self.value = int(b"".join(state))


class OldLogStore(trio_raft.MemoryLogStore):
    def open(self, identity, **options):
        found = super().open(identity, **options)
        return abc.Recovered(*(getattr(found, name) for name in RECOVERED.split()))


class OldSnapshotStore(trio_raft.MemorySnapshotStore):
    """Keeps only those fields of the header that it knows."""

    def begin(self, meta):
        members = meta.configuration
        known = abc.SnapshotConfiguration(members.index, members.voters, members.learners, members.incarnations)
        return super().begin(abc.SnapshotMeta(meta.cluster_id, meta.point, known, meta.state_version))


def test_old_log_store_conforms():
    """The conformance suite finds the configurations as a node does (M3)."""
    store = OldLogStore()
    testing.LogStoreConformance().test_configurations_are_found(lambda: store)


@pytest.fixture
def addresses():
    with held_ports(2) as ports:
        yield [f"127.0.0.1:{port}" for port in ports]


@pytest.fixture
def leader(addresses, tmp_path):
    @asynccontextmanager
    async def start(machine, **stores):
        config = trio_raft.Config(node_id="n1", cluster_id="c", members={"n1": addresses[0]}, data_directory=tmp_path)
        stores = stores or {"log_store": trio_raft.MemoryLogStore(), "snapshot_store": trio_raft.MemorySnapshotStore()}
        async with trio_raft.open_node(config, machine, **stores) as node:
            await node.wait_leader()
            yield node

    return start


@pytest.mark.parametrize("takes_snapshot", [False, True])
async def test_old_stores_lose_nothing(leader, addresses, tmp_path, takes_snapshot):
    """A new member, its address and a session survive a restart, from the log and from a snapshot (M2, N6)."""
    stores = {"log_store": OldLogStore(), "snapshot_store": OldSnapshotStore()}
    joining = trio_raft.Config(
        node_id="n2", cluster_id="c", join=addresses[:1], address=addresses[1], data_directory=tmp_path
    )
    other = trio_raft.open_node(joining, Counter(), log_store=OldLogStore(), snapshot_store=OldSnapshotStore())
    async with leader(Counter(), **stores) as node, other, node.session() as session:
        await node.add_member("n2", addresses[1], voter=False)
        key = await session.new_key()
        assert await session.propose(5, key=key) == 5
        if takes_snapshot:
            snapshot = await node.snapshot()
            assert snapshot.point == snapshot.position
            assert snapshot.meta.time > 0
            assert list(snapshot.meta.configuration.incarnations) == ["n1", "n2"]
    async with leader(Counter(), **stores) as node, node.session() as session:
        assert [member.address for member in node.members.values()] == addresses
        assert await session.propose(5, key=key) == 5
        assert await node.propose(1) == 6


def test_old_arguments():
    """Old keywords and old places make the same objects as the new ones."""
    point, members = abc.SnapshotPoint(index=3, term=1), abc.SnapshotConfiguration(2, ("a",), (), incarnations={})
    assert members == abc.Configuration(("a",), index=2)
    assert isinstance(members, abc.SnapshotConfiguration)
    assert abc.SaveSnapshot(point=point, keep=True).point == trio_raft.LogPosition(3, 1)
    meta = abc.SnapshotMeta("c", point=point, configuration=members, state_version=1)
    assert attrs.evolve(meta, point=abc.SnapshotPoint(4, 1)).position.index == 4
    append = abc.Append([], durable_mark=7, size=1)
    append.durable_mark -= 1
    assert append == abc.Append([], 6, 1)
    assert list(attrs.asdict(append)) == ["entries", "new_durable_index", "size"]
    values = "i", 1, None, None, point, 3, (), (), 9, "file", True
    by_name = abc.Recovered(**dict(zip(RECOVERED.split(), values, strict=True)))
    assert by_name == abc.Recovered(*values) == abc.Recovered(*values[:8], (), *values[8:])


async def test_old_names(raft_cluster, tmp_path):
    """Each old name means what the new one does."""
    for generic in (trio_raft.Node, testing.Client, testing.Cluster):
        assert generic[int, str] == generic[trio_raft.StateMachine[int, str]]
    assert recovery.Progress is recovery.ReportProgress
    assert testing.SimulationFailed(1, "problem").judged is True
    store = trio_raft.FileLogStore(tmp_path, segment_bytes=1 << 20)
    assert store.custody is store.open_files
    async with raft_cluster(Counter, size=1) as cluster:
        assert isinstance(cluster.lanes["n1"], testing.SimulatedLanes)
        assert cluster.judge.invariants.past is cluster.invariants.truth


def test_old_command_line(capsys):
    """The old flag is accepted, and the output has the old keys."""
    assert main(["run", "--seeds=0:1", "--seconds=1", "--size=1", "--faults=none", "--ruined=0", "--json"]) == 0
    output = json.loads(capsys.readouterr().out)
    assert output["faults_that_never_struck"] == output["faults_never_injected"]
    assert output["faults_that_should_have_struck"] == output["faults_unexpectedly_missing"]


def takes_nothing(self):
    raise AssertionError("called")


def takes_key(self, key: "str"):
    raise AssertionError("called")


def takes_key_and_lifetime(self, key: str, lifetime):
    raise AssertionError("called")


def takes_function(self, where: Callable[[int], bool], limit):
    raise AssertionError("called")


def sets_attributes(self):
    self.check = self.query = self.expire = self.next_expiry = self.node_closed = 0


@pytest.mark.parametrize(
    "members",
    [
        {"check": takes_nothing, "next_expiry": takes_nothing, "node_closed": takes_key},
        {"expire": takes_key_and_lifetime, "next_expiry": takes_nothing},
        {"check": takes_function, "expire": takes_function, "query": takes_function},
        dict.fromkeys(["check", "query", "expire", "next_expiry", "node_closed"], 0),
        dict.fromkeys(["check", "query", "expire", "next_expiry", "node_closed"], property(takes_nothing)),
        {"__init__": sets_attributes},
    ],
)
async def test_own_members_are_left_alone(leader, caplog, members):
    """What has the name of a hook, but cannot be one, is not called, and a warning says so."""
    async with leader(type("Own", (Counter,), members)()) as node:
        assert await node.propose(2) == 2
    for name in set(members) - {"query", "__init__"}:
        assert f"Own.{name} is never called" in caplog.text


async def test_own_attributes_in_the_simulation(raft_cluster):
    """The checks of a simulated cluster leave them alone, too."""
    async with raft_cluster(type("Own", (Counter,), {"__init__": sets_attributes}), size=1) as cluster:
        assert [await cluster.client().propose(1) for _ in range(7)] == list(range(1, 8))


async def test_doubtful_check_is_called_with_a_warning(leader, caplog):
    """A machine for abc1bd2 may name and annotate the parameter as it likes."""

    class Doubtful(Counter):
        def check(self, amount: str):
            raise trio_raft.Rejected("no")

    async with leader(Doubtful()) as node:
        with pytest.raises(trio_raft.Rejected):
            await node.propose(1)
    assert "Doubtful.check is called by the node with a command" in caplog.text


async def test_doubtful_expire_is_called(leader):
    """As in abc1bd2, a wrong annotation does not matter."""

    class Doubtful(Counter):
        def next_expiry(self):
            return 0 if self.value else float("inf")

        def expire(self, now: str):
            self.value = 0

    async with leader(Doubtful()) as node:
        assert [await node.propose(1), await node.propose(1)] == [1, 1]
