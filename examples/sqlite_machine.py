"""A box office whose state is in SQLite: customers hold seats, and buy them before the hold expires.

Run three servers, each in a terminal of its own, and then a customer::

    python examples/sqlite_machine.py serve n1
    python examples/sqlite_machine.py serve n2
    python examples/sqlite_machine.py serve n3
    python examples/sqlite_machine.py hold A7 alice
    python examples/sqlite_machine.py buy A7 alice

Kill any server at any moment. It continues from its database.

A customer's command prints its key. If you miss the answer, repeat the command with --key: it is applied once.
"""

import argparse
import math
import signal
import sys
import tempfile
from pathlib import Path

import trio

import trio_raft

NODES = ("n1", "n2", "n3")
CLUSTER_ID = "box-office"

TABLES = """
create table holds (seat text primary key, customer text not null, ends real not null);
create index holds_by_end on holds (ends);
create table tickets (number integer primary key, seat text unique not null, customer text not null);
"""


class BoxOffice(trio_raft.ReplicatedSQLite):
    """The seats. Each server has a database of its own."""

    migrations = [TABLES]

    @trio_raft.command
    def hold(self, seat: str, customer: str, seconds: float = 60.0) -> str:
        """Keep a free seat for a customer."""
        if not 0 < seconds <= 3600:
            raise trio_raft.Rejected("a hold lasts up to an hour")
        if self.owner(seat) is not None:
            raise trio_raft.Rejected(f"{seat} is taken")
        ends = self.entry.time + seconds
        self.db.execute("insert into holds (seat, customer, ends) values (?, ?, ?)", (seat, customer, ends))
        return f"{seat} is held for {seconds:g} s"

    @trio_raft.command
    def buy(self, seat: str, customer: str) -> str:
        """Buy a seat that the customer holds."""
        hold = self.db.execute("delete from holds where seat = ? and customer = ?", (seat, customer))
        if not hold.rowcount:
            raise trio_raft.Rejected(f"{customer} does not hold {seat}")
        ticket = self.db.execute("insert into tickets (seat, customer) values (?, ?)", (seat, customer))
        return f"ticket {ticket.lastrowid}"

    @trio_raft.query
    def owner(self, seat: str) -> str | None:
        """Who holds the seat, or has bought it?"""
        owners = "select customer from holds where seat = :seat union select customer from tickets where seat = :seat"
        return next((customer for (customer,) in self.db.execute(owners, {"seat": seat})), None)

    def next_expiry(self) -> float:
        return self.db.execute("select min(ends) from holds").fetchone()[0] or math.inf

    def expire(self, time: float) -> None:
        self.db.execute("delete from holds where ends <= ?", (time,))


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


async def order(members: dict[str, str], command: trio_raft.Command[str], key: trio_raft.CommandKey | None) -> None:
    """Send a customer's command. With the key of an earlier try, this prints the first answer."""
    async with trio_raft.open_client(members, CLUSTER_ID, BoxOffice) as client:
        key = key or await client.new_key()
        print(f"to repeat this safely, add --key={key}", flush=True)
        print(await client.propose(command, key=key))


def main() -> None:
    """Read the arguments, and run a server or a customer. An error is printed as one line."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--port", type=int, default=7401, help="of n1; n2 and n3 use the next two (default: 7401)")
    actions = parser.add_subparsers(dest="action", required=True)
    server = actions.add_parser("serve", help="Run a node.")
    server.add_argument("node_id", choices=NODES)
    server.add_argument("--directory", type=Path, default=Path(tempfile.gettempdir()) / "trio_raft-box-office")
    for kind in (BoxOffice.hold, BoxOffice.buy):
        customer = actions.add_parser(kind.__name__, help=kind.__doc__)
        customer.add_argument("seat")
        customer.add_argument("customer")
        customer.add_argument("--key", type=trio_raft.CommandKey.parse, help="the key of an earlier try")
        customer.set_defaults(kind=kind)
    arguments = parser.parse_args()
    members = {node: f"127.0.0.1:{arguments.port + place}" for place, node in enumerate(NODES)}
    try:
        if arguments.action == "serve":
            trio.run(serve, members, arguments.node_id, arguments.directory)
        else:
            trio.run(order, members, arguments.kind(arguments.seat, arguments.customer), arguments.key)
    except (trio_raft.RaftError, OSError, ValueError) as error:
        sys.exit(str(error))


if __name__ == "__main__":
    main()
