"""A database that is built again has the rows that were acknowledged, or its node refuses."""

import json
import sqlite3

import attrs
import pytest
import trio

import trio_raft
from tests.advice.test_deploys import says
from tests.advice.test_refused_rebuilds import other_causes
from tests.sqlite.machines import Sql, plain_rows, with_migrations
from trio_raft.testing import ClusterSettings

pytestmark = pytest.mark.real_clock

TABLE = "create table fees (id integer primary key, amount)"
AMOUNTS = Sql.rows("select amount from fees")
USUAL_SNAPSHOTS = ClusterSettings(snapshots=trio_raft.Snapshots())


class Fees(with_migrations(TABLE)):
    @trio_raft.command
    def charge(self, amount: int) -> None:
        self.db.execute("insert into fees (amount) values (?)", (amount,))


class Raised(Fees):
    @trio_raft.command
    def charge(self, amount: int) -> None:
        self.db.execute("insert into fees (amount) values (? + 1)", (amount,))


class Refactored(Fees):
    @trio_raft.command
    def charge(self, amount: int) -> None:
        number = self.db.execute("insert into fees default values").lastrowid
        self.db.execute("update fees set amount = ? where id = ?", (amount, number))


@pytest.fixture
async def charged(one_node, path, in_format_6):
    """The index of the last call, which ends the log."""
    async with one_node(Fees(path)) as node:
        await node.wait_applied(3)  # The record of its migrations follows the leader's no-op and the switch.
        await node.propose(Fees.charge(5))
        await node.propose(Fees.charge(7))
        return node.statistics().last_applied


async def amounts_after_start(config, machine):
    async with trio_raft.open_node(config, machine) as node:
        await node.wait_leader()
        return await node.query(AMOUNTS)


async def wait_for_snapshot(node, index):
    with trio.fail_after(30):
        while node.statistics().snapshots.index < index:  # noqa: ASYNC110
            await trio.sleep(0.01)


# ------------------------------------------------------------------------------------ changed code


@pytest.mark.slow
async def test_a_rebuild_under_changed_code_is_refused_and_commits_nothing_wrong(config, path, charged):
    path.unlink()
    with pytest.raises(trio_raft.StateMachineError, match="accept_replay"):
        await amounts_after_start(config, Raised(path))
    assert plain_rows(path, "select * from fees") == []
    assert await amounts_after_start(config, Fees(path)) == [(5,), (7,)]


@pytest.mark.slow
async def test_a_refused_rebuild_blames_no_commit(config, path, charged, caplog):
    class Committing(Fees):
        @trio_raft.command
        def charge(self, amount: int) -> None:
            with self.db:
                self.db.execute("insert into fees (amount) values (? + 1)", (amount,))

    path.unlink()
    with pytest.raises(trio_raft.StateMachineError, match="accept_replay"):
        await amounts_after_start(config, Committing(path))
    assert "after a commit" not in caplog.text


@pytest.mark.slow
async def test_a_rebuild_after_a_refactoring_names_that_cause_and_can_be_accepted(config, path, charged):
    path.unlink()
    with pytest.raises(trio_raft.StateMachineError, match=rf"accept_replay={charged}\b") as refusal:
        await amounts_after_start(config, Refactored(path))
    says(other_causes(refusal.value), "harmless rewrite of SQL", "Copy the data directory", "accept_replay")
    assert await amounts_after_start(attrs.evolve(config, accept_replay=charged), Refactored(path)) == [(5,), (7,)]


@pytest.mark.usefixtures("in_format_6")
@pytest.mark.slow
async def test_a_rebuild_that_meets_another_order_in_a_parameter_names_sorted(one_node, config, path):
    order = ["red", "green"]  # As a set has it in one process.

    class Tagged(Fees):
        @trio_raft.command
        def tag(self) -> None:
            self.db.execute("insert into fees (amount) values (?)", (json.dumps(order),))

    async with one_node(Tagged(path)) as node:
        await node.propose(Tagged.tag())
    path.unlink()
    order.reverse()
    with pytest.raises(trio_raft.StateMachineError, match="accept_replay") as refusal:
        await amounts_after_start(config, Tagged(path))
    says(other_causes(refusal.value), "a set's order", "sorted()", "accept the replay")


async def test_a_rebuild_passes_a_command_that_a_deferred_key_has_refused(one_node, config, path):
    child = "create table child (fee references fees deferrable initially deferred); pragma foreign_keys = on"
    kind = with_migrations(f"{TABLE}; {child}")
    async with one_node(kind(path)) as node:
        with pytest.raises(trio_raft.MethodFailed, match="FOREIGN KEY"):
            await node.propose(Sql.run("insert into child values (1)"))
        await node.propose(Sql.run("insert into fees values (1, 5)"))
    path.unlink()
    assert await amounts_after_start(config, kind(path)) == [(5,)]


# ------------------------------------------------------------------------------------ other versions


def upgrade_sqlite(monkeypatch):
    monkeypatch.setattr(sqlite3, "sqlite_version", "3.999.0")


async def test_a_rebuild_with_another_sqlite_is_refused(config, path, charged, monkeypatch):
    earlier = sqlite3.sqlite_version
    path.unlink()
    with monkeypatch.context() as patch:
        upgrade_sqlite(patch)
        for _ in range(2):
            with pytest.raises(trio_raft.ConfigurationError, match=rf"entries 1 to \d+.*{earlier}.*3\.999\.0"):
                await amounts_after_start(config, Fees(path))
    assert await amounts_after_start(config, Fees(path)) == [(5,), (7,)]


@pytest.mark.slow
async def test_the_operator_may_accept_a_rebuild_with_another_sqlite(config, path, charged, monkeypatch):
    path.unlink()
    upgrade_sqlite(monkeypatch)
    with pytest.raises(trio_raft.ConfigurationError) as caught:
        await amounts_after_start(config, Fees(path))
    index = int(str(caught.value).partition("accept_replay=")[2].split()[0])
    assert await amounts_after_start(attrs.evolve(config, accept_replay=index), Fees(path)) == [(5,), (7,)]
    path.unlink()
    assert await amounts_after_start(config, Fees(path)) == [(5,), (7,)]


@pytest.mark.slow
async def test_after_an_upgrade_of_sqlite_a_snapshot_allows_a_rebuild(one_node, config, path, charged, monkeypatch):
    upgrade_sqlite(monkeypatch)
    async with one_node(Fees(path)) as node:
        await wait_for_snapshot(node, charged)
        await node.propose(Fees.charge(9))
    path.unlink()
    assert await amounts_after_start(config, Fees(path)) == [(5,), (7,), (9,)]


async def test_without_that_snapshot_a_later_rebuild_is_refused(config, path, charged, monkeypatch):
    config = attrs.evolve(config, snapshots=trio_raft.Snapshots(threshold_entries=0, threshold_bytes=0, interval=0))
    upgrade_sqlite(monkeypatch)
    assert await amounts_after_start(config, Fees(path)) == [(5,), (7,)]
    path.unlink()
    with pytest.raises(trio_raft.ConfigurationError, match="accept_replay"):
        await amounts_after_start(config, Fees(path))


# ------------------------------------------------------------------------------------ migrations


@pytest.mark.soak
@pytest.mark.slow
async def test_a_later_migration_is_followed_by_a_snapshot_and_the_first_is_not(raft_cluster):
    async with raft_cluster(with_migrations(TABLE), USUAL_SNAPSHOTS) as cluster:
        await (await cluster.wait_leader()).propose(Sql.run("insert into fees values (1, 5)"))
        await trio.sleep(5)
        await cluster.restart(*cluster.ids)
        await trio.sleep(5)
        assert [node.statistics().snapshots.index for node in cluster.nodes.values()] == [0, 0, 0]
        await cluster.deploy(with_migrations(TABLE, "alter table fees add column note; update fees set note = ''"))
        await trio.sleep(5)
        assert [node.statistics().snapshots.taken for node in cluster.nodes.values()] == [1, 1, 1]


# ------------------------------------------------------------------------------------ a wrong deploy


@pytest.mark.slow
@pytest.mark.usefixtures("in_format_6")
async def test_a_member_whose_class_writes_other_rows_is_fenced(raft_cluster):
    async with raft_cluster(Fees, USUAL_SNAPSHOTS) as cluster:
        cluster.expect_divergence()
        await (await cluster.wait_leader()).propose(Fees.charge(5))
        await cluster.deploy(Raised, "n1")
        await cluster.deploy(Refactored, "n2")
        await (await cluster.wait_leader()).propose(Fees.charge(7))
        await trio.sleep(5)
        with pytest.raises(trio_raft.NoLeader, match="n1 is fenced"):
            await cluster.nodes["n1"].query(AMOUNTS)
        for name in ("n2", "n3"):
            assert await cluster.nodes[name].query(AMOUNTS) == [(5,), (7,)]
