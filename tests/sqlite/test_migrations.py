"""Migrations are appended to a list, and each runs at one entry."""

import pytest
import trio

import trio_raft
from tests.replicated.doubts import lead
from tests.sqlite.machines import Sql, plain_rows, with_migrations
from trio_raft._sqlite import switching
from trio_raft.testing import ClusterSettings

pytestmark = pytest.mark.real_clock

FIRST = "create table t (n)"
SECOND = "alter table t add column note default 'none'"
COLUMNS = Sql.rows("select name from pragma_table_info('t')")


async def refusal_of(one_node, machine):
    with pytest.raises(trio_raft.ConfigurationError) as caught:
        async with one_node(machine):
            pass
    return str(caught.value)


async def promptly(condition):
    """Wait for the condition, in steps that are shorter than the way of a message."""
    with trio.fail_after(10):
        while not condition():  # noqa: ASYNC110
            await trio.sleep(0.0001)


@pytest.fixture
async def stored(one_node, path):
    """A database with the first migration, and two equal rows."""
    async with one_node(with_migrations(FIRST)(path)) as node:
        await node.propose(Sql.run("insert into t values (1), (1)"))


@pytest.mark.slow
async def test_a_migration_that_converts_runs_once_all_members_have_it(raft_cluster):
    async with raft_cluster(with_migrations(FIRST)) as cluster:
        await (await cluster.wait_leader()).propose(Sql.run("insert into t values (1)"))
        for name in cluster.nodes:
            assert await cluster.nodes[name].query(COLUMNS) == [("n",)]
            await cluster.deploy(with_migrations(FIRST, f"{SECOND}; update t set n = n"), name)
            await trio.sleep(5)
        for name in cluster.nodes:
            assert await cluster.nodes[name].query(Sql.rows("select * from t")) == [(1, "none")]
            assert await cluster.nodes[name].read(lambda machine: machine.state_version) == 3


@pytest.mark.slow
async def test_the_first_query_of_a_new_cluster_finds_the_tables(raft_cluster):
    async with raft_cluster(with_migrations(FIRST, SECOND)) as cluster:
        for name in cluster.nodes:
            assert await cluster.nodes[name].query(COLUMNS) == [("n",), ("note",)]


@pytest.mark.slow
async def test_an_edited_migration_is_refused(one_node, path, stored):
    refusal = await refusal_of(one_node, with_migrations("create table t (n, m)", SECOND)(path))
    assert "migration 1 of Sql was edited after it had run. Put it back" in refusal
    assert FIRST in refusal
    async with one_node(with_migrations(FIRST)(path)) as node:
        assert await node.query(Sql.rows("select * from t")) == [(1,), (1,)]


@pytest.mark.slow
async def test_a_class_with_an_edited_migration_restores_no_snapshot(one_node, path, stored):
    async with one_node(with_migrations(FIRST)(path)) as node:
        await node.snapshot()
    path.unlink()
    with pytest.raises(trio_raft.StateMachineError, match="migration 1 of Sql was edited"):
        async with one_node(with_migrations("create table t (n, m)")(path)):
            await trio.sleep_forever()


async def test_a_member_that_replays_the_log_with_an_edited_migration_stops(one_node, path):
    async with one_node(with_migrations(FIRST)(path)) as node:
        await node.wait_applied(3)  # After the leader's no-op and the switch comes the hash.
    path.unlink()
    with pytest.raises(trio_raft.StateMachineError, match="one of the first 1 migrations of Sql was edited"):
        async with one_node(with_migrations("create table t (n text)")(path)):
            await trio.sleep_forever()


@pytest.mark.soak
@pytest.mark.slow
@pytest.mark.usefixtures("in_format_6")  # Later, the build decides who leads, and has an entry of its own.
async def test_a_new_leader_with_another_script_stops_alone(raft_cluster):
    """It must not log its own hash beside that of the last leader, because no class would pass both."""
    draft = with_migrations(FIRST, "alter table t add m default 1", "-- Only equal versions compare their scripts.")
    final = with_migrations(FIRST, "alter table t add m; update t set m = 2")
    async with raft_cluster(with_migrations(FIRST), ClusterSettings(snapshots=trio_raft.Snapshots())) as cluster:
        cluster.expect_divergence()
        cluster.expect_failure("n3", trio_raft.StateMachineError)
        await cluster.deploy(draft, "n3")
        await cluster.deploy(final, "n1")
        await lead(cluster, "n1")
        await cluster.kill("n2")
        await cluster.deploy(final, "n2")
        await cluster.start("n2")
        first, _, third = cluster.servers()
        await promptly(lambda: first.versions.newest == 3)
        cluster.partition(["n1", "n3"], ["n2"])  # So only n3 gets the hash, and n2 cannot be elected.
        hash_index = first.versions.switches[-1].index + 1
        await promptly(lambda: third.state.log.last_index == hash_index)
        await cluster.crash("n1")  # Before n3 learns that the hash is committed.
        cluster.heal()
        await cluster.until(lambda: third.leadership is not None, "n3 leads")
        await trio.sleep(10)
        await cluster.start("n1")
        await trio.sleep(10)
        assert list(cluster.failures) == ["n3"]
        await cluster.deploy(final, "n3")
        await cluster.restart("n3", disk="wiped")


def test_a_migration_may_be_appended_after_the_class_statement():
    class Growing(Sql):
        migrations = [FIRST]

    Growing.migrations.append(SECOND)
    assert Growing(":memory:").state_version == 3


async def test_a_class_without_a_migration_that_has_run_is_too_old(one_node, path, stored):
    with pytest.raises(trio_raft.IncompatibleVersion):
        async with one_node(Sql(path)):
            pass


@pytest.mark.gate_cases(2)
@pytest.mark.slow
@pytest.mark.parametrize(
    ("migration", "text"),
    [
        ("create tabel u (n)", "syntax error"),
        ("create table u (n); commit", "one transaction already"),
        ("create table u (n); update t set m = 1", "no such column: m"),
        ("alter table u add m", "no such table: u"),
        ("create table t (m)", "already exists"),
    ],
)
async def test_wrong_syntax_or_a_wrong_name_ends_the_deploy_at_its_first_member(
    one_node, path, stored, migration, text
):
    before = plain_rows(path, "select * from sqlite_master")
    refusal = await refusal_of(one_node, with_migrations(FIRST, migration)(path))
    assert "migration 2" in refusal
    assert text in refusal
    assert plain_rows(path, "select * from sqlite_master") == before
    async with one_node(with_migrations(FIRST)(path)) as node:
        await node.propose(Sql.run("insert into t values (1)"))


@pytest.mark.parametrize(
    ("migration", "text"),
    [
        ("create table u (n); create unique index once on t (n)", "UNIQUE constraint failed"),
        (
            "pragma foreign_keys = on; create table v (m unique, k references v (m)); insert into v values (1, 2)",
            "violates a foreign key",
        ),
    ],
)
async def test_rows_that_do_not_fit_leave_the_old_version_in_force(one_node, path, stored, migration, text):
    async with one_node(with_migrations(FIRST, migration)(path)) as node:
        with pytest.raises(ValueError, match=f"migration 2.*{text}"):
            await node.migrate()
        assert await node.read(lambda machine: machine.state_version) == 2


@pytest.mark.parametrize(
    "migration",
    [
        "create table u (n not null); insert into u select max(n) from t",
        "create table u as select json(ifnull(max(n), 'no json')) as n from t",
        "create table u as select n from t limit (select max(n) from t)",
        """create table u as with recursive c (n) as (
            select 0 union all select n + 1 from c where n is not (select max(n) from t)
        ) select max(n) as n from c""",
    ],
)
async def test_a_script_that_needs_rows_is_not_refused(one_node, path, stored, monkeypatch, migration):
    monkeypatch.setattr(switching, "CHECK_STEPS", 1000)
    async with one_node(with_migrations(FIRST, migration, "update u set n = 2")(path)) as node:
        assert await node.migrate() == 4


@pytest.mark.slow
async def test_only_syntax_counts_after_a_call_of_switch_version(one_node, path, stored):
    class Making(Sql):
        migrations = [FIRST, "", "alter table made add m"]

        def switch_version(self, entry):
            if self.state_version < 3 <= entry.version:
                self.db.execute("create table made (n)")

    class Mistyped(Making):
        migrations = [FIRST, "", "alter tabel made add m"]

    assert "syntax error" in await refusal_of(one_node, Mistyped(path))
    async with one_node(Making(path)) as node:
        assert await node.migrate() == 4


@pytest.mark.slow
async def test_a_script_may_name_what_the_empty_tables_lack(one_node, path):
    indexed = f"{FIRST}; create index sorted on t (n collate own); analyze"

    class Sorting(with_migrations(indexed)):
        def connection_opened(self, db):
            db.create_collation("own", lambda one, other: 0)

    async with one_node(Sorting(path)) as node:
        await node.barrier()
    scripts = [indexed]
    for script in ("drop index sorted", "delete from sqlite_stat1"):
        scripts.append(script)
        async with one_node(with_migrations(*scripts)(path)) as node:
            assert await node.migrate() == len(scripts) + 1


def not_yet():
    raise trio_raft.NotYet("a switch wakes all queries")


async def test_a_migration_that_failed_at_its_entry_can_be_corrected(one_node, path):
    with pytest.raises(trio_raft.StateMachineError, match=r"migration 2 failed: .*syntax error"):
        async with one_node(with_migrations(FIRST, "alter tabel t")(path)):
            await trio.sleep_forever()
    async with one_node(with_migrations(FIRST, SECOND)(path)) as node:
        assert await node.query(COLUMNS) == [("n",), ("note",)]


@pytest.mark.slow
async def test_switch_version_runs_after_the_migrations(one_node, path, stored):
    class Converted(with_migrations(FIRST, SECOND)):
        def switch_version(self, entry):
            self.db.execute("update t set note = ?", (f"from {self.state_version} to {entry.version}",))

    async with one_node(Converted(path)) as node:
        await node.read(lambda machine: machine.state_version == 3 or not_yet())
        assert await node.query(Sql.rows("select distinct note from t")) == [("from 2 to 3",)]


@pytest.mark.slow
async def test_foreign_keys_last_through_a_rebuilt_table_a_restart_and_a_restore(one_node, path):
    first = """
        pragma foreign_keys = on;
        create table parents (id integer primary key);
        create table children (parent references parents on delete cascade);
    """
    rebuild = """
        create table new_parents (id integer primary key, name);
        insert into new_parents (id) select id from parents;
        drop table parents;
        alter table new_parents rename to parents;
    """
    async with one_node(with_migrations(first)(path)) as node:
        await node.propose(Sql.script("insert into parents values (1), (2); insert into children values (1), (2)"))
    async with one_node(with_migrations(first, rebuild)(path)) as node:
        await node.read(lambda machine: machine.state_version == 3 or not_yet())
        await node.propose(Sql.run("delete from parents where id = 1"))
        await node.snapshot()
    for is_restored in (False, True):
        if is_restored:
            path.unlink()
        async with one_node(with_migrations(first, rebuild)(path)) as node:
            with pytest.raises(trio_raft.MethodFailed, match="FOREIGN KEY"):
                await node.propose(Sql.run("insert into children values (1)"))
            assert await node.query(Sql.rows("select parent from children")) == [(2,)]


@pytest.mark.soak
@pytest.mark.slow
async def test_the_first_reads_find_the_tables_beside_a_leader_job(raft_cluster):
    """The job appends an entry before the first switch."""
    answers = []

    async def ask(node):
        answers.append(await node.query(COLUMNS))

    async with raft_cluster(with_migrations(FIRST)) as cluster, trio.open_nursery() as nursery:
        for node in cluster.nodes.values():
            nursery.start_soon(node.run_while_leading, lambda _, node=node: ask(node))
            nursery.start_soon(ask, node)
        await trio.sleep(10)
        nursery.cancel_scope.cancel()
    assert answers == [[("n",)]] * 4


@pytest.mark.slow
async def test_a_read_of_a_database_without_migrations_waits_for_no_table(raft_cluster):
    async with raft_cluster(Sql) as cluster:
        leader = await cluster.wait_leader()
        with trio.fail_after(0.5):
            assert await leader.query(COLUMNS) == []


async def without_a_founder(cluster):
    """Kill a follower before it has told the first leader its version."""
    await cluster.until(lambda: all(server.standing.ready for server in cluster.servers()), "the cluster is founded")
    await cluster.kill("n3")
    return await cluster.wait_leader()


@pytest.mark.gate_cases(1)
@pytest.mark.slow
@pytest.mark.parametrize(
    "end", [pytest.param("it returns", marks=pytest.mark.soak), "it is removed", "it returns under the next leader"]
)
async def test_commands_of_a_new_cluster_wait_for_a_missing_member(raft_cluster, caplog, end):
    """They would find no tables."""
    async with raft_cluster(with_migrations(FIRST)) as cluster:
        leader = await without_a_founder(cluster)
        if end == "it returns under the next leader":
            await trio.sleep(2)
            await leader.snapshot()
            await cluster.restart("n1", "n2")
            leader = await cluster.wait_leader()
        ticket = leader.submit_nowait(Sql.run("insert into t values (1) returning n"))
        await trio.sleep(10)
        assert not ticket.settled
        assert "the first migration needs all members. Start or remove n3" in caplog.text
        await (leader.remove_member("n3") if end == "it is removed" else cluster.start("n3"))
        assert await ticket.wait() == [(1,)]


@pytest.mark.gate_cases(1)
@pytest.mark.slow
@pytest.mark.parametrize("consistency", ["linearizable", "stale"])
async def test_a_query_without_tables_says_that_the_cluster_has_not_formed(raft_cluster, consistency):
    async with raft_cluster(with_migrations(FIRST)) as cluster:
        leader = await without_a_founder(cluster)
        assert await leader.query(Sql.rows("select 1"), consistency=consistency) == [(1,)]
        with pytest.raises(trio_raft.MethodFailed, match=r"(?s)no such table.*has not formed"):
            await leader.query(Sql.rows("select * from t"), consistency=consistency)


@pytest.mark.soak
@pytest.mark.slow
async def test_a_missing_member_holds_no_command_of_a_database_in_use(raft_cluster):
    """Commands have made its tables, and now it gets its first migration."""
    async with raft_cluster(Sql) as cluster:
        await (await cluster.wait_leader()).propose(Sql.run("create table old (n)"))
        await cluster.kill("n3")
        await cluster.deploy(with_migrations(FIRST))
        await (await cluster.wait_leader()).propose(Sql.run("insert into old values (1)"))
