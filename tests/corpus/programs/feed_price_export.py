"""A feed that exports the commands of a database as lines of text, including those that were rolled back."""

from datetime import date

import trio_raft

TABLES = "create table prices (item text, since text, cents integer check (cents > 0), primary key (item, since))"


class Prices(trio_raft.ReplicatedSQLite):
    migrations = [TABLES]
    logs_arguments = True

    @trio_raft.command
    def publish(self, since: date, prices: dict[str, int]) -> None:
        rows = [(item, since.isoformat(), cents) for item, cents in prices.items()]
        self.db.executemany("replace into prices values (?, ?, ?)", rows)

    @trio_raft.command
    def withdraw(self, item: str) -> int:
        return self.db.execute("delete from prices where item = ?", [item]).rowcount

    @trio_raft.query
    def history(self) -> list[tuple[str, str, int]]:
        return self.db.execute("select * from prices order by item, since").fetchall()


MACHINE = Prices


def follow(change):
    command = change.command
    if isinstance(command, Prices.publish):
        return [f"{command.since:%d.%m.%Y};{item};{cents}" for item, cents in command.prices.items()]
    return [f"withdrawn;{command.item}"]


def use():
    yield Prices.publish(date(2024, 1, 1), {"tea": 300, "jam": 420})
    yield Prices.publish(date(2024, 2, 1), {"tea": 320, "bun": 0})
    yield Prices.history()
    yield Prices.publish(date(2024, 2, 1), {"tea": 320, "bun": 90})
    yield Prices.withdraw("jam")
    yield Prices.withdraw("jam")
    yield Prices.publish(date(2024, 3, 1), {})
    yield Prices.history()
