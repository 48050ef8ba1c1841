"""A blog whose second migration rebuilds a table that others refer to, as the generators of migrations do."""

import trio_raft

TABLES = """
pragma foreign_keys = on;
create table authors (id integer primary key autoincrement, name text);
create table articles (id integer primary key, author integer references authors on delete cascade, title text);
"""
REBUILD = """
PRAGMA foreign_keys=OFF;
CREATE TABLE "new_authors" ("id" INTEGER PRIMARY KEY AUTOINCREMENT, "name" TEXT NOT NULL, "bio" TEXT DEFAULT '');
INSERT INTO "new_authors" ("id", "name") SELECT "id", "name" FROM "authors";
DROP TABLE "authors";
ALTER TABLE "new_authors" RENAME TO "authors";
UPDATE "authors" SET "name" = "name" || "id" WHERE "id" NOT IN (SELECT min("id") FROM "authors" GROUP BY "name");
CREATE UNIQUE INDEX "authors_name_key" ON "authors" ("name");
PRAGMA foreign_key_check;
PRAGMA foreign_keys=ON;
"""


class Blog(trio_raft.ReplicatedSQLite):
    migrations = [TABLES]

    @trio_raft.command
    def join(self, name: str, titles: list[str]) -> int | None:
        author = self.db.execute("insert into authors (name) values (?)", [name]).lastrowid
        self.db.executemany("insert into articles (author, title) values (?, ?)", [(author, each) for each in titles])
        return author

    @trio_raft.command
    def leave(self, name: str) -> None:
        self.db.execute("delete from authors where name = ?", [name])

    @trio_raft.query
    def articles(self) -> list[tuple[int, str | None, str]]:
        sql = "select author, name, title from articles left join authors on author = authors.id order by articles.id"
        return self.db.execute(sql).fetchall()


class NewBlog(Blog):
    migrations = [TABLES, REBUILD]


MACHINE = Blog
NEXT = NewBlog


def use():
    yield Blog.join("ada", ["Engines", "Looms"])
    yield Blog.join("bob", ["Bees"])
    yield Blog.join("eve", ["Keys"])
    yield Blog.leave("eve")
    yield Blog.articles()


def use_next():
    yield NewBlog.articles()
    yield NewBlog.join("ada", ["Again"])
    yield NewBlog.join("zoe", ["Maps"])
    yield NewBlog.leave("bob")
    yield NewBlog.articles()
