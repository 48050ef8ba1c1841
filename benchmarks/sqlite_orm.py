"""Measures what an ORM costs a command: its CPU time beside plain SQLite, and its rate beside plain SQL.

The two sides take turns. A ratio is the median of those within a round.
"""

import argparse
import json
import sqlite3
import statistics
import tempfile
import time
from collections.abc import Callable
from contextlib import closing
from pathlib import Path

import sqlalchemy
import trio
from comparison.program import count, counts, writable_directory
from comparison.tables import Row, at_most, print_table
from sqlmodel import Field, Session, SQLModel

import trio_raft
from sqlite_cpu_node import free_address

MOST_OF_PLAIN = 1.2

TABLES = """
create table account (id integer primary key, balance integer not null);
create table payment (id integer primary key, account_id integer not null, amount integer not null);
insert into account values (1, 0);
"""


class Account(SQLModel, table=True):
    """The row that each command updates."""

    id: int = Field(primary_key=True)
    balance: int


class Payment(SQLModel, table=True):
    """The row that each command adds."""

    id: int | None = Field(default=None, primary_key=True)
    account_id: int
    amount: int


def pay(session: Session, amount: int) -> int | None:
    """Get, update, add, commit and refresh."""
    session.get_one(Account, 1).balance += amount
    payment = Payment(account_id=1, amount=amount)
    session.add(payment)
    session.commit()
    session.refresh(payment)
    return payment.id


class Bank(trio_raft.ReplicatedSQLite):
    """Does the same work in two ways."""

    migrations = (TABLES,)
    session = trio_raft.orm_session(Session, SQLModel.metadata)

    @trio_raft.command
    def orm(self, amount: int) -> int | None:
        """Pay through the session."""
        return pay(self.session, amount)

    @trio_raft.command
    def sql(self, amount: int) -> int | None:
        """Pay with the statements that the session runs."""
        [(balance,)] = self.db.execute("select balance from account where id = 1")
        self.db.execute("update account set balance = ? where id = 1", (balance + amount,))
        added = self.db.execute("insert into payment (account_id, amount) values (1, ?)", (amount,)).lastrowid
        self.db.execute("select * from payment where id = ?", (added,)).fetchone()
        return added


def cpu_milliseconds(call: Callable[[int], object], commands: int) -> float:
    """Return the CPU time of one call."""
    began = time.process_time()
    for _ in range(commands):
        call(1)
    return (time.process_time() - began) * 1000 / commands


def cost(*, rounds: int, commands: int) -> Row:
    """Compare a command without a node, which records its SQL as on a leader, with its code on plain SQLite.

    Both databases are in memory. Or only the plain side would pay for a commit, because commands share theirs.
    """
    with closing(sqlite3.connect(":memory:")) as db:
        db.executescript(TABLES)
        engine = sqlalchemy.create_engine("sqlite://", creator=lambda: db, poolclass=sqlalchemy.StaticPool)

        def plain(amount: int) -> int | None:
            with Session(engine) as session:
                return pay(session, amount)

        class TwoBanks(Bank):
            @trio_raft.command
            def elsewhere(self, amount: int) -> int | None:
                """Show what every command adds. An empty one would understate that: it stays in the CPU's caches."""
                return plain(amount)

        bank = TwoBanks(":memory:")
        calls = bank.orm, bank.elsewhere, plain
        turns = [[cpu_milliseconds(call, commands) for call in calls] for _ in range(rounds + 1)]
    bank.node_closed()
    del turns[0]  # It has compiled the statements.
    medians = zip(("ms", "elsewhere_ms", "plain_ms"), map(statistics.median, zip(*turns, strict=True)), strict=True)
    ratio = statistics.median((ours - (elsewhere - theirs)) / theirs for ours, elsewhere, theirs in turns)
    return at_most(MOST_OF_PLAIN, {**dict(medians), "figure": ratio})


async def rate(node: trio_raft.Node[Bank], command: trio_raft.Command[int | None], callers: int, each: int) -> float:
    """Return the commands per second if every caller proposes ``each`` of them in turn."""

    async def call() -> None:
        for _ in range(each):
            await node.propose(command)

    began = time.perf_counter()
    async with trio.open_nursery() as nursery:
        for _ in range(callers):
            nursery.start_soon(call)
    return callers * each / (time.perf_counter() - began)


async def rates(directory: Path, crowds: list[int], rounds: int, commands: int) -> list[Row]:
    """Compare the two commands on a cluster of one, for each number of callers."""
    members = {"n1": free_address()}
    config = trio_raft.Config(node_id="n1", cluster_id="orm", members=members, data_directory=directory / "n1")
    rows: list[Row] = []
    async with trio_raft.open_node(config, Bank(directory / "n1.db")) as node:
        await node.propose(Bank.orm(1))
        for callers in crowds:
            load = callers, max(4, commands // callers)
            turns = [
                (await rate(node, Bank.orm(1), *load), await rate(node, Bank.sql(1), *load)) for _ in range(rounds)
            ]
            turns.sort(key=lambda turn: turn[0] / turn[1])
            orm, sql = turns[rounds // 2]
            lowest, highest = (one / other for one, other in (turns[0], turns[-1]))
            ratios = {"ratio": orm / sql, "lowest": lowest, "highest": highest}
            rows.append({"callers": callers, "orm": orm, "sql": sql, **ratios})
    return rows


def main() -> None:
    """Read the arguments, measure, and print the tables."""
    parser = argparse.ArgumentParser(description=__doc__)
    default = "(default: %(default)s)"
    parser.add_argument("--rounds", type=count, default=11, metavar="N", help=default)
    parser.add_argument("--commands", type=count, default=100, metavar="N", help=f"in a turn {default}")
    parser.add_argument("--callers", type=counts, default="1,64", metavar="N,N", help=default)
    parser.add_argument("--directory", type=writable_directory, help="for the databases")
    parser.add_argument("--json", action="store_true", help="print the rows as one line of JSON")
    arguments = parser.parse_args()
    with tempfile.TemporaryDirectory(prefix="sqlite-orm-", dir=arguments.directory) as name:
        costs = [cost(rounds=arguments.rounds, commands=arguments.commands)]
        rows = trio.run(rates, Path(name), arguments.callers, arguments.rounds, arguments.commands)
    if arguments.json:
        print(json.dumps(costs + rows))
        return
    print_table(
        costs, {**dict.fromkeys(("ms", "elsewhere_ms", "plain_ms", "figure"), "{:.2f}"), "goal": "{}", "met": "{}"}
    )
    print()
    ratios = dict.fromkeys(("ratio", "lowest", "highest"), "{:.2f}")
    print_table(rows, {"callers": "{}", "orm": "{:,.0f}", "sql": "{:,.0f}", **ratios})


if __name__ == "__main__":
    main()
