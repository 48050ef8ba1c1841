"""Orders that move to an archive by insert-select, and are copied within their own table for a repeat order."""

import trio_raft

TABLES = """
create table orders (customer text, item text, day text, shipped integer default 0);
create index open_orders on orders (customer, item) where not shipped;
create table archive as select * from orders;
"""


class Orders(trio_raft.ReplicatedSQLite):
    migrations = [TABLES]

    @trio_raft.command
    def order(self, customer: str, item: str, day: str) -> None:
        self.db.execute("insert into orders (customer, item, day) values (?, ?, date(?))", [customer, item, day])

    @trio_raft.command
    def repeat(self, customer: str) -> int:
        sql = """
            insert into orders (customer, item, day)
            select customer, item, date(day, '+1 month') from orders where customer = ? and not shipped order by item
        """
        return self.db.execute(sql, [customer]).rowcount

    @trio_raft.command
    def ship_until(self, day: str) -> int:
        self.db.execute("update orders set shipped = 1 where day <= ?", [day])
        self.db.execute("insert into archive select * from orders where shipped")
        return self.db.execute("delete from orders where shipped").rowcount

    @trio_raft.query
    def rows(self, archived: bool) -> list[tuple[int, str, str, str, int]]:
        return self.db.execute(f"select rowid, * from {'archive' if archived else 'orders'} order by 1").fetchall()


MACHINE = Orders


def use():
    yield Orders.order("ada", "tea", "2024-01-31")
    yield Orders.order("bob", "rum", "2024-03-15")
    yield Orders.order("ada", "jam", "2024-01-10")
    yield Orders.repeat("ada")
    yield Orders.ship_until("2024-02-15")
    yield Orders.repeat("bob")
    yield Orders.rows(False)
    yield Orders.rows(True)
