"""Documents in JSON, with generated columns that index them and patches that SQL applies."""

import json
from typing import Any

import trio_raft

TABLES = """
create table documents (
    body text check (json_valid(body)),
    slug text generated always as (lower(json_extract(body, '$.title'))) stored unique,
    tags integer generated always as (json_array_length(body, '$.tags')) virtual
);
create index by_tags on documents (tags);
"""


class Documents(trio_raft.ReplicatedSQLite):
    migrations = [TABLES]

    @trio_raft.command
    def save(self, document: dict[str, Any]) -> str:
        return self.db.execute("insert into documents values (?) returning slug", [json.dumps(document)]).fetchone()[0]

    @trio_raft.command
    def patch(self, slug: str, patch: str) -> int:
        return self.db.execute("update documents set body = json_patch(body, ?) where slug = ?", [patch, slug]).rowcount

    @trio_raft.command
    def tag_all_below(self, limit: int, tag: str) -> int:
        sql = "update documents set body = json_insert(body, '$.tags[#]', ?) where tags < ?"
        return self.db.execute(sql, [tag, limit]).rowcount

    @trio_raft.query
    def tagged(self, tag: str) -> list[str]:
        sql = "select slug from documents, json_each(body, '$.tags') where value = ? order by slug"
        return [slug for (slug,) in self.db.execute(sql, [tag])]

    @trio_raft.query
    def texts(self) -> list[tuple[str, str, int]]:
        return self.db.execute("select * from documents order by slug").fetchall()


MACHINE = Documents


def use():
    yield Documents.save({"title": "Soup", "tags": ["hot"], "serves": 2.0, "by": None})
    yield Documents.save({"title": "Ice", "tags": [], "steps": {"2": "wait", "1": "pour"}})
    yield Documents.save({"title": "SOUP", "tags": []})
    yield Documents.patch("ice", '{"title": "Sorbet", "steps": {"2": null}}')
    yield Documents.patch("soup", "{oops")
    yield Documents.tag_all_below(2, "easy")
    yield Documents.tagged("easy")
    yield Documents.texts()
