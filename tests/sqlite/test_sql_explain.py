"""``explain query plan`` in ``trio-raft sql`` follows the schema and the statistics."""

import re

import pytest

import trio_raft
from tests.sqlite.test_sql_command import shared_parser, start

pytestmark = pytest.mark.real_clock

__all__ = ["shared_parser", "start"]

EXPLAIN = "explain query plan select * from tickets where team = 7 and state = 7"
modes = pytest.mark.parametrize("mode", [(), ("--dry-run",), ("--write",)], ids=["read", "dry run", "write"])


class Tickets(trio_raft.ReplicatedSQLite):
    migrations = [
        """create table tickets (id integer primary key, team, state);
        create index by_team on tickets (team);
        create index by_state on tickets (state);
        with recursive n(x) as (select 1 union all select x + 1 from n limit 500)
        insert into tickets (team, state) select x, 7 from n"""
    ]

    @trio_raft.command
    def run(self, sql: str) -> None:
        self.db.execute(sql)


def index_used(shell, mode):
    return re.findall(r"by_\w+", shell.output(*mode, EXPLAIN))


@pytest.mark.slow
@modes
def test_the_plan_follows_each_analyze(start, path, mode):
    shell = start(Tickets(path))
    index_used(shell, mode)
    for team, state, best in [("id", 7, "by_team"), (7, "id", "by_state"), ("id", 7, "by_team")]:
        shell.output("--write", f"update tickets set team = {team}, state = {state}; analyze")
        assert index_used(shell, mode) == [best]


@modes
def test_the_plan_follows_a_new_and_a_dropped_index(start, path, mode):
    shell = start(Tickets(path))
    before = index_used(shell, mode)
    shell.node.propose(Tickets.run("create index by_both on tickets (team, state)"))
    assert index_used(shell, mode) == ["by_both"]
    shell.node.propose(Tickets.run("drop index by_both"))
    assert index_used(shell, mode) == before
