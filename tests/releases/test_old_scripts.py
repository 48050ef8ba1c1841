"""Migrations that release 0.6.0 has run keep the meaning that they had there."""

import sys

import pytest
import trio

from tests.replicated.conftest import config, one_node, short_first_start
from tests.sqlite.machines import Sql, with_migrations
from trio_raft._sqlite.migrations.migrations import ONLY_ADDS

__all__ = ["config", "one_node", "short_first_start"]

SCRIPTS = [
    "\ufeffpragma foreign_keys = on;\r\ncreate table t (n);\r\ninsert into t values ('a\r\nb');\r\n",
    "-- +goose Up\r\ncreate table u (n);\r\npragma foreign_keys = off;\r\n-- +goose Down\r\ndrop table u;\r\n",
]

OLD_PROGRAM = f"""
import sys, trio_raft, trio_raft.sync

class Sql(trio_raft.ReplicatedSQLite):
    migrations = {SCRIPTS!a}

    @trio_raft.command
    def script(self, script: str) -> None:
        self.db.executescript(script)

address, directory, path = sys.argv[1:]
config = trio_raft.Config(node_id="n1", cluster_id="test", members={{"n1": address}}, data_directory=directory)
with trio_raft.sync.open_node(config, Sql(path)) as node:
    node.wait_leader()
    node.propose(Sql.script("create table u (m references t)"))
"""


@pytest.mark.processes
async def test_old_scripts_replay_as_they_ran(python_of, config, one_node, tmp_path):
    """Also after a checkout with other line ends, and beside a new script, which has the new meaning."""
    path = tmp_path / "n1.db"
    arguments = [str(config.members["n1"]), str(config.data_directory), str(path)]
    await trio.run_process([sys.executable, "-c", OLD_PROGRAM, *arguments], **python_of("70008683"))

    async def check(*scripts):
        async with one_node(with_migrations(*scripts)(path)) as node:
            await node.propose(Sql.run("insert into u (m) values (1)"))
            assert await node.query(Sql.rows("select n from t")) == [("a\r\nb",)]
            recorded = await node.query(Sql.rows("select script from _trio_raft_migrations"))
            assert recorded == [(each,) for each in [*SCRIPTS, *(ONLY_ADDS + new for new in scripts[2:])]]
            if scripts[0] != SCRIPTS[0]:
                while not node.statistics().snapshots.index:  # noqa: ASYNC110
                    await trio.sleep(0.01)

    converted = [each.replace("\r\n", "\n") for each in SCRIPTS]
    path.unlink()
    await check(*SCRIPTS)
    await check(*converted)
    path.unlink()
    await check(*converted, "begin;\ncreate table v (n);\ncommit;\n-- migrate:down\ndrop table u;")
