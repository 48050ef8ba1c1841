"""The database of a link shortener. fastapi_links.py serves it over HTTP."""

from datetime import UTC, datetime

from sqlalchemy.exc import IntegrityError
from sqlmodel import Field, Session, SQLModel, desc, select

import trio_raft

TABLES = """
create table link (
    name varchar not null primary key,
    url varchar not null,
    created datetime not null,
    password_hash blob not null
);
"""


class PublicLink(SQLModel):
    name: str = Field(primary_key=True)
    url: str
    created: datetime = Field(default_factory=lambda: datetime.now(UTC))


class Link(PublicLink, table=True):
    password_hash: bytes


class NotFound(trio_raft.Rejected):
    http_status = 404


class Links(trio_raft.ReplicatedSQLite):
    migrations = [TABLES]
    session = trio_raft.orm_session(Session, SQLModel.metadata)

    @trio_raft.command
    def add(self, link: Link) -> None:
        self.session.add(link)
        try:
            self.session.commit()
        except IntegrityError:
            raise trio_raft.Rejected("this name is taken") from None
        self.publish("links", [link.name])

    @trio_raft.query
    def find(self, name: str) -> PublicLink:
        link = self.session.get(Link, name)
        if link is None:
            raise NotFound("there is no such link")
        return PublicLink.model_validate(link)

    @trio_raft.query
    def newest(self) -> list[str]:
        names = select(Link.name).order_by(desc(Link.created)).limit(10)
        return list(self.session.exec(names))
