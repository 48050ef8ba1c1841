"""The cluster agrees on the version of its state machine, and switches at one entry."""

import enum
import json
from contextlib import asynccontextmanager, nullcontext
from functools import partial
from typing import ClassVar

import attrs
import pytest
import trio

import trio_raft
from tests.support.extent import extent
from trio_raft import ConfigurationError, IncompatibleVersion, MembershipRefused, Snapshots, StateMachineError, recovery
from trio_raft._cli.cluster.output import status_lines
from trio_raft._server.raft.core import snapshot_io
from trio_raft._storage.snapshot_store import FileSnapshotStore
from trio_raft.store import StoreMachine, use_store
from trio_raft.testing import ClusterSettings

SETTINGS = ClusterSettings(heals=False, snapshots=Snapshots())
MANY_SNAPSHOTS = ClusterSettings(heals=False, snapshots=Snapshots(threshold_entries=5, trailing_entries=1))


class Euros(trio_raft.StateMachine[int, int]):
    def __init__(self):
        self.total = 0

    def apply(self, entry):
        self.total += entry.command
        return entry.version

    def query(self, least: int) -> int:
        if self.total < least:
            raise trio_raft.NotYet("total")
        return self.total

    def snapshot(self):
        return [b"%d" % self.total]

    def restore(self, state):
        self.total = int(b"".join(state))


class Cents(Euros):
    state_version = 2

    def switch_version(self, entry):
        self.total *= 100

    def apply(self, entry):
        self.total += entry.command * (100 if entry.version >= 2 else 1)
        return entry.version

    def snapshot(self):
        return [json.dumps({"cents": self.total}).encode()] if self.state_version >= 2 else super().snapshot()

    def restore(self, state):
        data = json.loads(b"".join(state))
        self.total = data["cents"] if state.version >= 2 else data


class EurosInThread(Euros):
    runs_in_thread: ClassVar[bool] = True


class CentsInThread(Cents):
    runs_in_thread: ClassVar[bool] = True


class NewFormat(Euros):
    """It writes its own format at once, as programs did before there were switches."""

    state_version = 2


class Deploy:
    def __init__(self, kind, wrap):
        self.kind, self.wrap = kind, wrap

    def make(self):
        return self.wrap(self.kind())

    async def install(self, kind, *members):
        for member in members:
            await self.cluster.kill(member)
            self.kind = kind
            await self.cluster.start(member)
            await trio.sleep(3)

    async def add(self, amount=1):
        return await (await self.cluster.wait_leader()).propose(amount)

    async def status(self):
        return await (await self.cluster.wait_leader()).status()

    async def totals(self):
        await trio.sleep(1)
        machines = [getattr(each, "own", each) for each in self.cluster.machines.values()]
        return [each.total for each in machines]


@asynccontextmanager
async def deployed(raft_cluster, kind, settings=SETTINGS, wrap=lambda machine: machine, **options):
    deploy = Deploy(kind, wrap)
    async with raft_cluster(deploy.make, settings, **options) as deploy.cluster:
        yield deploy


def codes(status):
    return {(each.code, each.member) for each in status.problems}


@pytest.mark.soak
@pytest.mark.parametrize(
    ("old", "new", "settings"),
    [
        pytest.param(Euros, Cents, SETTINGS, marks=pytest.mark.soak),
        (EurosInThread, CentsInThread, MANY_SNAPSHOTS),
        *extent([], [(Euros, Cents, MANY_SNAPSHOTS), (EurosInThread, CentsInThread, SETTINGS)]),
    ],
)
async def test_the_last_upgrade_switches_and_a_replay_gives_each_entry_its_version(raft_cluster, old, new, settings):
    """Until then, a member can go back (C7)."""
    async with deployed(raft_cluster, old, settings) as deploy:
        await deploy.install(new, "n1", "n2")
        assert [await deploy.add() for _ in range(10)] == [1] * 10
        status = await deploy.status()
        assert (status.health, status.state_version, codes(status)) == ("healthy", 1, {("version_held_back", "n3")})
        assert [each.state_version for each in status.members] == [2, 2, 1]
        await deploy.install(old, "n1")
        await deploy.install(new, "n3")
        assert await deploy.add() == 1
        await deploy.install(new, "n1")
        assert await deploy.add() == 2
        await deploy.install(new, "n1", "n2", "n3")
        assert await deploy.totals() == [1200] * 3
        status = await deploy.status()
        assert (status.state_version, status.problems, status.store_format) == (2, (), None)
        assert "The cluster is at state_version 2." in status_lines(attrs.asdict(status))


async def test_a_member_that_is_down_holds_the_switch_back(raft_cluster):
    """It may return with the old code, whatever it has announced."""
    async with deployed(raft_cluster, Euros) as deploy:
        await deploy.install(Cents, "n1", "n2")
        await deploy.cluster.kill("n1")
        await deploy.install(Cents, "n3")
        assert (await deploy.add(), ("version_held_back", "n1") in codes(await deploy.status())) == (1, True)
        deploy.kind = Euros
        await deploy.cluster.start("n1")
        assert await deploy.totals() == [1] * 3


@pytest.mark.parametrize("size", [1, 3])
async def test_a_new_cluster_applies_its_first_command_in_the_version_of_its_code(raft_cluster, size):
    async with deployed(raft_cluster, Cents, size=size) as deploy:
        assert await deploy.cluster.nodes["n1"].propose(1) == 2


async def test_an_instance_with_a_lower_version_holds_the_switch_back(raft_cluster):
    class Careful(NewFormat):
        def __init__(self):
            super().__init__()
            self.state_version = 1

    async with deployed(raft_cluster, Euros) as deploy:
        await deploy.install(Careful, "n1", "n2", "n3")
        assert (await deploy.add(), codes(await deploy.status())) == (1, set())
        await deploy.install(Euros, "n1")
        assert await deploy.totals() == [1] * 3


async def test_changes_have_the_versions_of_their_entries_after_a_restart(raft_cluster):
    async with deployed(raft_cluster, Euros, size=1) as deploy:
        await deploy.add()
        await deploy.install(Cents, "n1")
        await deploy.add()
        await deploy.install(Cents, "n1")
        changes = deploy.cluster.nodes["n1"].changes(after=0)
        assert [(await anext(changes)).version for _ in range(2)] == [1, 2]


async def test_a_query_that_waits_sees_the_migrated_state(raft_cluster):
    async with deployed(raft_cluster, Euros) as deploy, trio.open_nursery() as nursery:
        await deploy.add()
        await deploy.install(Cents, "n1", "n2")
        nursery.start_soon(deploy.install, Cents, "n3")
        with trio.fail_after(10):
            assert await deploy.cluster.nodes["n1"].query(100) == 100


@pytest.mark.soak
async def test_a_member_refuses_a_snapshot_that_it_cannot_read_and_still_votes(raft_cluster):
    """It keeps its data, and says what it needs (C7)."""
    async with deployed(raft_cluster, Euros, MANY_SNAPSHOTS) as deploy:
        cluster = deploy.cluster
        await deploy.add()
        await deploy.install(NewFormat, "n1", "n2")
        await cluster.kill("n3")
        await trio.sleep(5)
        for _ in range(20):
            await deploy.add()
        deploy.kind = Euros
        await cluster.start("n3")
        await trio.sleep(5)
        [problem] = [each for each in (await deploy.status()).problems if each.code == "upgrade_needed"]
        assert problem.member == "n3"
        assert "has format version 2, but this version of Euros knows only versions up to 1" in problem.text
        await cluster.kill(lost := (await cluster.wait_leader()).node_id)
        await trio.sleep(5)
        assert cluster.nodes["n3"].leader not in (None, lost, "n3")
        assert cluster.machines["n3"].total == 1
        deploy.kind = NewFormat
        await cluster.start(lost)
        await deploy.install(NewFormat, "n3")
        assert await deploy.totals() == [21] * 3


@pytest.mark.parametrize("has_begun", extent([False], [True, False]))
async def test_the_machine_beside_a_store_switches_too(raft_cluster, has_begun):
    async def add():
        async with use_store(await deploy.cluster.wait_leader()) as store:
            for number in range(10):
                await store.put("key", number)
            return await store.propose(1)

    async with deployed(raft_cluster, Euros, MANY_SNAPSHOTS, StoreMachine) as deploy:
        assert not has_begun or await add() == 1
        await deploy.install(Cents, "n1", "n2", "n3")
        await deploy.cluster.kill("n2")
        assert await add() == 2
        await deploy.cluster.start("n2")
        await deploy.install(Cents, "n1")
        assert await deploy.totals() == [100 + 100 * has_begun] * 3
        status = await deploy.status()
        assert (status.state_version, status.store_format) == (2, 2)
        assert "The store has format 2." in status_lines(attrs.asdict(status))


@pytest.mark.soak
async def test_a_member_refuses_a_snapshot_of_a_newer_machine_beside_the_store(raft_cluster):
    async with deployed(raft_cluster, Euros, MANY_SNAPSHOTS, StoreMachine) as deploy:
        await deploy.install(NewFormat, "n1", "n2")
        await deploy.cluster.kill("n3")
        await trio.sleep(5)
        async with use_store(await deploy.cluster.wait_leader()) as store:
            for _ in range(20):
                await store.propose(1)
        deploy.kind = Euros
        await deploy.cluster.start("n3")
        await trio.sleep(5)
        assert ("upgrade_needed", "n3") in codes(await deploy.status())
        await deploy.install(NewFormat, "n3")


@pytest.mark.soak
async def test_changes_have_their_version_on_a_member_that_learnt_it_from_a_snapshot(raft_cluster):
    settings = ClusterSettings(heals=False, snapshots=Snapshots(threshold_entries=1000, trailing_entries=5))
    async with deployed(raft_cluster, Cents, settings) as deploy:
        cluster = deploy.cluster
        for _ in range(20):
            await deploy.add()
        await cluster.kill("n3")
        await trio.sleep(5)
        for member in ("n1", "n2"):
            await cluster.nodes[member].snapshot()
        await cluster.restart("n3", disk="wiped")
        await trio.sleep(10)
        for _ in range(20):
            await deploy.add()
        await cluster.nodes["n3"].barrier()
        covered = cluster.nodes["n3"].last_applied
        await cluster.nodes["n3"].snapshot()
        await deploy.install(Cents, "n3")
        node = cluster.nodes["n3"]
        change = await anext(node.changes(after=covered - 3))
        assert (change.index, change.version) == (covered - 2, 2)


@pytest.mark.parametrize("wrap", [lambda machine: machine, pytest.param(StoreMachine, marks=pytest.mark.soak)])
async def test_a_restore_that_replaces_all_attributes_keeps_the_version_in_force(raft_cluster, wrap):
    class Resetting(Cents):
        def restore(self, state):
            vars(self).clear()
            super().restore(state)

    async with deployed(raft_cluster, Euros, MANY_SNAPSHOTS, wrap) as deploy:
        leader = await deploy.cluster.wait_leader()
        async with use_store(leader) if wrap is StoreMachine else nullcontext(leader) as caller:
            for _ in range(10):
                await caller.propose(1)
        await deploy.install(Resetting, "n1")
        machine = deploy.cluster.machines["n1"]
        assert getattr(machine, "own", machine).state_version == 1


@pytest.mark.parametrize("replaces", extent([False], [False, True]))
async def test_a_server_with_an_older_class_is_not_added(raft_cluster, replaces):
    async with deployed(raft_cluster, Cents) as deploy:
        cluster = deploy.cluster
        await deploy.add()
        leader = await cluster.wait_leader()
        change = partial(leader.replace_member, "n3") if replaces else leader.add_member
        deploy.kind = Euros
        new = await cluster.start_new(address="n4:7000")
        with pytest.raises(MembershipRefused, match=r"switched to state version 2, but n4 knows only versions up to 1"):
            await change(new, "n4:7000")
        assert sorted(leader.members) == ["n1", "n2", "n3"]
        await deploy.install(Cents, new)
        await change(new, "n4:7000")
        await trio.sleep(1)
        assert cluster.machines[new].total == 100


@pytest.mark.soak
async def test_a_server_with_an_older_class_joins_before_the_switch_and_holds_it_until_it_leaves(raft_cluster):
    async with deployed(raft_cluster, Euros) as deploy:
        cluster = deploy.cluster
        await deploy.install(Cents, "n1", "n2")
        deploy.kind = Euros
        new = await cluster.start_new(address="n4:7000")
        await cluster.nodes["n1"].add_member(new, "n4:7000", voter=False)
        await deploy.install(Cents, "n3")
        for member in sorted({"n1", "n2", "n3"} - {cluster.nodes["n1"].leader}):
            await cluster.nodes[member].transfer_leadership(member)
            await trio.sleep(1)
            assert await deploy.add() == 1
        await cluster.nodes["n1"].remove_member(new)
        await trio.sleep(1)
        assert await deploy.add() == 2


# ---------------------------------------------------------------------------------------- with real files


def alone(directory, machine, cluster_id="bank", **snapshots):
    config = trio_raft.Config(
        node_id="n1",
        cluster_id=cluster_id,
        members={"n1": "127.0.0.1:7101"},
        listen="127.0.0.1:0",
        data_directory=directory,
        snapshots=Snapshots(**snapshots),
    )
    return trio_raft.open_node(config, machine)


async def add_alone(directory, machine, **snapshots):
    async with alone(directory, machine, **snapshots) as node:
        await node.wait_leader()
        await node.propose(0)
        return await node.propose(1), machine.total


def files(directory):
    """Without an empty file for the log, which every start removes."""
    contents = {path.name: path.read_bytes() for path in directory.iterdir() if path.name != "lock"}
    return {name: data for name, data in contents.items() if data.strip(b"\0")}


@pytest.mark.real_clock
async def test_old_code_refuses_to_start_after_the_switch_and_changes_nothing(tmp_path):
    never = {"threshold_entries": 0, "threshold_bytes": 0, "interval": 0}
    await add_alone(tmp_path, Euros(), **never)
    assert await add_alone(tmp_path, Cents(), **never) == (2, 200)
    before = files(tmp_path)
    with pytest.raises(IncompatibleVersion, match=r"version 2, but this version of Euros knows only versions up to 1"):
        async with alone(tmp_path, Euros(), **never):
            pytest.fail("it has started")
    assert files(tmp_path) == before
    assert not [*tmp_path.glob("*.snapshot")]

    (tmp_path / "versions.notes").unlink()
    with pytest.raises(IncompatibleVersion, match=r"version 2, but this version of Euros"):
        await add_alone(tmp_path, Euros(), **never)
    assert await add_alone(tmp_path, Cents(), **never) == (2, 300)


@pytest.mark.real_clock
async def test_a_migration_that_raises_names_both_versions_and_loses_nothing(tmp_path):
    class Broken(Cents):
        def switch_version(self, entry):
            raise trio_raft.Rejected("no such column")

    await add_alone(tmp_path, Euros())
    with pytest.raises(StateMachineError, match=r"the switch from version 1 to 2 at entry \d+ .* no such column"):
        async with alone(tmp_path, Broken()):
            await trio.sleep_forever()
    assert await add_alone(tmp_path, Cents()) == (2, 200)


@pytest.mark.real_clock
async def test_a_machine_with_its_own_storage_is_migrated_once(tmp_path):
    disk = {"index": 0, "total": 0}

    class Stored(trio_raft.StateMachine[int, int]):
        total = property(lambda _: disk["total"])

        def applied_index(self):
            return disk["index"]

        def apply(self, entry):
            disk.update(index=entry.index, total=disk["total"] + entry.command)
            return entry.version

    class Migrating(Stored):
        state_version = 3

        def switch_version(self, entry):
            assert (self.state_version, entry.version) == (1, 3)
            if self.state_version < 3 <= entry.version:
                disk.update(index=entry.index, total=disk["total"] * 100)

    await add_alone(tmp_path, Stored())
    async with alone(tmp_path, Migrating()) as node:
        while await node.read(lambda machine: machine.state_version) < 3:  # noqa: ASYNC110
            await trio.sleep(0.01)
    assert await add_alone(tmp_path, machine := Migrating()) == (3, 101)
    assert machine.state_version == 3


@pytest.mark.real_clock
async def test_own_storage_is_asked_for_its_expiry_in_the_version_that_it_has(tmp_path):
    disk = {"index": 0, "total": 0}

    class Stored(trio_raft.StateMachine[int, int]):
        total = 0

        def applied_index(self):
            return disk["index"]

        def apply(self, entry):
            disk.update(index=entry.index)
            return entry.version

    class Expiring(Stored):
        state_version = 2

        def switch_version(self, entry):
            disk.update(index=entry.index, expiry=None)

        def next_expiry(self):
            return disk["expiry"] if self.state_version >= 2 else None

        def expire(self, time):
            pytest.fail("nothing expires")

    await add_alone(tmp_path, Stored())
    assert [await add_alone(tmp_path, Expiring()) for _ in range(2)] == [(2, 0)] * 2


@pytest.mark.real_clock
async def test_a_late_migration_beside_the_store_that_raises_stops_the_node(tmp_path):
    class Broken(Cents):
        def switch_version(self, entry):
            raise trio_raft.Rejected("no such column")

    async def add(own):
        async with alone(tmp_path, StoreMachine(own)) as node, use_store(node) as store:
            await store.propose(1)
        return own.total

    with pytest.raises(StateMachineError, match=r"the switch from version 1 to 2 at entry \d+ .* no such column"):
        await add(Broken())
    assert await add(Cents()) == 200


@pytest.mark.gate_cases(1)
@pytest.mark.real_clock
@pytest.mark.parametrize("tool", ["restore", "recover"])
async def test_a_rebuilt_cluster_keeps_the_version(tmp_path, tool):
    old, new = tmp_path / "old", tmp_path / "new"
    await add_alone(old, Euros())
    async with alone(old, Cents()) as node:
        await node.wait_leader()
        await node.propose(0)
        await node.propose(1)
        await node.snapshot()
    if tool == "restore":
        recovery.save_snapshot(old, tmp_path / "saved.snapshot")
        recovery.restore_snapshot(tmp_path / "saved.snapshot", to=new, node_id="n1", cluster_id="next")
    else:
        recovery.recover([old], to=new, node_id="n1", cluster_id="next", accept_data_loss=True)
    with pytest.raises(IncompatibleVersion, match=r"version 2, but this version of Euros"):
        await add_alone(new, Euros(), cluster_id="next")
    assert await add_alone(new, Cents(), cluster_id="next") == (2, 300)


@pytest.mark.real_clock
async def test_a_snapshot_store_of_an_earlier_release_keeps_the_version(tmp_path, monkeypatch):
    """It writes only the fields that it knows."""
    begin = FileSnapshotStore.begin
    monkeypatch.setattr(
        FileSnapshotStore, "begin", lambda own, meta: begin(own, attrs.evolve(meta, version_in_force=1))
    )
    await add_alone(tmp_path, Euros())
    async with alone(tmp_path, Cents()) as node:
        await node.wait_leader()
        await node.propose(0)
        await node.propose(1)
        await node.snapshot()
    (tmp_path / "versions.notes").unlink()
    assert await add_alone(tmp_path, Cents()) == (2, 300)


@pytest.mark.real_clock
async def test_a_snapshot_without_the_version_does_not_repeat_the_switch(tmp_path, monkeypatch):
    """A member that went back to 0.5.0 has taken it."""
    await add_alone(tmp_path, Euros())
    with monkeypatch.context() as patch:
        patch.setattr(snapshot_io, "packed", lambda meta: attrs.evolve(meta, version_in_force=1))
        async with alone(tmp_path, Cents()) as node:
            await node.wait_leader()
            await node.propose(0)
            await node.propose(1)
            await node.snapshot()
    assert await add_alone(tmp_path, Cents()) == (2, 300)


class Format(enum.IntEnum):
    SECOND = 2


@attrs.define
class InSlot(Euros):
    total: int = 0
    state_version: int = 2


class AsProperty(Euros):
    state_version = property(lambda _: 2)


class AsEnum(Euros):
    state_version = Format.SECOND


@attrs.define
class WithSlots(Cents):
    total: int = 0
    state_version: ClassVar[int] = Format.SECOND


@pytest.mark.gate_cases(2)
@pytest.mark.parametrize("kind", [pytest.param(InSlot, marks=pytest.mark.soak), AsProperty, AsEnum, WithSlots])
async def test_each_way_to_declare_a_version_switches(raft_cluster, kind):
    async with deployed(raft_cluster, kind, MANY_SNAPSHOTS) as deploy:
        assert [await deploy.add() for _ in range(10)] == [2] * 10
        await deploy.install(kind, "n1")
        status = await deploy.status()
        assert (status.state_version, status.problems) == (2, ())
        assert [type(each.state_version) for each in status.members] == [int] * 3


@pytest.mark.real_clock
@pytest.mark.parametrize("version", [0, -1, 1.5, "2", None, True, 1 << 63])
@pytest.mark.parametrize("wrap", [lambda machine: machine, StoreMachine])
async def test_a_version_must_be_a_positive_integer(tmp_path, version, wrap):
    kind = type("Odd", (Euros,), {"state_version": version})
    with pytest.raises(ConfigurationError, match=r"Odd\.state_version is .*, but must be a positive integer"):
        await add_alone(tmp_path, wrap(kind()))
    assert [*tmp_path.iterdir()] == []
