"""This program is a cluster of one for ``sqlite_cpu.py``. Its arguments are a directory and a number of tables.

Each line of its input names a form, a number of rows and a number of commands. It answers with the CPU seconds of one
such command. It uses only what release 0.6.0 has.
"""

import atexit
import socket
import sys
import time
from pathlib import Path

import trio

import trio_raft

MOST_ROWS = 10_000
OTHER_ROWS = 200

TABLE = """
create table t{number} (id integer primary key, count integer, note text);
with recursive numbers (n) as (select 1 union all select n + 1 from numbers limit {rows})
insert into t{number} select n, 0, 'new' from numbers;
"""
UPDATE_ONE = "update t0 set count = count + 1, note = ? where id = ?"


class Tables(trio_raft.ReplicatedSQLite):
    """Each command changes the first rows of the first table."""

    @trio_raft.command
    def statement(self, rows: int) -> None:
        """Change them in one statement."""
        self.db.execute("update t0 set count = count + 1, note = ? where id <= ?", ("changed", rows))

    @trio_raft.command
    def executemany(self, rows: int) -> None:
        """Change them in one call."""
        self.db.executemany(UPDATE_ONE, [("changed", row + 1) for row in range(rows)])

    @trio_raft.command
    def loop(self, rows: int) -> None:
        """Change them one by one."""
        for row in range(rows):
            self.db.execute(UPDATE_ONE, ("changed", row + 1))


def free_address() -> str:
    """Return an address on loopback that no other program is given while this one runs.

    A bound socket holds the port without listening, and shares it with the node by SO_REUSEADDR.
    """
    holder = socket.socket()
    atexit.register(holder.close)
    holder.bind(("127.0.0.1", 0))
    holder.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
    return f"127.0.0.1:{holder.getsockname()[1]}"


async def serve(directory: Path, tables: int) -> None:
    """Answer until the input ends."""
    schema = "".join(TABLE.format(number=n, rows=OTHER_ROWS if n else MOST_ROWS) for n in range(tables))

    class Machine(Tables):
        migrations = (schema,)

    members = {"n1": free_address()}
    config = trio_raft.Config(node_id="n1", cluster_id="cpu", members=members, data_directory=directory / "n1")
    async with trio_raft.open_node(config, Machine(directory / "n1.db")) as node:
        await node.wait_leader()
        while line := await trio.to_thread.run_sync(sys.stdin.readline, abandon_on_cancel=True):
            form, rows, commands = line.split()
            command = getattr(Tables, form)(int(rows))
            await node.propose(command)
            began = time.process_time()
            for _ in range(int(commands)):
                await node.propose(command)
            print((time.process_time() - began) / int(commands), flush=True)


if __name__ == "__main__":
    trio.run(serve, Path(sys.argv[1]), int(sys.argv[2]))
