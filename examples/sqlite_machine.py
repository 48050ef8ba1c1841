"""A box office whose state is in SQLite: customers hold seats, and buy them before the hold expires.

Run three servers, each in a terminal of its own, and then a customer::

    python examples/sqlite_machine.py serve n1
    python examples/sqlite_machine.py serve n2
    python examples/sqlite_machine.py serve n3
    python examples/sqlite_machine.py hold A7 alice
    python examples/sqlite_machine.py buy A7 alice

Kill any server at any moment. It continues from its database, because of one rule: every change is stored in one
transaction with the index of its entry.

A customer's command prints its key. If you miss the answer, repeat the command with --key: it is applied once.
"""

import argparse
import json
import math
import signal
import sqlite3
import sys
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager
from functools import cached_property
from pathlib import Path

import attrs
import trio

import trio_raft

NODES = ("n1", "n2", "n3")
CLUSTER_ID = "box-office"

SCHEMA = """
pragma journal_mode = wal;
-- A power failure may undo the last transactions, each with its index. The node then applies them again.
pragma synchronous = normal;
create table if not exists holds (seat text primary key, customer text not null, ends real not null);
create index if not exists holds_by_end on holds (ends);
create table if not exists tickets (number integer primary key, seat text unique not null, customer text not null);
create table if not exists raft as select 0 as applied_index;
"""


@attrs.frozen
class Hold:
    """Keep a free seat for a customer."""

    seat: str
    customer: str
    seconds: float = 60.0


@attrs.frozen
class Buy:
    """Buy a seat that the customer holds."""

    seat: str
    customer: str


class BoxOffice(trio_raft.StateMachine[Hold | Buy, str]):
    """The seats. Each server has a database of its own."""

    runs_in_thread = True  # SQLite waits for the disk, which the event loop must not.

    def __init__(self, path: Path) -> None:
        self.path = path

    @cached_property
    def db(self) -> sqlite3.Connection:
        """Opened at first use, in the machine's thread: a connection belongs to the thread that opens it."""
        db = sqlite3.connect(self.path)
        db.executescript(SCHEMA)
        return db

    def node_closed(self) -> None:
        self.db.close()

    @contextmanager
    def transaction(self, index: int) -> Iterator[None]:
        """Store the changes of the block together with the index. After an exception, such as Rejected, neither."""
        with self.db:
            self.db.execute("update raft set applied_index = ?", (index,))
            yield

    def applied_index(self) -> trio_raft.LogIndex:
        return trio_raft.LogIndex(self.db.execute("select applied_index from raft").fetchone()[0])

    def apply(self, entry: trio_raft.Committed[Hold | Buy]) -> str:
        with self.transaction(entry.index):
            match entry.command:
                case Hold(seat, customer, seconds):
                    if not 0 < seconds <= 3600:
                        raise trio_raft.Rejected("a hold lasts up to an hour")
                    if self.query(seat) is not None:
                        raise trio_raft.Rejected(f"{seat} is taken")
                    self.db.execute("insert into holds values (?, ?, ?)", (seat, customer, entry.time + seconds))
                    return f"{seat} is held for {seconds:g} s"
                case Buy(seat, customer):
                    hold = self.db.execute("delete from holds where seat = ? and customer = ?", (seat, customer))
                    if not hold.rowcount:
                        raise trio_raft.Rejected(f"{customer} does not hold {seat}")
                    ticket = self.db.execute("insert into tickets values (null, ?, ?)", (seat, customer))
                    return f"ticket {ticket.lastrowid}"

    def query(self, seat: str) -> str | None:
        """Who holds the seat, or has bought it?"""
        owners = "select customer from holds where seat = :seat union select customer from tickets where seat = :seat"
        return next((customer for (customer,) in self.db.execute(owners, {"seat": seat})), None)

    def next_expiry(self) -> float:
        return self.db.execute("select min(ends) from holds").fetchone()[0] or math.inf

    def expire(self, time: float, index: int) -> None:
        with self.transaction(index):
            self.db.execute("delete from holds where ends <= ?", (time,))

    def snapshot(self) -> list[bytes]:
        # No generator: the node reads the result later, between further commands.
        tables = [self.db.execute(rows).fetchall() for rows in ("select * from holds", "select * from tickets")]
        return [json.dumps(tables).encode()]

    def restore(self, state: trio_raft.SavedState) -> None:
        holds, tickets = json.loads(b"".join(state))
        with self.transaction(state.index):
            self.db.execute("delete from holds")
            self.db.execute("delete from tickets")
            self.db.executemany("insert into holds values (?, ?, ?)", holds)
            self.db.executemany("insert into tickets values (?, ?, ?)", tickets)


async def serve(members: dict[str, str], node_id: str, directory: Path) -> None:
    """Run a server until Ctrl-C or SIGTERM."""
    config = trio_raft.Config(
        node_id=node_id,
        cluster_id=CLUSTER_ID,
        members=members,
        data_directory=directory / node_id,
        max_clients=10,
        # Far more often than the default, so that you can see it happen.
        snapshots=trio_raft.Snapshots(threshold_entries=50, trailing_entries=10),
    )
    with trio.open_signal_receiver(signal.SIGINT, signal.SIGTERM) as signals:
        machine = BoxOffice(directory / f"{node_id}.sqlite")
        async with trio_raft.open_node(config, machine) as node, trio.open_nursery() as nursery:
            nursery.start_soon(print_events, node)
            await anext(signals)
            nursery.cancel_scope.cancel()


async def print_events(node: trio_raft.Node[BoxOffice]) -> None:
    """Show elections, snapshots and failures."""
    with node.events() as events:
        async for event in events:
            print(event, flush=True)


async def order(members: dict[str, str], command: Hold | Buy, key: trio_raft.CommandKey | None) -> None:
    """Send a customer's command. With the key of an earlier try, this prints the first answer.

    A server that was killed just after its commit has lost the answer. Its SessionExpired says "certainly applied".
    """
    async with trio_raft.open_client(members, CLUSTER_ID, BoxOffice) as client:
        key = key or await client.new_key()
        print(f"to repeat this safely, add --key={key}", flush=True)
        print(await client.propose(command, key=key))


def main() -> None:
    """Read the arguments, and run a server or a customer. An error is printed as one line."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--port", type=int, default=7401, help="of n1; n2 and n3 use the next two (default: 7401)")
    actions = parser.add_subparsers(dest="action", required=True)
    server = actions.add_parser("serve", help="Run a server.")
    server.add_argument("node_id", choices=NODES)
    server.add_argument("--directory", type=Path, default=Path(tempfile.gettempdir()) / "trio_raft-box-office")
    for kind in (Hold, Buy):
        customer = actions.add_parser(kind.__name__.lower(), help=kind.__doc__)
        customer.add_argument("seat")
        customer.add_argument("customer")
        customer.add_argument("--key", type=trio_raft.CommandKey.parse, help="the key of an earlier try")
        customer.set_defaults(kind=kind)
    arguments = parser.parse_args()
    members = {node: f"127.0.0.1:{arguments.port + place}" for place, node in enumerate(NODES)}
    try:
        if arguments.action == "serve":
            arguments.directory.mkdir(parents=True, exist_ok=True)
            trio.run(serve, members, arguments.node_id, arguments.directory)
        else:
            trio.run(order, members, arguments.kind(arguments.seat, arguments.customer), arguments.key)
    except (trio_raft.RaftError, OSError, ValueError) as error:
        sys.exit(str(error))


if __name__ == "__main__":
    main()
