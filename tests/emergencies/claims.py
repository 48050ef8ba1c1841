"""Checks what a message claims about the data, by a look at the files."""

import shutil
import sqlite3
import tempfile
import zlib
from contextlib import closing
from pathlib import Path

import attrs

import trio_raft.recovery
from tests.corpus.members import IN_MEMORY
from tests.emergencies import messages


@attrs.frozen
class Files:
    """What a member has stored at one moment."""

    checksums: dict[Path, int]
    rows: dict[int, int]

    @classmethod
    def of(cls, directory, database):
        return cls(checksums_in(directory), rows_of(database))


def check_error(text, before, after, orders, applied):
    """``before`` are the node's files before its start, and ``after`` those after its error at entry ``applied``."""
    if messages.NOTHING_CHANGED.search(text):
        changed = changes(before.checksums, after.checksums)
        assert not changed, f"the error says that nothing was changed, but these files were: {changed}"
    if messages.NOTHING_CHANGED.search(text) or messages.DATABASE_UNCHANGED.search(text):
        assert before.rows == after.rows, "the error says that the database is as it was, but its rows differ"
    if messages.DATA_UNCHANGED.search(text):
        wrong = orders.wrong_among(dict(after.rows.items() - before.rows.items()))
        assert not wrong, f"the error says that the data is unchanged, but wrong rows were stored: {wrong}"
    if saved := messages.SAVED_STATE.search(text):
        index = trio_raft.recovery.inspect_snapshot(Path(saved[1])).index
        assert index >= applied, f"the error says that the state is saved, but entries {index + 1} to {applied} are not"


def changes(before, after):
    return sorted({path.name for path, _ in before.items() ^ after.items()})


def checksums_in(directory):
    """Those of the files with data.  The lock file has none, nor have the zeros that a start prepares for the log."""
    files = [each for each in directory.rglob("*") if each.is_file() and each.name != "lock"]
    contents = {each: each.read_bytes() for each in files}
    return {each: zlib.crc32(data) for each, data in contents.items() if data != bytes(len(data))}


def rows_of(database):
    """The totals in a database's file.  It reads a copy, because SQLite would tidy up after a kill."""
    if not database.exists():
        return {}
    with tempfile.TemporaryDirectory(dir=IN_MEMORY) as scratch:
        for file in database.parent.glob(f"{database.name}*"):
            shutil.copy(file, scratch)
        with closing(sqlite3.connect(Path(scratch, database.name))) as db:
            has_table = db.execute("select 1 from sqlite_master where name = 'orders'").fetchall()
            return dict(db.execute("select id, total from orders")) if has_table else {}


def newest_snapshot(directory):
    """The file, or None."""
    return max(directory.glob("*.snapshot"), default=None)


def snapshot_index(directory):
    """The last entry that the newest snapshot covers, or 0."""
    file = newest_snapshot(directory)
    return trio_raft.recovery.inspect_snapshot(file).index if file else 0
