"""The program of docs/orm.md runs, and its recipe writes migrations that a node accepts."""

import pytest
from sqlalchemy import Column, ForeignKey, Integer, MetaData, String, Table
from sqlalchemy.orm import Session

from links import Link, Links
from next_migration import next_migration
from tests.support.manual import DOCS, blocks, opening
from trio_raft import ReplicatedSQLite, command, orm_session, query


def test_the_program(capsys):
    exec(opening("orm"), {"__name__": __name__})
    assert capsys.readouterr().out == "1\n"


def test_the_page_shows_the_end_of_the_recipe():
    recipe = (DOCS.parent / "examples" / "next_migration.py").read_text(encoding="utf-8")
    assert blocks("orm", "The next migration") == [recipe[recipe.index("if __name__") :]]


def test_the_tables_of_the_example_fit_its_models():
    assert next_migration(Links.migrations, Link.metadata) == ""


def models_with(*columns):
    models = MetaData()
    Table("team", models, Column("id", Integer, primary_key=True), *columns)
    team = ForeignKey("team.id", ondelete="CASCADE")
    Table("hero", models, Column("id", Integer, primary_key=True), Column("team_id", Integer, team))
    return models


@pytest.mark.parametrize(
    ("column", "sql"),
    [
        (Column("city", String, unique=True), "UNIQUE (city)"),
        (Column("rival", Integer, ForeignKey("team.id", ondelete="SET NULL")), "ON DELETE SET NULL"),
        (Column("rank", Integer, nullable=False, server_default="3"), "DEFAULT '3' NOT NULL"),
    ],
)
def test_a_new_column_brings_its_constraint_once(column, sql):
    first, models = next_migration([], models_with()), models_with(column)
    second = next_migration([first], models)
    assert second.count(sql) == 1
    assert next_migration([first, second], models) == ""


@pytest.mark.parametrize("tool", ["+goose ", "+migrate ", "migrate:"])
def test_a_down_section_does_not_run(tool):
    script = f"-- {tool}up\n{next_migration([], models_with())}-- {tool}down\ndrop table hero;"
    assert next_migration([script], models_with()) == ""


@pytest.mark.parametrize(
    "script",
    [
        "-- +goose Down\n{down};\n-- +goose Up\n{up};",
        "/*\n-- +goose Down\n*/ select '\n-- +goose Down\n'; {up};",
        "-- Up\n{up};\n-- Down\n{down};",
    ],
)
def test_the_recipe_runs_the_sections_that_a_database_runs(script):
    models = MetaData()
    Table("kept", models, Column("id", Integer))
    script = script.format(up="create table kept (id integer)", down="create table skipped (id integer)")
    assert next_migration([script], models) == ""


def test_a_full_text_table_stays():
    first = next_migration([], models_with())
    search = """
        create virtual table notes using fts5 (text);
        create trigger noted after insert on hero begin insert into notes values ('a hero'); end;
    """
    assert next_migration([first, search], models_with()) == ""
    assert "notes" not in next_migration([first, search], models_with(Column("city", String, unique=True)))


def release(earlier, models):
    class Teams(ReplicatedSQLite):
        migrations = [*earlier, next_migration(earlier, models)]
        session = orm_session(Session, models)

        @command
        def write(self, sql: str) -> None:
            self.db.executescript(sql)

        @query
        def rows(self, table: str) -> list[tuple]:
            return [tuple(row) for row in self.session.execute(models.tables[table].select())]

    assert next_migration(Teams.migrations, models) == ""
    return Teams


@pytest.mark.real_clock
async def test_a_new_column_and_a_rebuilt_parent_keep_the_children(one_node, path):
    first = release([], models_with(Column("name", String)))
    second = release(first.migrations, models_with(Column("name", String), Column("city", String, index=True)))
    third = release(second.migrations, models_with(Column("name", String, nullable=False), Column("city", String)))
    assert "DROP TABLE" not in second.migrations[-1]
    assert "DROP TABLE team" in third.migrations[-1]

    async with one_node(first(path)) as node:
        await node.propose(first.write("insert into team values (1, 'a'); insert into hero values (5, 1)"))
    for each in (second, third):
        async with one_node(each(path)) as node:
            await node.wait_for(lambda node, each=each: node.machine.state_version == each.state_version)
            assert await node.query(each.rows("team")) == [(1, "a", None)]
            assert await node.query(each.rows("hero")) == [(5, 1)]
    async with one_node(third(path)) as node:
        await node.propose(third.write("delete from team"))
        assert await node.query(third.rows("hero")) == []
