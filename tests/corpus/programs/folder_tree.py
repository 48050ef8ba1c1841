"""A tree of folders that recursive queries walk, move and delete."""

import trio_raft

TABLES = """
pragma foreign_keys = on;
create table folders (id integer primary key, parent integer references folders, name text, unique (parent, name));
insert into folders values (1, null, '');
"""
BELOW = """
with recursive below (id, path) as (
    select id, name from folders where id = :top
    union all select folders.id, path || '/' || name from folders join below on parent = below.id
)
"""


class Folders(trio_raft.ReplicatedSQLite):
    migrations = [TABLES]

    @trio_raft.command
    def make(self, parent: int, name: str) -> int | None:
        return self.db.execute("insert into folders (parent, name) values (?, ?)", [parent, name]).lastrowid

    @trio_raft.command
    def move(self, folder: int, into: int) -> None:
        self.db.execute("update folders set parent = ? where id = ?", [into, folder])
        loop = """
            with recursive above (id) as (select :into union select parent from folders join above using (id))
            select 1 from above where id = :folder
        """
        if self.db.execute(loop, {"into": into, "folder": folder}).fetchone():
            raise trio_raft.Rejected("a folder cannot contain itself")

    @trio_raft.command
    def delete(self, folder: int) -> int:
        self.db.execute(BELOW + "delete from folders where id in (select id from below)", {"top": folder})
        return self.db.execute("select changes()").fetchone()[0]

    @trio_raft.query
    def paths(self) -> dict[int, str]:
        return dict(self.db.execute(BELOW + "select * from below order by path", {"top": 1}))


MACHINE = Folders


def use():
    home = yield Folders.make(1, "home")
    photos = yield Folders.make(home, "photos")
    trips = yield Folders.make(photos, "trips")
    backup = yield Folders.make(1, "backup")
    yield Folders.make(home, "photos")
    yield Folders.move(home, trips)
    yield Folders.move(photos, backup)
    yield Folders.paths()
    yield Folders.delete(backup)
    yield Folders.make(home, "music")
    yield Folders.paths()
