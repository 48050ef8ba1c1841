"""A league whose ranks come from window functions, and are stored by an update with a from clause."""

import trio_raft

TABLES = """
create table scores (team text, round integer, points real, primary key (team, round));
create table ranks (team text primary key, rank integer);
create view running as
    select team, round, sum(points) over games as total, points - lag(points) over games as trend
    from scores window games as (partition by team order by round);
"""


class League(trio_raft.ReplicatedSQLite):
    migrations = [TABLES]

    @trio_raft.command
    def play(self, number: int, points: dict[str, float]) -> None:
        for team, scored in points.items():
            self.db.execute("insert into scores values (?, ?, ?)", [team, number, scored])
            self.db.execute("insert into ranks (team) values (?) on conflict do nothing", [team])

    @trio_raft.command
    def rank(self) -> int:
        sql = """
            update ranks set rank = fresh.rank
            from (select team, rank() over (order by sum(points) desc) as rank from scores group by team) as fresh
            where fresh.team = ranks.team and fresh.rank is not ranks.rank
        """
        return self.db.execute(sql).rowcount

    @trio_raft.query
    def standings(self) -> list[tuple[int, str, int | None]]:
        return self.db.execute("select rowid, * from ranks order by rank, team").fetchall()

    @trio_raft.query
    def season(self) -> list[tuple[str, int, float, float | None]]:
        return self.db.execute("select * from running order by team, round").fetchall()


MACHINE = League


def use():
    yield League.play(1, {"owls": 3, "bees": 0.5, "cats": 3})
    yield League.rank()
    yield League.play(2, {"bees": 3, "owls": 0.25})
    yield League.play(2, {"apes": 1, "owls": 1})
    yield League.standings()
    yield League.rank()
    yield League.standings()
    yield League.season()
