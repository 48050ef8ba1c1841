"""A poll whose second version replaces a select and a write in a loop by one upsert with the same effect."""

import trio_raft


class Poll(trio_raft.ReplicatedSQLite):
    migrations = ["create table votes (choice text primary key, count integer not null)"]

    @trio_raft.command
    def vote(self, choices: list[str]) -> int:
        for choice in choices:
            row = self.db.execute("select count from votes where choice = ?", [choice]).fetchone()
            if row:
                self.db.execute("update votes set count = ? where choice = ?", [row[0] + 1, choice])
            else:
                self.db.execute("insert into votes values (?, ?)", [choice, 1])
        return sum(count for _, _, count in self.results())

    @trio_raft.query
    def results(self) -> list[tuple[int, str, int]]:
        return self.db.execute("select rowid, choice, count from votes order by choice").fetchall()


class FasterPoll(Poll):
    @trio_raft.command
    def vote(self, choices: list[str]) -> int:
        sql = "insert into votes values (?, 1) on conflict (choice) do update set count = count + 1"
        self.db.executemany(sql, [(choice,) for choice in choices])
        return self.db.execute("select coalesce(sum(count), 0) from votes").fetchone()[0]


MACHINE = Poll
NEXT = FasterPoll


def use():
    yield Poll.vote(["tea", "coffee"])
    yield Poll.vote(["tea"])
    yield Poll.vote([])
    yield Poll.vote(["water", "tea", "water"])
    yield Poll.results()


def use_next():
    yield FasterPoll.results()
    yield FasterPoll.vote(["coffee", "juice"])
    yield FasterPoll.vote(["juice"])
    yield FasterPoll.results()
