"""Cards in a strict table without rowid, whose key includes the position that a bulk update shifts."""

import trio_raft

TABLES = """
create table cards (
    lane text, position integer, title text not null, cover blob, primary key (lane, position)
) strict, without rowid;
"""


class Board(trio_raft.ReplicatedSQLite):
    migrations = [TABLES]

    @trio_raft.command
    def add(self, lane: str, title: str, cover: bytes | None = None) -> int:
        sql = (
            "insert into cards select :lane, count(*), :title, :cover from cards where lane = :lane returning position"
        )
        return self.db.execute(sql, {"lane": lane, "title": title, "cover": cover}).fetchone()[0]

    @trio_raft.command
    def move(self, lane: str, position: int, to: str) -> int:
        sql = "delete from cards where lane = ? and position = ? returning title, cover"
        [(title, cover)] = self.db.execute(sql, [lane, position]).fetchall()
        self.db.execute("update cards set position = position - 1 where lane = ? and position > ?", [lane, position])
        return self.add(to, title, cover)

    @trio_raft.query
    def cards(self) -> list[tuple[str, int, str, bytes | None]]:
        return self.db.execute("select * from cards").fetchall()


MACHINE = Board


def use():
    yield Board.add("todo", "write", b"\x00\xff")
    for title in ("test", "review", "ship"):
        yield Board.add("todo", title)
    yield Board.move("todo", 0, "doing")
    yield Board.move("todo", 7, "doing")
    yield Board.move("doing", 0, "todo")
    yield Board.move("todo", 1, "done")
    yield Board.cards()
