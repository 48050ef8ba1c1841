"""A ledger with deferred foreign keys, a view that takes inserts, and rows that are read by name."""

import sqlite3

import trio_raft

TABLES = """
pragma foreign_keys = on;
create table accounts (name text primary key);
create table postings (account text references accounts deferrable initially deferred, cents integer);
create view transfers (source, target, cents) as select null, null, null where 0;
create trigger book instead of insert on transfers begin
    insert into postings values (new.source, -new.cents), (new.target, new.cents);
end;
insert into accounts values ('cash');
"""


class Ledger(trio_raft.ReplicatedSQLite):
    migrations = [TABLES]

    def connection_opened(self, db):
        db.row_factory = sqlite3.Row

    @trio_raft.command
    def transfer(self, source: str, target: str, cents: int, create: bool = False) -> int:
        self.db.execute("insert into transfers values (?, ?, ?)", [source, target, cents])
        if create:
            self.db.execute("insert into accounts values (?)", [target])
        return self.balances()[target]

    @trio_raft.query
    def balances(self) -> dict[str, int]:
        rows = self.db.execute("select account, sum(cents) as balance from postings group by account")
        return {row["account"]: row["balance"] for row in rows}

    @trio_raft.query
    def journal(self) -> list[dict[str, str | int]]:
        return [dict(row) for row in self.db.execute("select rowid, * from postings order by rowid")]


MACHINE = Ledger


def use():
    yield Ledger.transfer("cash", "rent", 900, create=True)
    yield Ledger.transfer("cash", "fod", 30)
    yield Ledger.transfer("cash", "food", 30, create=True)
    yield Ledger.transfer("cash", "food", 12, create=True)
    yield Ledger.transfer("cash", "food", 2**63)
    yield Ledger.transfer("rent", "cash", 50)
    yield Ledger.balances()
    yield Ledger.journal()
