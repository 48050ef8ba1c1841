"""``member.py`` with a database or a replicated class, on any version that has them."""

import dataclasses
import re
import sqlite3
import sys
from contextlib import closing
from pathlib import Path

import trio

from tests.releases import member
from trio_raft import Rejected, Replicated, ReplicatedSQLite, command

MIGRATIONS = [
    "create table lines (id integer primary key, text)",
    "alter table lines add column added; alter table lines add column luck",
    # In the first format, a down section runs, and line ends stay as they are.
    "\ufeff-- +goose Up\r\n-- +goose Down\r\nalter table lines add column note default 'a\r\nb';\r\n",
]


class Database(ReplicatedSQLite):
    migrations = MIGRATIONS

    def __init__(self):
        super().__init__(Path(sys.argv[1], f"{sys.argv[2]}.db"))

    @command
    def write(self, text: str) -> str:
        self.db.execute("insert into lines (text, added, luck) values (?, current_timestamp, random())", (text,))
        return text

    @command
    def misfit(self, text: str) -> int:
        return self.write(text)

    def contents(self):
        return self.db.execute("select text, id, added, luck, note from lines order by id").fetchall()


class LaterDatabase(Database):
    """For a cluster that begins after the first format."""

    migrations = [*MIGRATIONS[:2], "alter table lines add column note default 'a\r\nb';\r\n"]


@dataclasses.dataclass
class Line:
    text: str
    time: float
    is_followed: bool = False


class Class(Replicated):
    lines: list[Line] = []
    last: tuple[Line, ...] = ()
    """A restored member differs unless this is still the object in the list."""

    @command
    def write(self, text: str) -> str:
        for line in self.last:
            line.is_followed = True
        self.last = (Line(text, self.entry.time),)
        self.lines += self.last
        return text

    @command
    def misfit(self, text: str) -> int:
        return self.write(text)

    def contents(self):
        assert all(line.is_followed for line in self.lines[:-1])
        return [(line.text, line.time) for line in self.lines]


class SecondClass(Class):
    state_version = 2


class Member(member.Member):
    def command_for(self, text):
        return type(self.node.machine).write(text)

    async def lines(self):
        return await self.node.read(type(self.node.machine).contents)

    async def commands(self):
        return [text for text, *_ in await self.lines()]

    async def restores(self):
        return self.node.statistics().snapshots.installed

    async def keeps_misfit(self, text):
        """Whether a command whose result does not fit has had its effect."""
        try:
            await self.node.propose(type(self.node.machine).misfit(text))
        except (TypeError, Rejected):
            return text in await self.commands()
        raise AssertionError("the result was accepted")

    async def wait_format(self, number):
        """Only on 0.10.0 and later."""
        await member.until(lambda: self.node._server.versions.format == number)

    async def try_call(self, method):
        """The text of its refusal, or None."""
        try:
            await getattr(self.node, method)()
        except ValueError as error:
            return str(error)

    async def writes_paused(self):
        return self.node.writes_paused

    async def problem_codes(self):
        return [each.code for each in (await self.node.status()).problems]

    async def guard_events(self):
        """What would show that this member was ever taken for a diverged one."""
        problems = [each.code for each in (await self.node.status()).problems]
        events = [type(event).__name__ for _, event in self.node.recent_events()]
        return [each for each in (*problems, *events) if re.search("fence|diverge|differ", each, re.IGNORECASE)]

    async def database_format(self):
        await self.node.barrier()
        with closing(sqlite3.connect(f"file:{sys.argv[1]}/{sys.argv[2]}.db?mode=ro", uri=True)) as db:
            return db.execute("select format from _trio_raft").fetchone()[0]

    async def wait_database_format(self, number):
        while await self.database_format() != number:  # noqa: ASYNC110
            await trio.sleep(0.05)


if __name__ == "__main__":
    member.run(Member, {each.__name__: each for each in (Database, LaterDatabase, Class, SecondClass)})
