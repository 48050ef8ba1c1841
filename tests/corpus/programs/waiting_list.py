"""Waiting lists with unique places.  When somebody leaves, one update moves the others up, in the order of an index."""

import trio_raft

TABLES = """
create table waiting (id integer primary key, course text, asked text, place integer, unique (place, course));
create index by_date on waiting (course, asked);
"""


class WaitingLists(trio_raft.ReplicatedSQLite):
    migrations = [TABLES]

    @trio_raft.command
    def enter(self, course: str, asked: str, place: int) -> None:
        self.db.execute("insert into waiting (course, asked, place) values (?, ?, ?)", [course, asked, place])

    @trio_raft.command
    def leave(self, course: str, place: int) -> int:
        self.db.execute("delete from waiting where course = ? and place = ?", [course, place])
        sql = "update waiting set place = place - 1 where course = ? and place > ?"
        return self.db.execute(sql, [course, place]).rowcount

    @trio_raft.query
    def places(self, course: str) -> list[tuple[int, str]]:
        return self.db.execute("select place, asked from waiting where course = ? order by place", [course]).fetchall()


MACHINE = WaitingLists


def use():
    for asked, place in [("05-20", 4), ("05-11", 3), ("05-02", 1), ("05-07", 2)]:
        yield WaitingLists.enter("pottery", asked, place)
    yield WaitingLists.leave("pottery", 1)
    yield WaitingLists.places("pottery")
