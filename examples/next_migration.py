"""Prints the SQL that takes the migrations of links.py to its models. docs/orm.md explains it.

Alembic runs on a scratch database, so that it can reflect and rebuild a table, which ``alembic upgrade --sql`` cannot.
"""

import sqlite3
from collections.abc import Sequence
from contextlib import closing
from copy import copy
from uuid import uuid4

from alembic.autogenerate import produce_migrations
from alembic.migration import MigrationContext
from alembic.operations import Operations, ops
from sqlalchemy import Column, MetaData, create_engine

import trio_raft

ORDINARY_TABLES = """
    select sql from sqlite_master
    where type in ('table', 'index') and name not glob 'sqlite_*' and tbl_name not glob '_trio_raft*'
    and tbl_name in (select name from pragma_table_list where type = 'table') order by type desc
"""


def schema_after(scripts: Sequence[str]) -> str:
    """The SQL of the tables and indexes that a node has after these scripts.  Alembic knows no virtual tables."""

    class Migrated(trio_raft.ReplicatedSQLite):
        migrations = scripts

    return "\n;".join(sql for (sql,) in Migrated(":memory:").db.execute(ORDINARY_TABLES))


def standalone(change: ops.MigrateOperation) -> ops.MigrateOperation:
    if isinstance(change, ops.AddColumnOp):  # Its index and keys are other changes.
        new = change.column
        default = copy(new.server_default)
        change.column = Column(
            new.name,
            new.type,
            nullable=new.nullable,
            server_default=default,
        )
    if isinstance(change, ops.CreateForeignKeyOp | ops.CreateUniqueConstraintOp):
        change.constraint_name = change.constraint_name or f"key_{uuid4().hex[:8]}"
    return change


def next_migration(migrations: Sequence[str], models: MetaData) -> str:
    found = [] if migrations else ["pragma foreign_keys = on"]
    with closing(sqlite3.connect(":memory:")) as db:
        db.executescript(schema_after(migrations))
        with create_engine("sqlite://", creator=lambda: db).connect() as scratch:
            context = MigrationContext.configure(scratch)
            upgrade = produce_migrations(context, models).upgrade_ops
            run = Operations(context)
            db.set_trace_callback(found.append)
            for change in upgrade.ops if upgrade else []:
                if isinstance(change, ops.ModifyTableOps):
                    with run.batch_alter_table(change.table_name) as batch:
                        for each in change.ops:
                            batch.invoke(standalone(each))
                else:
                    run.invoke(change)
            db.set_trace_callback(None)
    skipped = ("PRAGMA", "SELECT", "BEGIN", "--")
    return "".join(f"{sql.strip()};\n" for sql in found if not sql.startswith(skipped))


if __name__ == "__main__":
    from links import Link, Links

    print(next_migration(Links.migrations, Link.metadata), end="")
