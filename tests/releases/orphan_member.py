"""``class_member.py`` with a database that can get an orphan: a row that violates an enforced foreign key."""

from tests.releases import class_member, member
from trio_raft import command

FAMILIES = """
pragma foreign_keys = on;
create table parents (id integer primary key);
create table children (parent references parents);
"""


class Families(class_member.LaterDatabase):
    migrations = [*class_member.LaterDatabase.migrations, FAMILIES]

    @command
    def add_orphan(self) -> None:
        self.db.execute("pragma defer_foreign_keys = on")
        self.db.execute("insert into children values (1)")
        self.db.execute("pragma defer_foreign_keys = off")  # SQLite now forgets the violation.

    def count_orphans(self):
        return len(self.db.execute("pragma foreign_key_check").fetchall())


class NextFamilies(Families):
    """Its new migration touches no foreign key."""

    migrations = [*Families.migrations, "alter table lines add column colour"]


class Member(class_member.Member):
    async def add_orphan(self):
        await self.node.propose(Families.add_orphan())

    async def orphans(self):
        return await self.node.read(Families.count_orphans)


if __name__ == "__main__":
    member.run(Member, {each.__name__: each for each in (Families, NextFamilies)})
