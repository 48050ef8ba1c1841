"""A hand-written state machine with its own storage.  Each change is one transaction with the index of its entry."""

import json
import math
import sqlite3
from collections.abc import Iterator
from contextlib import contextmanager
from functools import cached_property
from pathlib import Path

import attrs

import trio_raft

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
