"""This program is a cluster of one for ``sqlite_readers.py``. Its argument is a directory.

Each line of its input names a load, a number of readers and a number of queries for each. It answers with the seconds
that pass for each query of a reader.
"""

import sys
import time
from pathlib import Path

import trio

import trio_raft
from sqlite_cpu_node import free_address

PAGE_ROWS = 50
SCANNED_ROWS = 10_000
"""They take about 1 ms."""
WAIT_SECONDS = 0.001

SCHEMA = f"""
create table posts (id integer primary key, author text, title text, votes integer);
with recursive numbers (n) as (select 1 union all select n + 1 from numbers limit {SCANNED_ROWS})
insert into posts select n, 'ada', 'a title', n % 7 from numbers;
"""


class Posts(trio_raft.ReplicatedSQLite):
    """Each query is a load."""

    migrations = (SCHEMA,)

    @trio_raft.query
    def page(self) -> list[dict[str, int | str]]:
        """Give up the GIL at each row."""
        rows = self.db.execute("select * from posts limit ?", (PAGE_ROWS,))
        return [dict(zip(("id", "author", "title", "votes"), row, strict=True)) for row in rows]

    @trio_raft.query
    def scan(self) -> int:
        """Compute without the GIL."""
        return int(self.db.execute("select sum(votes * id) from posts").fetchone()[0])

    @trio_raft.query
    def wait(self) -> int:
        """Sleep in place of a read from the disk."""
        time.sleep(WAIT_SECONDS)
        return int(self.db.execute("select votes from posts where id = 1").fetchone()[0])


async def read(node: trio_raft.Node[Posts], load: str, queries: int) -> None:
    """Be one reader."""
    for _ in range(queries):
        await node.query(getattr(Posts, load)())


async def serve(directory: Path) -> None:
    """Answer until the input ends."""
    members = {"n1": free_address()}
    config = trio_raft.Config(node_id="n1", cluster_id="readers", members=members, data_directory=directory / "n1")
    async with trio_raft.open_node(config, Posts(directory / "n1.db")) as node:
        await node.wait_leader()
        while line := await trio.to_thread.run_sync(sys.stdin.readline, abandon_on_cancel=True):
            load, readers, queries = line.split()
            await read(node, load, 1)
            began = time.perf_counter()
            async with trio.open_nursery() as nursery:
                for _ in range(int(readers)):
                    nursery.start_soon(read, node, load, int(queries))
            print((time.perf_counter() - began) / int(queries), flush=True)


if __name__ == "__main__":
    trio.run(serve, Path(sys.argv[1]))
