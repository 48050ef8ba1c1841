"""A migration that fails at its switch is a failed deploy, and no outage."""

import sqlite3

import pytest
import trio

import trio_raft
from tests.replicated import doubts
from tests.sqlite.machines import Sql, with_migrations
from tests.support.late_leader import lead_after_the_first_commit
from trio_raft._rules.state import Role
from trio_raft._server import services
from trio_raft._server.raft.leader import lead
from trio_raft._sqlite.connections.write_connection import WriteConnection
from trio_raft.testing import ClusterSettings

USERS = "create table users (email); insert into users values ('ada')"
UNIQUE = "create unique index one_email on users (email)"
CORRECTED = f"delete from users where rowid not in (select min(rowid) from users group by email); {UNIQUE}"

OLD = with_migrations(USERS)
NEW = with_migrations(USERS, UNIQUE)

DUPLICATE = Sql.run("insert into users values ('ada')")
REPAIR = Sql.run("delete from users where rowid > 1")


class Faulty(Sql):
    migrations = [USERS, "alter table users add column domain"]

    def switch_version(self, entry):
        if entry.version == 3:
            self.db.execute("update users set domain = 'half done'")
            self.convert()

    def convert(self):
        raise ImportError("the password is in this text")


class Mended(Faulty):
    def convert(self):
        self.db.execute("update users set domain = 'example.org'")


async def fail_to_deploy(cluster, machine=NEW, change=DUPLICATE):
    """The row comes just before the last member."""
    await cluster.deploy(machine, "n1", "n2")
    await cluster.kill("n3")
    await cluster.client(session_lifetime=60).propose(change)
    await cluster.deploy(machine, "n3")
    await cluster.start("n3")


async def settled(cluster):
    """The version in force, and the problems."""
    await trio.sleep(3)
    status = await (await cluster.wait_leader()).status()
    return status.state_version, {each.code: each for each in status.problems}


@pytest.mark.soak
@pytest.mark.slow
async def test_the_old_version_stays_until_the_operator_asks_again(raft_cluster):
    settings = ClusterSettings(snapshots=trio_raft.Snapshots(trailing_entries=0, pinned_entries=0))
    async with raft_cluster(OLD, settings) as cluster:
        await fail_to_deploy(cluster)
        version, problems = await settled(cluster)
        assert version == 2
        assert "migration 2 failed: UNIQUE constraint failed: users.email" in problems["migration_failed"].text
        follower = next(node for node in cluster.nodes.values() if node is not cluster.leader())
        with pytest.raises(ValueError, match=r"UNIQUE constraint failed.* run trio-raft migrate"):
            await follower.migrate()

        await follower.propose(REPAIR)
        await trio.sleep(1)
        for node in cluster.nodes.values():
            await node.snapshot()
        await cluster.restart(*cluster.ids)
        version, problems = await settled(cluster)
        assert (version, [*problems]) == (2, ["migration_failed"])

        assert await cluster.nodes["n2"].migrate() == 3
        assert await settled(cluster) == (3, {})
        assert await cluster.nodes["n1"].migrate() == 3
        with pytest.raises(trio_raft.MethodFailed, match="UNIQUE"):
            await cluster.nodes["n3"].propose(DUPLICATE)


@pytest.mark.slow
async def test_a_member_starts_although_its_own_rows_do_not_fit(raft_cluster):
    async with raft_cluster(OLD) as cluster:
        client = cluster.client(session_lifetime=60)
        await client.propose(DUPLICATE)
        await settled(cluster)
        await cluster.kill("n1")
        await client.propose(REPAIR)
        await cluster.deploy(NEW)
        await cluster.start("n1")
        assert await settled(cluster) == (3, {})


@pytest.mark.soak
@pytest.mark.slow
async def test_the_old_class_starts_again_and_the_next_deploy_is_a_new_attempt(raft_cluster):
    async with raft_cluster(OLD) as cluster:
        await fail_to_deploy(cluster)
        await settled(cluster)
        await cluster.deploy(OLD)
        await cluster.restart("n2", disk="wiped")
        assert await settled(cluster) == (2, {})
        await cluster.nodes["n2"].propose(REPAIR)
        await cluster.deploy(NEW)
        assert await settled(cluster) == (3, {})


@pytest.mark.soak
@pytest.mark.slow
async def test_a_corrected_script_runs_once_all_members_have_it(raft_cluster):
    async with raft_cluster(OLD) as cluster:
        await fail_to_deploy(cluster)
        await settled(cluster)
        await cluster.deploy(with_migrations(USERS, CORRECTED), "n1", "n2")
        await doubts.lead(cluster, "n1")
        version, problems = await settled(cluster)
        assert (version, problems["version_held_back"].member) == (2, "n3")
        with pytest.raises(ValueError, match=r"n3: .* has other migrations than n1"):
            await cluster.nodes["n1"].migrate()
        await cluster.deploy(with_migrations(USERS, CORRECTED), "n3")
        assert await settled(cluster) == (3, {})


@pytest.mark.slow
async def test_members_with_different_scripts_do_not_switch(raft_cluster):
    async with raft_cluster(OLD) as cluster:
        await cluster.deploy(NEW, "n1", "n2")
        await cluster.deploy(with_migrations(USERS, CORRECTED), "n3")
        version, problems = await settled(cluster)
        assert (version, [*problems]) == (2, ["version_held_back"])


@pytest.mark.soak
@pytest.mark.slow
async def test_a_corrected_hook_waits_for_the_operator(raft_cluster, caplog):
    """No hash shows who has the correction.  A leader that switched by itself would stop the others."""
    async with raft_cluster(OLD, ClusterSettings(compares_code=False)) as cluster:
        await cluster.deploy(Faulty)
        version, problems = await settled(cluster)
        assert version == 2
        assert "switch_version has raised ImportError in Faulty.convert" in problems["migration_failed"].text
        assert "ImportError" in caplog.text
        assert "password" not in caplog.text + problems["migration_failed"].text
        assert await cluster.nodes["n1"].query(Sql.rows("select * from users")) == [("ada",)]

        await cluster.deploy(Mended, "n1")
        await cluster.restart("n1", disk="wiped")
        await settled(cluster)
        await doubts.lead(cluster, "n1")
        assert (await settled(cluster))[0] == 2
        await cluster.deploy(Mended)
        assert await cluster.nodes["n3"].migrate() == 3
        assert await cluster.nodes["n2"].query(Sql.rows("select * from users")) == [("ada", "example.org")]


@pytest.mark.soak
@pytest.mark.slow
async def test_a_member_that_cannot_follow_the_switch_stops_alone(raft_cluster):
    """As after an edit that the code hashes miss."""
    async with raft_cluster(OLD, ClusterSettings(compares_code=False)) as cluster:
        cluster.expect_failure("n3", trio_raft.StateMachineError)
        await cluster.deploy(Faulty, "n3")
        await cluster.deploy(Mended, "n1")
        await doubts.lead(cluster, "n1")
        await cluster.kill("n2")
        await cluster.deploy(Mended, "n2")
        await cluster.start("n2")
        await cluster.until(lambda: "n3" in cluster.failures, "n3 has stopped")
        await cluster.deploy(Mended, "n3")
        assert await cluster.nodes["n1"].query(Sql.rows("select * from users")) == [("ada", "example.org")]


class Recording(Sql):
    migrations = [USERS, ""]

    def switch_version(self, entry):
        if entry.version == 3 and entry.time:  # The simulator calls it, too, without a time.
            rows = self.db.execute("select random(), current_timestamp, count(*) from users").fetchall()
            SEEN.append((entry.token, entry.time, entry.uuid(), *rows))


SEEN = []


@pytest.mark.soak
@pytest.mark.slow
async def test_the_switch_finds_what_its_trial_has_found(raft_cluster):
    """Amid writes and comparisons.  Otherwise a switch could fail although its trial has passed."""
    SEEN.clear()

    async def write(client):
        while True:
            await client.propose(DUPLICATE)
            await trio.sleep(0.02)

    async with raft_cluster(OLD) as cluster, trio.open_nursery() as nursery:
        await cluster.deploy(Recording, "n1", "n2")
        await cluster.kill("n3")
        await cluster.deploy(Recording, "n3")
        await cluster.wait_leader()
        nursery.start_soon(write, cluster.client(session_lifetime=60))
        await cluster.start("n3")
        await cluster.until(lambda: len(SEEN) >= 4, "the leader has tried the switch, and all have made it")
        nursery.cancel_scope.cancel()
    assert len(set(SEEN)) == 1


@pytest.mark.real_clock
@pytest.mark.slow
async def test_a_lone_node_serves_the_old_version_after_a_failure_and_tries_at_each_start(one_node, path):
    async with one_node(OLD(path)) as node:
        await node.barrier()
    async with one_node(Faulty(path)) as node:
        assert await node.query(Sql.rows("select * from users")) == [("ada",)]
        await node.propose(DUPLICATE)
    async with one_node(Mended(path)) as node:
        assert await node.query(Sql.rows("select distinct domain from users")) == [("example.org",)]
        assert await node.migrate() == 3


@pytest.mark.real_clock
@pytest.mark.parametrize("leading", [lead, lead_after_the_first_commit])
async def test_the_first_query_of_a_lone_node_finds_the_new_tables(one_node, path, monkeypatch, leading):
    async with one_node(OLD(path)) as node:
        await node.barrier()
    monkeypatch.setitem(services._ROLES, Role.LEADER, leading)
    async with one_node(Mended(path)) as node:
        assert await node.query(Sql.rows("select domain from users")) == [("example.org",)]


@pytest.mark.real_clock
async def test_a_leader_job_of_a_lone_node_finds_the_new_tables(one_node, path):
    async with one_node(OLD(path)) as node:
        await node.barrier()
    async with one_node(Mended(path)) as node, node.leadership():
        assert await node.query(Sql.rows("select * from users")) == [("ada", "example.org")]


@pytest.mark.real_clock
@pytest.mark.slow
async def test_a_lone_node_rejects_a_command_that_needs_the_failed_migration(one_node, path):
    command = Sql.run("insert into users (email, domain) values ('bob', 'example.com')")
    async with one_node(OLD(path)) as node:
        await node.barrier()
    async with one_node(Faulty(path)) as node:
        with pytest.raises(trio_raft.NotDeployed, match="no column named domain"):
            await node.propose(command)
    async with one_node(Mended(path)) as node:
        await node.propose(command)
        assert await node.query(Sql.rows("select email from users")) == [("ada",), ("bob",)]


@pytest.mark.real_clock
@pytest.mark.slow
async def test_a_passing_fault_of_the_leader_fails_no_deploy(one_node, path):
    faults = [MemoryError()]

    class Unlucky(Mended):
        def convert(self):
            if faults:
                raise faults.pop()
            super().convert()

    async with one_node(OLD(path)) as node:
        await node.barrier()
    async with one_node(Unlucky(path)) as node:
        assert await node.query(Sql.rows("select domain from users")) == [("example.org",)]


@pytest.mark.real_clock
@pytest.mark.parametrize("statement", ["from temp.sqlite_master", "insert into _trio_raft_migrations"])
async def test_a_passing_disk_error_around_a_script_fails_no_deploy(one_node, path, monkeypatch, statement):
    error = sqlite3.OperationalError("disk I/O error")
    error.sqlite_errorcode = sqlite3.SQLITE_IOERR
    faults, run = [error], WriteConnection.run

    def run_unluckily(db, sql, *parameters):
        if faults and db.is_migrating and db.path == path and statement in sql:
            raise faults.pop()
        return run(db, sql, *parameters)

    async with one_node(OLD(path)) as node:
        await node.barrier()
    monkeypatch.setattr(WriteConnection, "run", run_unluckily)
    async with one_node(Mended(path)) as node:
        assert await node.query(Sql.rows("select domain from users")) == [("example.org",)]
    assert faults == []
