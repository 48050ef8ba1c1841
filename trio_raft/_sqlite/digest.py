"""The hash of a pinned database: the names in its schema, and its rows.  The files of equal members differ.

House rule: members compare this hash, so any change to it needs a new ``RULES`` in ``_values/digest.py``.
"""

import sqlite3
from collections.abc import Generator
from contextlib import closing
from hashlib import blake2b

import msgpack

from trio_raft._sqlite.connection import Connection
from trio_raft._sqlite.readers import Pin
from trio_raft._sqlite.schema import SchemaRow, schema_rows
from trio_raft._sqlite.scripts import quoted
from trio_raft._values.digest import StateOnDisk, Steps

STEP_BYTES = 2 << 20
"""Between two pauses."""

ROW_BYTES = 500
"""A row counts as this much more, because reading it takes as long."""

_SEARCH_INDEXES = ("data", "idx", "segdir", "segments", "stat")
"""The last words in the names of full-text indexes.  They depend on which commands have shared a transaction."""


class DatabaseDigest(StateOnDisk):
    def __init__(self, pin: Pin) -> None:
        self._pin = pin

    def steps(self) -> Steps:
        hasher = blake2b(digest_size=16)
        work = 0
        with self._pin, closing(_packed_rows(self._pin.db)) as rows:
            for data in rows:
                hasher.update(data)
                work += len(data) + ROW_BYTES
                if work > STEP_BYTES:
                    work = 0
                    yield
        return hasher.digest()


def _packed_rows(db: Connection) -> Generator[bytes, None, None]:
    pack = msgpack.Packer().pack
    items = [each for each in schema_rows(db) if not each.name.startswith("sqlite_stat")]
    text_factory = db.text_factory
    db.text_factory = bytes  # SQLite accepts text that is not UTF-8.
    try:
        for item in items:
            yield pack((item.kind, item.name))
            if _has_replicated_rows(item, items):
                with closing(sqlite3.Cursor(db)) as cursor:
                    yield from map(pack, cursor.execute(_all_rows(db, item)))
    finally:
        db.text_factory = text_factory


def _has_replicated_rows(item: SchemaRow, items: list[SchemaRow]) -> bool:
    if not item.is_stored_table or item.name == "_trio_raft":
        return False
    owner, _, suffix = item.name.rpartition("_")
    return suffix not in _SEARCH_INDEXES or not any(each.is_virtual and each.name == owner for each in items)


def _all_rows(db: Connection, table: SchemaRow) -> str:
    """Without generated columns, which may call the functions of the program."""
    described = db.run("select name, pk from pragma_table_info(?) order by pk, cid", [table.name])
    columns = [quoted(name) for name, _ in described]
    key = ["_rowid_"] if table.has_rowid else [quoted(name) for name, is_key in described if is_key]
    return f"select {', '.join(key + columns)} from {quoted(table.name)} order by {', '.join(key)}"
