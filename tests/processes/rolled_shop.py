"""One member of a shop's database, in one of its releases: ``rolled_shop.py RELEASE NAME FIRST_PORT PATIENCE``.

From its start until SIGTERM, it serves requests that use all that the release has.  It prints a line of JSON for each,
and ends at the first call that fails.  PATIENCE is the timeout of heartbeats and elections, in seconds.
"""

import itertools
import json
import os
import signal
import sys
import time

import trio

import trio_raft

NODES = "n1", "n2", "n3"
PAUSE_SECONDS = 0.1


class First(trio_raft.ReplicatedSQLite):
    migrations = ["create table sales (id text, price integer)"]

    @trio_raft.command
    def sell(self, sale: str) -> int:
        self.db.execute("insert into sales (id, price) values (?, 10)", [sale])
        return 10

    @trio_raft.query
    def price(self, sale: str) -> int:
        return self.db.execute("select price from sales where id = ?", [sale]).fetchone()[0]

    @trio_raft.query
    def sales(self) -> list[tuple[str, int]]:
        return self.db.execute("select id, price from sales").fetchall()


class Fixed(First):
    @trio_raft.command
    def sell(self, sale: str) -> int:
        self.db.execute("insert into sales (id, price) values (?, 11)", [sale])
        return 11


class WithCommand(Fixed):
    @trio_raft.command
    def check_stock(self) -> int:
        return self.db.execute("select count(*) from sales").fetchone()[0]


class WithColumn(WithCommand):
    migrations = [*First.migrations, "alter table sales add column tax integer default 0"]

    @trio_raft.command
    def sell(self, sale: str) -> int:
        self.db.execute("insert into sales (id, price, tax) values (?, 12, 2)", [sale])
        return 12

    @trio_raft.query
    def price(self, sale: str) -> int:
        return self.db.execute("select price, tax from sales where id = ?", [sale]).fetchone()[0]


class WithTable(WithColumn):
    migrations = [*WithColumn.migrations, "create table receipts (id text)"]

    @trio_raft.command
    def sell(self, sale: str) -> int:
        self.db.execute("insert into sales (id, price, tax) values (?, 13, 2)", [sale])
        self.db.execute("insert into receipts (id) values (?)", [sale])
        return 13

    @trio_raft.query
    def receipts(self) -> int:
        return self.db.execute("select count(*) from receipts").fetchone()[0]


def addresses(first_port):
    return {name: f"127.0.0.1:{port}" for port, name in enumerate(NODES, first_port)}


async def request(writer, reader, kind, sale):
    """Sell, and read that sale.  Returns its id, its price, and the seconds of the slowest write."""
    if hasattr(kind, "receipts"):
        await reader.query(kind.receipts(), consistency="stale")
    began = time.monotonic()
    price = await writer.propose(kind.sell(sale))
    sold = time.monotonic()
    if hasattr(kind, "check_stock"):
        assert await writer.propose(kind.check_stock()) > 0
    seconds = max(sold - began, time.monotonic() - sold)
    assert await reader.query(kind.price(sale)) == price
    return sale, price, seconds


async def serve_requests(node, kind, stop):
    """As a web server does, it finishes the request under way before it closes its node."""
    async with node.session() as session:
        for number in itertools.count():
            print(json.dumps(await request(session, node, kind, f"{os.getpid()}/{number}")), flush=True)  # noqa: T201
            with trio.move_on_after(PAUSE_SECONDS):
                await stop.wait()
                return


async def serve(release, name, first_port, patience):
    kind = globals()[release]
    config = trio_raft.Config(
        node_id=name,
        cluster_id="shop",
        members=addresses(int(first_port)),
        data_directory=name,
        max_clients=2,
        timeouts=trio_raft.Timeouts(heartbeat_timeout=float(patience), election_timeout=float(patience)),
    )
    is_first_start = not await trio.Path(name).exists()
    with trio.open_signal_receiver(signal.SIGTERM) as signals:
        async with trio_raft.open_node(config, kind(f"{name}.db")) as node, trio.open_nursery() as nursery:
            if is_first_start:  # The first election may take as long as a call waits for a leader.
                await node.wait_leader()
            nursery.start_soon(serve_requests, node, kind, stop := trio.Event())
            await anext(signals)
            stop.set()


if __name__ == "__main__":
    trio.run(serve, *sys.argv[1:])
