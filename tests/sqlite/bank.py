"""The bank of ``tests.sqlite.faults`` and ``tests.torture``.  Nothing in it hides a transfer that is applied twice."""

import trio_raft
from trio_raft import command, query

ACCOUNTS, FIRST_BALANCE = 4, 100

TOTAL = ACCOUNTS * FIRST_BALANCE

CLOSED = ACCOUNTS
"""A transfer to this account makes SQLite roll back the transaction of the whole batch."""

PENDING_SECONDS = 0.4

MANY_ROWS = 2000
"""A query that counts so far exceeds the budget of a quick one."""

SCHEMA = f"""
    pragma foreign_keys = on;
    create table accounts (number integer primary key, balance integer not null check (balance >= 0));
    create table ledger (
        id text primary key default (hex(randomblob(8))),
        receipt integer not null,
        source integer not null references accounts,
        target integer not null references accounts check (target != {CLOSED}),
        amount integer not null,
        booked text not null default current_timestamp,
        due real,
        settled text
    );
    create index pending on ledger (due) where due is not null;
    insert into accounts values {", ".join(f"({number}, {FIRST_BALANCE})" for number in range(ACCOUNTS))};
"""

NOTES = """
    alter table ledger add column lottery integer;
    update ledger set lottery = random();
    create virtual table notes using fts5 (note);
"""


class Bank(trio_raft.ReplicatedSQLite):
    migrations = [SCHEMA]
    logs_arguments = True  # The checks compare the rows with the logged transfers.

    @command
    def transfer(self, receipt: int, source: int, target: int, amount: int) -> str:
        """Returns the id of its row.  Each rejection comes after a change."""
        self.db.execute("update accounts set balance = balance + ? where number = ?", (amount, target))
        self.db.execute("update accounts set balance = balance - ? where number = ?", (amount, source))
        added = self.db.execute(
            "insert or rollback into ledger (receipt, source, target, amount, due) values (?, ?, ?, ?, ?)",
            (receipt, source, target, amount, self.entry.time + PENDING_SECONDS),
        )
        return self.db.execute("select id from ledger where rowid = ?", (added.lastrowid,)).fetchone()[0]

    def next_expiry(self):
        return self.db.execute("select min(due) from ledger where due is not null").fetchone()[0]

    def expire(self, time):
        settle = "update ledger set due = null, settled = current_timestamp || ' ' || random() where due <= ?"
        self.db.execute(settle, (time,))

    @query
    def total(self) -> int:
        """In two statements, which must see the same state."""
        [(first,)] = self.db.execute("select balance from accounts where number = 0")
        [(others,)] = self.db.execute("select sum(balance) from accounts where number > 0")
        return first + others

    @query
    def receipts(self) -> list[int]:
        return [receipt for (receipt,) in self.db.execute("select receipt from ledger order by rowid")]

    def summary(self, detour=0):
        """The total, and the number of receipts.  ``detour``: rows to count in between, only to take time."""
        if not self.db.execute("select 1 from sqlite_master where name = 'ledger'").fetchall():
            return TOTAL, 0
        total = self.total()
        counting = "with recursive r (n) as (select 1 union all select n + 1 from r where n < ?) select max(n) from r"
        self.db.execute(counting, (detour,)).fetchall()
        [(receipts,)] = self.db.execute("select count(*) from ledger")
        return total, receipts

    @query
    def ask(self, detour: int = 0) -> tuple[int, int]:
        return self.summary(detour)

    @query(quick=True)
    def ask_quickly(self) -> tuple[int, int]:
        return self.summary()

    @query(quick=True)
    def ask_too_much(self) -> tuple[int, int]:
        """A method of its own, because one that has exceeded the budget runs in threads for a while."""
        return self.summary(MANY_ROWS)

    def ids_by_receipt(self):
        ids = {}
        for receipt, row_id in self.db.execute("select receipt, id from ledger"):
            ids.setdefault(receipt, []).append(row_id)
        return ids

    def unexplained_balances(self):
        """The accounts whose balance does not follow from the ledger."""
        return self.db.execute(
            """
            select number, balance from accounts where balance != ?
                + (select total(amount) from ledger where target = number)
                - (select total(amount) from ledger where source = number)
            """,
            (FIRST_BALANCE,),
        ).fetchall()

    def integrity(self):
        return [line for (line,) in self.db.execute("pragma integrity_check")]


class NewBank(Bank):
    migrations = [*Bank.migrations, NOTES]

    @command
    def transfer(self, receipt: int, source: int, target: int, amount: int) -> str:
        if self.entry.version > 2:
            self.db.execute("insert into notes values (?)", (f"receipt {receipt} over {amount}",))
        return super().transfer(receipt, source, target, amount)


def draw_transfer(random):
    """Source, target and amount.  Some overdraw their account, and some go to the closed one."""
    return random.randrange(ACCOUNTS), random.randrange(ACCOUNTS + 1), random.randrange(1, FIRST_BALANCE // 2)
