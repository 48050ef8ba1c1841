"""Notes in a table, which a second version gives a column."""

import trio_raft

TABLE = "create table notes (text unique, added default current_timestamp)"


class Notes(trio_raft.ReplicatedSQLite):
    migrations = [TABLE]

    @trio_raft.command
    def add(self, text: str) -> int:
        return self.db.execute("insert into notes (text) values (?)", (text,)).lastrowid

    @trio_raft.query
    def notes(self) -> list[tuple[str, str]]:
        return self.db.execute("select text, added from notes").fetchall()


class NewNotes(Notes):
    migrations = [TABLE, "alter table notes add column author"]


MACHINE = Notes
NEXT = NewNotes


def use():
    for text in "abcdefa":
        yield Notes.add(text)
    yield Notes.notes()


def use_next():
    yield NewNotes.add("z")
    yield NewNotes.notes()
