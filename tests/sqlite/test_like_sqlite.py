"""A node runs exactly the SQL that SQLite would run.  ``drawn_sql.py`` draws the schemas and the commands."""

import sqlite3
from contextlib import closing
from typing import Any

import pytest

import trio_raft
from tests.sqlite.drawn_sql import DrawnSql
from tests.sqlite.machines import Value, together
from tests.support.extent import seeds

pytestmark = pytest.mark.real_clock

BATCHES = 8

Statement = tuple[str, list[list[Value]], bool]


class Drawn(trio_raft.ReplicatedSQLite):
    @trio_raft.command
    def run(self, statements: list[Statement], catches: bool) -> list[Any]:
        return run_statements(self.db, statements, catches)


def run_statements(db, statements, catches):
    """All that a program sees of each statement.  The text of a row also tells 1 from 1.0."""
    seen = []
    for sql, rows, is_many in statements:
        try:
            cursor = db.executemany(sql, rows) if is_many else db.execute(sql, *rows)
            seen.append([repr(cursor.fetchall()), cursor.rowcount, cursor.lastrowid])
        except sqlite3.IntegrityError as error:
            if not catches or not db.in_transaction:
                raise
            seen.append([error.sqlite_errorname, str(error)])
    return seen


def plain_outcome(db, statements, catches):
    db.execute("begin")
    try:
        with db:
            return run_statements(db, statements, catches)
    except sqlite3.IntegrityError as error:
        return f"run raised IntegrityError: {error}"


def comparable(outcome):
    return str(outcome) if isinstance(outcome, trio_raft.MethodFailed) else outcome


def contents(db):
    """The rows of the program's tables, with their rowids."""
    found = {}
    for name, sql in db.execute("select name, sql from sqlite_master where type = 'table'").fetchall():
        if not name.startswith("_trio_raft"):
            columns = "*" if "without rowid" in sql else "rowid, *"
            found[name] = db.execute(f"select {columns} from {name} order by 1").fetchall()
    return found


@pytest.mark.gate_cases(2)
@pytest.mark.slow
@pytest.mark.usefixtures("without_syncs")
@pytest.mark.parametrize("seed", seeds(4, 200))
async def test_a_node_gives_the_results_errors_rows_and_rowids_of_plain_sqlite(seed, one_node, path):
    drawn = DrawnSql(seed)
    schema = drawn.schema()
    machine = type("Drawn", (Drawn,), {"migrations": [schema]})(path)
    with closing(sqlite3.connect(":memory:", isolation_level=None)) as plain:
        plain.executescript(schema)
        async with one_node(machine) as node:
            for _ in range(BATCHES):
                batch = [drawn.command() for _ in range(drawn.pick([1, 2, 6]))]
                outcomes = await together(node, *(Drawn.run(*command) for command in batch))
                for command, outcome in zip(batch, outcomes, strict=True):
                    assert plain_outcome(plain, *command) == comparable(outcome), f"{schema}\n{command}"
                assert contents(plain) == await node.read(lambda view: contents(view.db)), f"{schema}\n{batch}"
