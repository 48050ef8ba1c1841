"""Tickets with autoincrement, whose numbers are never reused, and whose first note gets last_insert_rowid."""

import trio_raft

TABLES = """
create table tickets (id integer primary key autoincrement, subject text unique);
create table notes (id integer primary key, ticket integer, text text);
insert into sqlite_sequence values ('tickets', 1000);
"""


class Helpdesk(trio_raft.ReplicatedSQLite):
    migrations = [TABLES]

    @trio_raft.command
    def report(self, subject: str, text: str) -> int | None:
        cursor = self.db.execute("insert or ignore into tickets (subject) values (?)", [subject])
        if not cursor.rowcount:
            return None
        self.db.execute("insert into notes (ticket, text) values (last_insert_rowid(), ?)", [text])
        return cursor.lastrowid

    @trio_raft.command
    def solve(self, ticket: int) -> int:
        self.db.execute("delete from notes where ticket = ?", [ticket])
        return self.db.execute("delete from tickets where id = ?", [ticket]).rowcount

    @trio_raft.command
    def start_over(self) -> int:
        self.db.execute("delete from notes")
        return self.db.execute("delete from tickets").rowcount

    @trio_raft.query
    def overview(self) -> tuple[list[tuple[int, str, int, str]], int]:
        sql = "select ticket, subject, notes.id, text from tickets join notes on ticket = tickets.id order by ticket"
        return self.db.execute(sql).fetchall(), self.db.execute("select seq from sqlite_sequence").fetchone()[0]


MACHINE = Helpdesk


def use():
    yield Helpdesk.report("printer", "It smokes.")
    newest = yield Helpdesk.report("password", "I forgot it.")
    yield Helpdesk.solve(newest)
    yield Helpdesk.report("printer", "It still smokes.")
    yield Helpdesk.report("mouse", "It squeaks.")
    yield Helpdesk.overview()
    yield Helpdesk.start_over()
    newest = yield Helpdesk.report("screen", "It is dark.")
    yield Helpdesk.report("chair", "It tilts.")
    yield Helpdesk.solve(newest)
    yield Helpdesk.overview()
