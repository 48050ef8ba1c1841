"""A migration may set ``synchronous`` and WAL mode, as many schemas do.  The node manages the file, and skips both."""

import sqlite3

import pytest
import trio

from tests.sqlite.machines import Sql, with_migrations
from tests.sqlite.test_scripts import TABLES, migrated
from trio_raft._sqlite.migrations import script_statements
from trio_raft._sqlite.migrations.migrations import MigrationFailed
from trio_raft._transport import handshake
from trio_raft._types.messages import Feature


@pytest.mark.parametrize(
    "pragma",
    [
        "PRAGMA synchronous = NORMAL",
        "pragma synchronous=0",
        "pragma synchronous = +2",
        "pragma synchronous(off)",
        "pragma synchronous ( 'FULL' ) ",
        'pragma main.synchronous = "extra"',
        "pragma temp.synchronous == off",
        'pragma"main" . [synchronous]=`off`',
        "\ufeff-- Why.\r\npragma/* How. */synchronous\r\n\t= off -- Fast.\r\n",
        "pragma main.journal_mode = wal",
        'pragma journal_mode("WAL")',
    ],
)
def test_each_spelling_is_skipped_but_only_in_a_migration(path, pragma):
    machine = with_migrations(f"{pragma}; create table u (n)")(path)
    assert machine.rows(TABLES) == [("u",)]
    assert script_statements.new_file_pragma_in(pragma)
    assert machine._raft_database.writer.db.run("pragma synchronous") == [(1,)]
    with pytest.raises(sqlite3.NotSupportedError, match="Leave it out"):
        machine.run(f"{pragma};")


@pytest.mark.parametrize(
    "script",
    [
        "pragma synchronous = off\ncreate table u (n);",
        "pragma synchronous = ;",
        "pragma synchronous(off;",
        "pragma synchronous = 'off;",
        "pragmasynchronous = off;",
        "pragma other.synchronous = off;",
        "pragma main.journal_mode = off;",
    ],
)
def test_a_mistake_is_not_skipped(script):
    with pytest.raises(MigrationFailed, match="line 1"):
        migrated(script).rows(TABLES)


def test_a_dump_is_not_split_again_in_search_of_them(monkeypatch):
    monkeypatch.delattr(script_statements, "statements_in")
    assert script_statements.new_file_pragma_in("PRAGMA foreign_keys=OFF; BEGIN; CREATE TABLE t (n); COMMIT;") is None


async def test_a_snapshot_spares_an_earlier_release_the_first_migration(raft_cluster):
    async with raft_cluster(with_migrations("pragma synchronous = off; create table t (n)"), size=1) as cluster:
        node = await cluster.wait_leader()
        await trio.sleep(2)
        assert node.statistics().snapshots.taken == 1


@pytest.mark.slow
async def test_the_trial_fails_until_all_members_skip_the_pragma(raft_cluster, monkeypatch):
    scripts = [
        "create table t (n)",
        "pragma journal_mode = wal;\n-- +goose Down\npragma synchronous = off;",
        "\npragma synchronous = normal; create table u (n)",
    ]
    with monkeypatch.context() as older:
        older.setattr(handshake, "FEATURES", handshake.FEATURES & ~Feature.FILE_PRAGMAS)
        async with raft_cluster(with_migrations(*scripts[:1]), size=2) as cluster:
            await (await cluster.wait_leader()).query(Sql.rows(TABLES))
            await cluster.deploy(with_migrations(*scripts[:2]))
            assert await (await cluster.wait_leader()).migrate() == 3
            await cluster.deploy(with_migrations(*scripts))
            leader = await cluster.wait_leader()
            with pytest.raises(ValueError, match=r"migration 3 failed: .*Upgrade n\d first.*line 2"):
                await leader.migrate()
            assert await leader.propose(Sql.run(TABLES)) == [("t",)]
            older.undo()
            await cluster.deploy(with_migrations(*scripts))
            leader = await cluster.wait_leader()
            assert await leader.migrate() == 4
            assert await leader.query(Sql.rows(TABLES)) == [("t",), ("u",)]
