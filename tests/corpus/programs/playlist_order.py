"""A playlist with unique positions, which bulk updates shift to make room for a song or to close a gap."""

import trio_raft

TABLES = """
create table songs (id integer primary key, title text not null, position integer not null unique);
"""


class Playlist(trio_raft.ReplicatedSQLite):
    migrations = [TABLES]

    @trio_raft.command
    def insert(self, title: str, position: int) -> None:
        self.db.execute("update songs set position = -position - 1 where position >= ?", [position])
        self.db.execute("update songs set position = -position where position < 0")
        self.db.execute("insert into songs (title, position) values (?, ?)", [title, position])

    @trio_raft.command
    def remove(self, position: int) -> int:
        self.db.execute("delete from songs where position = ?", [position])
        return self.db.execute("update songs set position = position - 1 where position > ?", [position]).rowcount

    @trio_raft.command
    def shift_all(self, by: int) -> int:
        return self.db.execute("update songs set position = position + ?", [by]).rowcount

    @trio_raft.query
    def songs(self) -> list[tuple[int, str, int]]:
        return self.db.execute("select * from songs order by position").fetchall()


MACHINE = Playlist


def use():
    for position, title in enumerate(["intro", "waltz", "tango", "polka", "finale"], 1):
        yield Playlist.insert(title, position)
    yield Playlist.remove(2)
    yield Playlist.shift_all(-1)
    yield Playlist.insert("march", 1)
    yield Playlist.songs()
    yield Playlist.shift_all(1)
    yield Playlist.shift_all(10)
    yield Playlist.remove(11)
    yield Playlist.songs()
