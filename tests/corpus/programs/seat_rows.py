"""A hall with 1,200 seats, which executemany creates and single statements renumber and price."""

import trio_raft

TABLES = """
create table seats (id integer primary key, block text, number integer, cents integer, unique (block, number));
create index by_price on seats (cents);
"""


class Hall(trio_raft.ReplicatedSQLite):
    migrations = [TABLES]

    @trio_raft.command
    def build(self, block: str, count: int) -> int:
        seats = [(block, number, 5000 - number) for number in range(1, count + 1)]
        return self.db.executemany("insert into seats (block, number, cents) values (?, ?, ?)", seats).rowcount

    @trio_raft.command
    def remove(self, block: str, number: int) -> int:
        self.db.execute("delete from seats where block = ? and number = ?", [block, number])
        sql = "update seats set number = number - 1 where block = ? and number > ?"
        return self.db.execute(sql, [block, number]).rowcount

    @trio_raft.command
    def raise_prices(self, percent: int, limit: int) -> int:
        count = self.db.execute("update seats set cents = cents * (100 + ?) / 100", [percent]).rowcount
        if self.db.execute("select max(cents) from seats").fetchone()[0] > limit:
            raise trio_raft.Rejected("too dear")
        return count

    @trio_raft.query
    def summary(self) -> list[tuple[str, int, int, int, int]]:
        sql = "select block, count(*), max(number), sum(id * number), sum(cents * number) from seats group by block"
        return self.db.execute(sql).fetchall()


MACHINE = Hall


def use():
    yield Hall.build("stalls", 1100)
    yield Hall.build("balcony", 100)
    yield Hall.build("balcony", 5)
    yield Hall.remove("stalls", 13)
    yield Hall.remove("balcony", 13)
    yield Hall.raise_prices(50, 6000)
    yield Hall.raise_prices(10, 6000)
    yield Hall.summary()
