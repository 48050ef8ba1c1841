"""A release that adds a column to a model, with its migration, deploys by a rolling restart."""

import pytest
from sqlalchemy import Column, Integer, MetaData, String, Table
from sqlalchemy.orm import Session

from trio_raft import ReplicatedSQLite, command, orm_session, query

SCRIPTS = ["create table hero (id integer primary key)", "alter table hero add column note varchar default 'new'"]


def release(*columns):
    hero = Table("hero", MetaData(), Column("id", Integer, primary_key=True), *columns)

    class Heroes(ReplicatedSQLite):
        migrations = SCRIPTS[: 1 + len(columns)]
        session = orm_session(Session, hero.metadata)

        @command
        def add(self) -> int:
            added = self.session.execute(hero.insert().returning(hero)).one()
            self.session.commit()
            return added.id

        @query
        def count(self) -> int:
            return len(self.session.execute(hero.select()).all())

    return Heroes


@pytest.mark.slow
async def test_no_call_fails_while_a_model_gets_a_column(raft_cluster):
    new = release(Column("note", String))
    async with raft_cluster(release()) as cluster:
        added = 0
        for deployed in (None, *cluster.ids):
            if deployed:
                await cluster.deploy(new, deployed, orderly=True)
            for name in cluster.ids:
                node, heroes = cluster.nodes[name], type(cluster.machines[name])
                assert await node.query(heroes.count()) == added
                added += 1
                assert await node.propose(heroes.add()) == added
