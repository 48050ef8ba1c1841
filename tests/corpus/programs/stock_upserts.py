"""A warehouse that books deliveries with upserts, and reads the outcome with a returning clause."""

import trio_raft

TABLES = """
create table stock (id integer primary key, item text unique collate nocase, count integer check (count >= 0));
"""


class Warehouse(trio_raft.ReplicatedSQLite):
    migrations = [TABLES]

    @trio_raft.command
    def deliver(self, item: str, count: int) -> tuple[int, int]:
        sql = """
            insert into stock (item, count) values (:item, :count)
            on conflict (item) do update set count = count + excluded.count returning id, count
        """
        return self.db.execute(sql, {"item": item, "count": count}).fetchone()

    @trio_raft.command
    def recount(self, item: str, count: int) -> int | None:
        return self.db.execute("replace into stock (item, count) values (?, ?)", [item, count]).lastrowid

    @trio_raft.command
    def take_of_each(self, count: int) -> list[tuple[str, int]]:
        return self.db.execute("update stock set count = count - ? returning item, count", [count]).fetchall()

    @trio_raft.command
    def drop_empty(self) -> list[str]:
        return [item for (item,) in self.db.execute("delete from stock where count = 0 returning item")]

    @trio_raft.query
    def stock(self) -> list[tuple[int, str, int]]:
        return self.db.execute("select * from stock order by id").fetchall()


MACHINE = Warehouse


def use():
    yield Warehouse.deliver("tea", 5)
    yield Warehouse.deliver("rum", 2)
    yield Warehouse.deliver("TEA", 1)
    yield Warehouse.recount("Tea", 4)
    yield Warehouse.deliver("jam", 9)
    yield Warehouse.take_of_each(3)
    yield Warehouse.take_of_each(2)
    yield Warehouse.drop_empty()
    yield Warehouse.stock()
