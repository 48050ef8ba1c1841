"""Measures the time of trio-raft import beside that of SQLite's vacuum into, and its peak memory.

The table has random values, and an index on a random number. Each figure is the median of the rounds.
"""

import argparse
import os
import shutil
import sqlite3
import statistics
import subprocess
import sys
import tempfile
import time
from contextlib import closing
from pathlib import Path

from comparison.program import count, counts, writable_directory
from comparison.tables import Row, print_table

SCHEMA = """
create table posts (id integer primary key, author integer, body blob);
create index by_author on posts (author);
"""
PROGRAM = f"import trio_raft\nclass Blog(trio_raft.ReplicatedSQLite):\n    migrations = [{SCHEMA!r}]\n"
IMPORT = "-m trio_raft import old.db --machine blog:Blog --migrations 1 --to n1 --node-id n1 --cluster-id blog"
FILL = """
insert into posts (author, body)
with numbers (n) as (select 1 union all select n + 1 from numbers limit ?)
select random() % 100000, randomblob(?) from numbers
"""
COLUMNS = {
    "mebibytes": "{:,d}",
    "vacuum_into_s": "{:.2f}",
    "import_s": "{:.2f}",
    "ratio": "{:.1f}",
    "peak_mb": "{:.0f}",
}


def fill(path: Path, mebibytes: int, row_bytes: int) -> None:
    """Create the source, and let the disk finish with it."""
    table, index = SCHEMA.strip().splitlines()
    with closing(sqlite3.connect(path, isolation_level=None)) as db:
        db.execute("pragma journal_mode = off")
        db.execute(table)
        db.execute(FILL, ((mebibytes << 20) // row_bytes, row_bytes))
        db.execute(index)
    sync(path)


def sync(path: Path) -> None:
    """Make the file durable."""
    with path.open("rb") as file:
        os.fsync(file.fileno())


def time_vacuum(directory: Path) -> float:
    """Return the seconds until the copy is durable, as the result of an import is."""
    copy = directory / "copy.db"
    began = time.perf_counter()
    with closing(sqlite3.connect(directory / "old.db", isolation_level=None)) as db:
        db.execute("vacuum into ?", [str(copy)])
    sync(copy)
    seconds = time.perf_counter() - began
    copy.unlink()
    return seconds


def time_import(directory: Path) -> tuple[float, int]:
    """Return the seconds of the whole process, and its peak resident bytes."""
    began = time.perf_counter()
    with subprocess.Popen([sys.executable, *IMPORT.split()], cwd=directory, stdout=subprocess.DEVNULL) as process:
        _, status, usage = os.wait4(process.pid, 0)
    seconds = time.perf_counter() - began
    if status:
        raise RuntimeError("the import has failed")
    shutil.rmtree(directory / "n1")
    return seconds, usage.ru_maxrss << 10


def measure(mebibytes: int, arguments: argparse.Namespace) -> Row:
    """Return the figures for one size."""
    with tempfile.TemporaryDirectory(prefix="import-", dir=arguments.directory) as name:
        directory = Path(name)
        (directory / "blog.py").write_text(PROGRAM, encoding="utf-8")
        fill(directory / "old.db", mebibytes, arguments.row_bytes)
        rounds = [(time_vacuum(directory), *time_import(directory)) for _ in range(arguments.rounds)]
    vacuum, seconds, peak = (statistics.median(each) for each in zip(*rounds, strict=True))
    figures = mebibytes, vacuum, seconds, seconds / vacuum, peak / 1e6
    return dict(zip(COLUMNS, figures, strict=True))


def main() -> None:
    """Read the arguments, measure, and print the table."""
    parser = argparse.ArgumentParser(description=__doc__)
    default = "(default: %(default)s)"
    parser.add_argument("--mebibytes", type=counts, default="200,2048", metavar="N,N", help=f"of the values {default}")
    parser.add_argument("--row-bytes", type=count, default=1000, metavar="N", help=f"of one value {default}")
    parser.add_argument("--rounds", type=count, default=3, metavar="N", help=default)
    parser.add_argument("--directory", type=writable_directory, help="needs room for three times the largest size")
    arguments = parser.parse_args()
    print_table([measure(mebibytes, arguments) for mebibytes in arguments.mebibytes], COLUMNS)


if __name__ == "__main__":
    main()
