"""A forum whose foreign keys cascade, and whose triggers keep counts and an audit trail."""

import trio_raft

TABLES = """
pragma foreign_keys = on;
create table users (name text primary key, posts integer not null default 0);
create table posts (
    id integer primary key,
    author text not null references users on update cascade on delete cascade,
    reply_to integer references posts on delete set null
);
create table audit (id integer primary key, event text);
create trigger posted after insert on posts begin
    update users set posts = posts + 1 where name = new.author;
end;
create trigger removed after delete on posts begin
    insert into audit (event) values ('removed ' || old.id || ' of ' || old.author);
end;
create trigger keep_admin before delete on users when old.name = 'admin' begin
    select raise(abort, 'the admin stays');
end;
"""


class Forum(trio_raft.ReplicatedSQLite):
    migrations = [TABLES]

    @trio_raft.command
    def post(self, author: str, reply_to: int | None = None) -> int | None:
        self.db.execute("insert or ignore into users (name) values (?)", [author])
        return self.db.execute("insert into posts (author, reply_to) values (?, ?)", [author, reply_to]).lastrowid

    @trio_raft.command
    def rename(self, old: str, new: str) -> int:
        return self.db.execute("update users set name = ? where name = ?", [new, old]).rowcount

    @trio_raft.command
    def ban(self, name: str) -> int:
        self.db.execute("delete from users where name = ?", [name])
        return self.db.execute("select changes()").fetchone()[0]

    @trio_raft.query
    def dump(self) -> list[str]:
        tables = ("users", "posts", "audit")
        return [str(row) for table in tables for row in self.db.execute(f"select rowid, * from {table} order by 1")]


MACHINE = Forum


def use():
    first = yield Forum.post("admin")
    second = yield Forum.post("bob", first)
    yield Forum.post("eve", second)
    yield Forum.post("bob", second)
    yield Forum.post("mallory", 99)
    yield Forum.rename("bob", "robert")
    yield Forum.ban("robert")
    yield Forum.ban("admin")
    yield Forum.dump()
