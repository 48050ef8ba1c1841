"""This program is a cluster of one for ``sqlite_pages.py``. Its arguments are a directory and the rows of its table.

Each line of its input names a load, a number of rows and a number of queries. It answers with the CPU seconds of one.
"""

import sqlite3
import sys
import time
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import trio

import trio_raft
from sqlite_cpu_node import free_address

PAGE = "select * from posts limit ?"
POINT = "select * from posts where id = ?"


@dataclass
class Post:
    """One row."""

    id: int
    author: str
    title: str
    votes: int


class Posts(trio_raft.ReplicatedSQLite):
    """Each query is a load."""

    migrations = ("create table posts (id integer primary key, author text, title text, votes integer)",)

    @trio_raft.command
    def fill(self, rows: int) -> None:
        """Insert so many rows."""
        self.db.executemany("insert into posts values (?, 'ada', 'a title', ?)", ((n + 1, n % 7) for n in range(rows)))

    @trio_raft.query
    def fetchall(self, rows: int) -> Any:
        """Return tuples."""
        return self.db.execute(PAGE, (rows,)).fetchall()

    @trio_raft.query
    def named_rows(self, rows: int) -> list[sqlite3.Row]:
        """Return rows with the names of their columns."""
        cursor: Any = self.db.execute(PAGE, (rows,))
        cursor.row_factory = sqlite3.Row
        return list(cursor.fetchall())

    @trio_raft.query
    def dicts(self, rows: int) -> list[dict[str, Any]]:
        """Return dicts."""
        page = self.db.execute(PAGE, (rows,)).fetchall()
        return [{"id": key, "author": author, "title": title, "votes": votes} for key, author, title, votes in page]

    @trio_raft.query
    def dataclasses(self, rows: int) -> list[Post]:
        """Return instances of a dataclass."""
        return [Post(*row) for row in self.db.execute(PAGE, (rows,)).fetchall()]

    @trio_raft.query
    def converted(self, rows: int) -> list[tuple[int, str, str, float]]:
        """Return an integer for a float in each row."""
        return self.db.execute(PAGE, (rows,)).fetchall()

    @trio_raft.query
    def last_converted(self, rows: int) -> list[tuple[int, str, str, float]]:
        """Return one only in the last row, so that all others are checked in vain."""
        page = self.db.execute("select id, author, title, votes + 0.5 from posts limit ?", (rows - 1,)).fetchall()
        return [*page, (rows, "ada", "a title", 1)]

    @trio_raft.query
    def point(self, key: int) -> Any:
        """Return one row from a thread."""
        return self.db.execute(POINT, (key,)).fetchone()

    @trio_raft.query(quick=True)
    def quick_point(self, key: int) -> int:
        """Return one value from the event loop."""
        return int(self.db.execute(POINT, (key,)).fetchone()[0])


async def serve(directory: Path, all_rows: int) -> None:
    """Answer until the input ends."""
    members = {"n1": free_address()}
    config = trio_raft.Config(
        node_id="n1", cluster_id="pages", members=members, data_directory=directory / "n1", max_clients=1
    )
    async with (
        trio_raft.open_node(config, Posts(directory / "n1.db")) as node,
        trio_raft.open_client(members, "pages", Posts) as client,
    ):
        await client.propose(Posts.fill(all_rows))
        while line := await trio.to_thread.run_sync(sys.stdin.readline, abandon_on_cancel=True):
            load, rows, queries = line.split()
            caller: Any = client if load == "client" else node
            method = getattr(Posts, "fetchall" if load == "client" else load)
            for _ in range(3):  # Open the connections, and warm the caches.
                await caller.query(method(1))
            began = time.process_time()
            for _ in range(int(queries)):
                await caller.query(method(int(rows)))
            print((time.process_time() - began) / int(queries), flush=True)


if __name__ == "__main__":
    trio.run(serve, Path(sys.argv[1]), int(sys.argv[2]))
