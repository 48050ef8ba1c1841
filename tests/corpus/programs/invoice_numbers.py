"""Invoices that get their numbers in bulk, from a subquery or from a counter that a trigger advances."""

import trio_raft

TABLES = """
create table invoices (id integer primary key, customer text, due text, number integer, receipt integer);
create index by_customer on invoices (customer, due);
create table counters (name text primary key, value integer);
insert into counters values ('receipt', 500);
create trigger count_receipts after update of receipt on invoices begin
    update counters set value = value + 1 where name = 'receipt';
end;
"""


class Invoices(trio_raft.ReplicatedSQLite):
    migrations = [TABLES]

    @trio_raft.command
    def draft(self, customer: str, due: str) -> int | None:
        return self.db.execute("insert into invoices (customer, due) values (?, ?)", [customer, due]).lastrowid

    @trio_raft.command
    def issue(self, customer: str) -> int:
        sql = """
            update invoices set number = (
                select coalesce(max(number), 0) + 1 from invoices as other where other.customer = invoices.customer
            ) where customer = ? and number is null
        """
        return self.db.execute(sql, [customer]).rowcount

    @trio_raft.command
    def settle(self, customer: str) -> int:
        sql = """
            update invoices set receipt = (select value from counters where name = 'receipt' and invoices.id > 0)
            where customer = ?
        """
        return self.db.execute(sql, [customer]).rowcount

    @trio_raft.query
    def books(self) -> tuple[list[tuple[int, str, str, int | None, int | None]], int]:
        (counter,) = self.db.execute("select value from counters").fetchone()
        return self.db.execute("select * from invoices order by id").fetchall(), counter


MACHINE = Invoices


def use():
    for customer, due in [("ada", "2024-03"), ("bob", "2024-02"), ("ada", "2024-01"), ("ada", "2024-02")]:
        yield Invoices.draft(customer, due)
    yield Invoices.issue("ada")
    yield Invoices.draft("bob", "2024-01")
    yield Invoices.issue("bob")
    yield Invoices.settle("ada")
    yield Invoices.books()
