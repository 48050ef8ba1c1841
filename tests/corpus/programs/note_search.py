"""Notes with a full-text index of FTS5, which triggers keep in step with the notes' rowids."""

import trio_raft

TABLES = """
create table notes (title text unique, body text);
create virtual table search using fts5(title, body, content=notes, tokenize='porter unicode61');
create trigger added after insert on notes begin
    insert into search (rowid, title, body) values (new.rowid, new.title, new.body);
end;
create trigger erased after delete on notes begin
    insert into search (search, rowid, title, body) values ('delete', old.rowid, old.title, old.body);
end;
"""


class Notes(trio_raft.ReplicatedSQLite):
    migrations = [TABLES]

    @trio_raft.command
    def write(self, title: str, body: str) -> int | None:
        self.erase(title)
        return self.db.execute("insert into notes values (?, ?)", [title, body]).lastrowid

    @trio_raft.command
    def erase(self, title: str) -> None:
        self.db.execute("delete from notes where title = ?", [title])

    @trio_raft.command
    def optimize(self) -> None:
        self.db.execute("insert into search (search) values ('optimize')")

    @trio_raft.query
    def find(self, words: str) -> list[tuple[int, str, str]]:
        sql = (
            "select rowid, title, highlight(search, 1, '[', ']') from search where search match ? order by rank, rowid"
        )
        return self.db.execute(sql, [words]).fetchall()


MACHINE = Notes


def use():
    yield Notes.write("bread", "Knead the dough, and bake it.")
    yield Notes.write("café", "They are baking cakes and baked apples.")
    yield Notes.write("run", "Running by the river.")
    yield Notes.find("bake")
    yield Notes.erase("bread")
    yield Notes.optimize()
    yield Notes.write("run", "Run to the cafe.")
    yield Notes.write("pie", "Bake for an hour.")
    yield Notes.find('"unfinished')
    yield Notes.find("cafe OR bak*")
