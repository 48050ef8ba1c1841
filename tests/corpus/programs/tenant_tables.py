"""A table for each tenant, which a command creates with executescript and another drops."""

import trio_raft

TENANT = """
create table {name}_events (id integer primary key, kind text not null);
create index {name}_by_kind on {name}_events (kind);
-- Every tenant starts with one event; reports rely on it.
insert into {name}_events (kind) values ('signed up; welcome');
"""


def checked(name: str) -> str:
    if not name.isidentifier():
        raise trio_raft.Rejected("not a name")
    return name


class Tenants(trio_raft.ReplicatedSQLite):
    migrations = ["create table tenants (name text primary key)"]

    @trio_raft.command
    def sign_up(self, name: str) -> None:
        self.db.execute("insert into tenants values (?)", [checked(name)])
        self.db.executescript(TENANT.format(name=name))

    @trio_raft.command
    def log(self, name: str, kind: str) -> int | None:
        return self.db.execute(f"insert into {checked(name)}_events (kind) values (?)", [kind]).lastrowid

    @trio_raft.command
    def leave(self, name: str) -> None:
        self.db.execute(f"drop table if exists {checked(name)}_events")
        self.db.execute("delete from tenants where name = ?", [name])

    @trio_raft.query
    def events(self) -> dict[str, list[tuple[int, str]]]:
        names = [name for (name,) in self.db.execute("select name from tenants order by name")]
        return {name: self.db.execute(f"select * from {name}_events order by id").fetchall() for name in names}


MACHINE = Tenants


def use():
    yield Tenants.sign_up("acme")
    yield Tenants.sign_up("no name")
    yield Tenants.log("acme", "login")
    yield Tenants.sign_up("zenith")
    yield Tenants.leave("acme")
    yield Tenants.log("acme", "login")
    yield Tenants.sign_up("acme")
    yield Tenants.log("zenith", "export")
    yield Tenants.events()
