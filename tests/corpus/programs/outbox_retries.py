"""An outbox with a partial unique index, whose command changes rows while it iterates over a cursor."""

import trio_raft

TABLES = """
create table outbox (id integer primary key, topic text, payload, tries integer default 0, worker text);
create unique index one_for_each_topic on outbox (topic) where worker is not null;
"""


class Outbox(trio_raft.ReplicatedSQLite):
    migrations = [TABLES]

    @trio_raft.command
    def send(self, topic: str, payload: int | float | str | bytes | None) -> None:
        self.db.execute("insert into outbox (topic, payload) values (?, ?)", [topic, payload])

    @trio_raft.command
    def claim(self, worker: str) -> list[int]:
        sql = "update or ignore outbox set worker = ?, tries = tries + 1 where worker is null returning id"
        return sorted(number for (number,) in self.db.execute(sql, [worker]))

    @trio_raft.command
    def give_up(self, worker: str) -> None:
        for number, tries in self.db.execute("select id, tries from outbox where worker = ? order by id", [worker]):
            if tries > 1:
                self.db.execute("delete from outbox where id = ?", [number])
            else:
                self.db.execute("update outbox set worker = null where id = ?", [number])

    @trio_raft.query
    def rows(self) -> list[tuple[int, str, int | float | str | bytes | None, int, str | None]]:
        return self.db.execute("select * from outbox order by id").fetchall()


MACHINE = Outbox


def use():
    for topic, payload in [("mail", 1), ("sms", b"1"), ("mail", 1.0), ("push", None), ("sms", "1")]:
        yield Outbox.send(topic, payload)
    yield Outbox.claim("first")
    yield Outbox.claim("second")
    yield Outbox.rows()
    yield Outbox.give_up("first")
    yield Outbox.claim("second")
    yield Outbox.give_up("second")
    yield Outbox.claim("first")
    yield Outbox.rows()
