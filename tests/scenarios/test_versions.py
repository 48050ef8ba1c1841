"""The cluster agrees on the version of its state machine, and switches at one entry."""

import json
from contextlib import asynccontextmanager
from typing import ClassVar

import attrs
import pytest
import trio

import trio_raft
from trio_raft import ConfigurationError, IncompatibleVersion, Snapshots, StateMachineError
from trio_raft._cli.cluster.output import status_lines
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


@pytest.mark.parametrize(("old", "new"), [(Euros, Cents), (EurosInThread, CentsInThread)])
@pytest.mark.parametrize("settings", [SETTINGS, MANY_SNAPSHOTS])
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
        assert "The state machine's version in force is 2." in status_lines(attrs.asdict(status))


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


@pytest.mark.parametrize("has_begun", [True, False])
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


# ---------------------------------------------------------------------------------------- with real files


def alone(directory, machine, **snapshots):
    config = trio_raft.Config(
        node_id="n1",
        cluster_id="bank",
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


async def test_a_migration_that_raises_names_both_versions_and_loses_nothing(tmp_path):
    class Broken(Cents):
        def switch_version(self, entry):
            raise trio_raft.Rejected("no such column")

    await add_alone(tmp_path, Euros())
    with pytest.raises(StateMachineError, match=r"the switch from version 1 to 2 at entry \d+ .* no such column"):
        await add_alone(tmp_path, Broken())
    assert await add_alone(tmp_path, Cents()) == (2, 200)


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
            disk.update(index=entry.index, total=disk["total"] * 100)

    await add_alone(tmp_path, Stored())
    async with alone(tmp_path, Migrating()) as node:
        while await node.read(lambda machine: machine.state_version) < 3:  # noqa: ASYNC110
            await trio.sleep(0.01)
    assert await add_alone(tmp_path, machine := Migrating()) == (3, 101)
    assert machine.state_version == 3


@pytest.mark.parametrize("version", [0, -1, 1.5, "2", None, True, 1 << 63])
@pytest.mark.parametrize("wrap", [lambda machine: machine, StoreMachine])
async def test_a_version_must_be_a_positive_integer(tmp_path, version, wrap):
    kind = type("Odd", (Euros,), {"state_version": version})
    with pytest.raises(ConfigurationError, match=r"Odd\.state_version is .*, but must be a positive integer"):
        await add_alone(tmp_path, wrap(kind()))
    assert [*tmp_path.iterdir()] == []


async def test_an_older_method_of_the_same_name_is_not_called(tmp_path, caplog):
    class Older(NewFormat):
        def switch_version(self, number):
            pytest.fail("it was called")

    assert await add_alone(tmp_path, Older()) == (2, 1)
    assert "Older.switch_version is never called by the node" in caplog.text
