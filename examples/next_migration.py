"""Prints the SQL that takes the migrations of links.py to its models. docs/orm.md explains it.

Alembic runs on a scratch database, so that it can reflect and rebuild a table, which ``alembic upgrade --sql`` cannot.
"""

import re
import sqlite3
from collections.abc import Iterator, Sequence
from contextlib import closing
from copy import copy
from uuid import uuid4

from alembic.autogenerate import produce_migrations
from alembic.migration import MigrationContext
from alembic.operations import Operations, ops
from sqlalchemy import Column, MetaData, create_engine

QUOTE_OR_COMMENT = re.compile(r"""(?s)'[^']*'|"[^"]*"|`[^`]*`|\[[^]]*]|--[^\r\n]*|/\*.*?\*/""")
MARKER = re.compile(r"(?i)--+\s*(?:\+goose\s+|\+migrate\s+|migrate:|migrate:\s+(?=\w+(?:\s+\w+:\w+)*\s*$))(up|down)\b")
PLAIN_MARKER = re.compile(r"(?i)--\s*(up|down)\s*")
PREAMBLE = re.compile(r"(?i)(?:[\s;]|(?:pragma|begin)\b[^;]*+)*+")


def up_sections(script: str) -> Iterator[str]:
    """The parts of a script that a node runs, by the rules in the docstring of ``ReplicatedSQLite``."""
    start, is_up, has_plain_up = 0, True, False
    for token in QUOTE_OR_COMMENT.finditer(script):
        marker = MARKER.match(token[0])
        if plain := PLAIN_MARKER.fullmatch(token[0]):
            before = script[: token.start()]
            if before.rpartition("\n")[2].strip():
                continue  # It only comments on the SQL in its line.
            if plain[1].lower() == "up":
                has_plain_up |= bool(PREAMBLE.fullmatch(QUOTE_OR_COMMENT.sub(" ", before)))
            elif has_plain_up:
                marker = plain
        if marker:
            if is_up:
                yield script[start : token.start()]
            start, is_up = token.end(), marker[1].lower() == "up"
    if is_up:
        yield script[start:]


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
        ups = [section for script in migrations for section in up_sections(script)]
        db.executescript("\n;".join([*ups, "pragma foreign_keys = off"]))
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
