"""``orm_session`` gives what plain SQLAlchemy gives, or a clear error."""

import gc
import random
import sqlite3
import subprocess
import sys
import uuid
from contextlib import closing, suppress

import pytest
import sqlalchemy
from sqlalchemy import ForeignKey, insert, select, text, update
from sqlalchemy.exc import IntegrityError, InvalidRequestError, PendingRollbackError
from sqlalchemy.orm import DeclarativeBase, Mapped, Session, mapped_column

from tests.support.extent import seeds
from trio_raft import (
    Committed,
    ConfigurationError,
    MethodFailed,
    Rejected,
    Replicated,
    ReplicatedSQLite,
    command,
    orm_session,
    query,
)

TABLES = """
pragma foreign_keys = on;
create table item (id integer primary key, name text not null unique, count integer not null, token char(32));
create table part (id integer primary key, item_id integer not null references item on delete cascade);
create table audit (text);
"""
ROWS = "select name, count, (select count(*) from part where item_id = item.id) from item order by name"


class Base(DeclarativeBase):
    pass


class Item(Base):
    __tablename__ = "item"
    id: Mapped[int] = mapped_column(primary_key=True)
    name: Mapped[str] = mapped_column(unique=True)
    count: Mapped[int] = mapped_column(default=0)
    token: Mapped[uuid.UUID] = mapped_column(default=uuid.uuid4)


class Part(Base):
    __tablename__ = "part"
    id: Mapped[int] = mapped_column(primary_key=True)
    item_id: Mapped[int] = mapped_column(ForeignKey("item.id"))


STEPS = {}
"""The functions that ``Shop.do`` and ``Shop.ask`` run, by their names."""


def step(function):
    STEPS[function.__name__] = function
    return function.__name__


class Shop(ReplicatedSQLite):
    migrations = [TABLES]
    session = orm_session(Session, Base.metadata)

    @command
    def play(self, steps: list[tuple[str, str]], ending: str) -> list[str]:
        return play(self.session, steps, ending)

    @command
    def do(self, name: str) -> None:
        STEPS[name](self)

    @query
    def ask(self, name: str) -> None:
        STEPS[name](self)

    @query
    def rows(self, sql: str = ROWS) -> list[tuple]:
        return [tuple(row) for row in self.session.execute(text(sql))]


class ExplicitShop(Shop):
    explicit_commits = True


class AtomicShop(Shop):
    explicit_commits = False


SHOPS = [Shop, ExplicitShop, AtomicShop]

# ---------------------------------------------------------------------------------------------- drawn code

ACTIONS = [
    *("add", "add", "add", "change", "delete", "part", "insert", "update", "read", "refresh"),
    *("flush", "commit", "commit", "rollback", "nest", "undo"),
]


def draw(draws):
    steps = [(draws.choice(ACTIONS), draws.choice("abcde")) for _ in range(draws.randrange(1, 7))]
    return steps + [("commit", "")] * draws.randrange(2), draws.choice(["return"] * 4 + ["reject", "bug"])


def act(session, action, name):
    if action in ("flush", "commit", "rollback"):
        return getattr(session, action)()
    if action == "add":
        return session.add(Item(name=name))
    if action == "insert":
        return session.scalar(insert(Item).values(name=name).returning(Item.id))
    if action == "update":
        return session.execute(update(Item).where(Item.name >= name).values(count=Item.count + 1)).rowcount
    if action in ("nest", "undo"):
        with suppress(IntegrityError), session.begin_nested() as nested:
            session.add(Item(name=name))
            session.flush()
            if action == "undo":
                nested.rollback()
        return None
    item = session.scalar(select(Item).where(Item.name == name))
    if item is not None:
        {
            "change": lambda: setattr(item, "count", item.count + 10),
            "delete": lambda: session.delete(item),
            "part": lambda: session.add(Part(item_id=item.id)),
            "refresh": lambda: session.refresh(item),
            "read": lambda: None,
        }[action]()
    return item and (item.id, item.count)


def play(session, steps, ending):
    seen = []
    for action, name in steps:
        try:
            seen.append(repr(act(session, action, name)))
        except (IntegrityError, PendingRollbackError) as error:
            seen.append(type(error).__name__)
            if name < "d":
                session.rollback()
    if ending != "return":
        raise Rejected("no") if ending == "reject" else ZeroDivisionError
    return seen


class PlainShop:
    """The same tables under SQLAlchemy alone, with transactions that begin at the first statement."""

    def __init__(self, db):
        self.db = db
        db.executescript(TABLES)
        self.engine = sqlalchemy.create_engine("sqlite://", creator=lambda: db, poolclass=sqlalchemy.StaticPool)
        sqlalchemy.event.listen(self.engine, "begin", lambda connection: connection.exec_driver_sql("begin"))

    def rows(self):
        return self.db.execute(ROWS).fetchall()

    def play(self, steps, ending, *, commits_at_return):
        with Session(self.engine) as session:
            try:
                seen = play(session, steps, ending)
                if commits_at_return:
                    session.commit()
            except Exception as error:
                return type(error).__name__
        return seen


async def compare(kind, seed, commands, run, rows):
    """Run drawn commands on both sides.  Where a command fails as a whole, undo it on the plain side too."""
    draws, agreed = random.Random(seed), 0
    with closing(sqlite3.connect(":memory:", isolation_level=None)) as db, closing(sqlite3.connect(":memory:")) as old:
        plain = PlainShop(db)
        for _ in range(commands):
            steps, ending = drawn = draw(draws)
            db.backup(old)
            before = plain.rows()
            expected = plain.play(steps, ending, commits_at_return=kind is AtomicShop)
            try:
                outcome = await run(steps, ending)
            except Exception as error:
                outcome, message = getattr(error, "exception", type(error).__name__), str(error)
            if outcome == "ProgrammingError":
                assert kind is not AtomicShop, drawn
                assert ("without committing" if ending == "return" else "after its session's commit") in message
                assert ending == "return" or (kind is Shop and ending == "reject"), drawn
                assert ending != "return" or steps[-1][0] != "commit" or expected[-1] != "None", drawn
            else:
                assert outcome == expected, drawn
                agreed += 1
            if isinstance(outcome, str) and kind is not ExplicitShop:
                assert outcome != "Rejected" or kind is AtomicShop or plain.rows() == before, drawn
                old.backup(db)
            assert await rows() == plain.rows(), drawn
    assert agreed > commands / 2


@pytest.mark.real_clock
@pytest.mark.parametrize("seed", seeds(1, 50))
@pytest.mark.parametrize("kind", SHOPS)
async def test_drawn_code_agrees_with_plain_sqlalchemy(kind, seed):
    shop = kind(":memory:")

    async def run(steps, ending):
        return shop.play(steps, ending)

    async def rows():
        return shop.rows()

    await compare(kind, seed, 60, run, rows)


@pytest.mark.slow
@pytest.mark.parametrize("seed", seeds(1, 10))
@pytest.mark.parametrize("kind", SHOPS)
async def test_drawn_code_agrees_on_all_members(raft_cluster, kind, seed):
    async with raft_cluster(kind) as cluster:
        client = cluster.client(session_lifetime=60)
        await compare(
            kind, 100 + seed, 25, lambda *drawn: client.propose(kind.play(*drawn)), lambda: client.query(kind.rows())
        )
        tokens = kind.rows("select token from item")
        assert len({tuple(await node.query(tokens)) for node in cluster.nodes.values()}) == 1


# ---------------------------------------------------------------------------------------------- beside self.db


def audit(shop, note):
    shop.db.execute("insert into audit values (?)", (note,))


def notes(shop):
    return [note for (note,) in shop.rows("select text from audit union all select name from item")]


def test_a_rollback_undoes_only_what_follows_the_first_use_or_the_last_commit():
    @step
    def mixed(shop):
        audit(shop, "before")
        session = shop.session
        audit(shop, "undone")
        session.rollback()
        session.add(Item(name="committed"))
        session.commit()
        audit(shop, "undone by the connection")
        shop.db.rollback()
        audit(shop, "undone by the session")
        session.rollback()

    for kind in SHOPS:
        shop = kind(":memory:")
        shop.do(mixed)
        assert notes(shop) == ["before", "committed"]


@pytest.mark.parametrize("kind", SHOPS)
@pytest.mark.parametrize("begin", ["begin", "begin_nested"])
@pytest.mark.parametrize("adds", [False, True])
def test_a_failing_block_undoes_its_plain_sql(kind, begin, adds):
    @step
    def blocks(shop):
        audit(shop, "before")
        with getattr(shop.session, begin)():
            audit(shop, "kept")
        with suppress(KeyError), getattr(shop.session, begin)():
            audit(shop, "undone")
            if adds:
                shop.session.add(Item(name="undone too"))
                shop.session.flush()
            raise KeyError
        audit(shop, "after")
        shop.session.commit()

    shop = kind(":memory:")
    shop.do(blocks)
    assert notes(shop) == ["before", "kept", "after"]


def test_a_rejection_after_a_commit_of_plain_sql_is_in_doubt_too():
    @step
    def rejects_late(shop):
        audit(shop, "attempt")
        shop.session.commit()
        raise Rejected("no")

    with pytest.raises(sqlite3.ProgrammingError, match="explicit_commits = True"):
        Shop(":memory:").do(rejects_late)


def test_closing_a_session_discards_nothing():
    @step
    def closes(shop):
        audit(shop, "plain")
        shop.session.add(Item(name="added"))
        with shop.session as session, Session(session.get_bind()) as second:
            second.get(Item, 1)
        shop.session.commit()

    shop = Shop(":memory:")
    shop.do(closes)
    assert notes(shop) == ["plain", "added"]


def test_a_session_that_outlives_its_command_reaches_no_later_one():
    kept = []

    @step
    def keeps(shop):
        kept.extend([shop.session, shop.session.connection(), shop.session.execute(select(Item))])

    @step
    def uses(shop):
        audit(shop, "later")
        kept[1].rollback()
        with pytest.raises(InvalidRequestError, match="permanently closed"):
            kept[0].add(Item(name="ghost"))
        kept.clear()
        gc.collect()

    shop = Shop(":memory:")
    shop.do(keeps)
    shop.do(uses)
    assert notes(shop) == ["later"]


def test_the_first_rows_of_a_failed_statement_need_a_commit():
    @step
    def half(shop):
        with suppress(IntegrityError):
            shop.session.execute(text("insert into item (name, count) values (:name, 0)"), [{"name": "a"}] * 2)

    with pytest.raises(sqlite3.ProgrammingError, match="without committing"):
        Shop(":memory:").do(half)


def test_a_row_factory_is_not_for_the_session():
    class WithDicts(Shop):
        def connection_opened(self, db):
            db.row_factory = lambda _, row: dict(enumerate(row))

    assert WithDicts(":memory:").play([("add", "a"), ("commit", ""), ("read", "a")], "return")[-1] == "(1, 0)"


# ---------------------------------------------------------------------------------------------- queries and hooks


@step
def adds(shop):
    shop.session.add(Item(name="a"))


@step
def adds_and_commits(shop):
    shop.session.add(Item(name="a"))
    shop.session.commit()


@pytest.mark.real_clock
@pytest.mark.parametrize("name", [adds, adds_and_commits])
async def test_a_query_changes_nothing(one_node, path, name):
    with pytest.raises(Exception, match="command"):
        AtomicShop(":memory:").ask(name)
    async with one_node(AtomicShop(path)) as node:
        with pytest.raises(MethodFailed, match="command"):
            await node.query(AtomicShop.ask(name))
        assert await node.query(AtomicShop.rows()) == []
        with pytest.raises(RuntimeError, match="only while"):
            _ = node.machine.session


class Expiring(Shop):
    def next_expiry(self):
        return self.session.scalar(select(sqlalchemy.func.min(Item.count)))

    def expire(self, time):
        for item in self.session.scalars(select(Item).where(Item.count <= time)):
            self.session.delete(item)


def test_expire_needs_no_commit_in_a_unit_test():
    shop = Expiring(":memory:")
    shop.play([("add", "a"), ("change", "a"), ("commit", "")], "return")
    assert shop.rows() == [("a", 10, 0)]
    shop.entry = Committed(1, 1, None, 11.0)
    assert shop.rows() == []


@pytest.mark.real_clock
async def test_expire_needs_no_commit_on_a_node(one_node, path):
    async with one_node(Expiring(path)) as node:
        await node.propose(Expiring.do(adds_and_commits))
        await node.propose(Expiring.play([], "return"))
        assert await node.query(Expiring.rows()) == []


def test_other_code_has_no_session():
    class Converting(Shop):
        def switch_version(self, entry):
            self.session.add(Item(name="a"))

    shop = Converting(":memory:")
    with pytest.raises(RuntimeError, match="only while"):
        _ = shop.session
    with pytest.raises(RuntimeError, match="switch_version has no session"):
        shop.switch_version(shop.entry)


@pytest.mark.real_clock
@pytest.mark.usefixtures("in_format_6")
async def test_a_command_that_all_members_run_has_no_session(one_node, path):
    async with one_node(Shop(path)) as node:
        with pytest.raises(MethodFailed, match="Finish that upgrade"):
            await node.propose(Shop.do(adds_and_commits))


# ---------------------------------------------------------------------------------------------- the class


@pytest.mark.real_clock
@pytest.mark.parametrize(
    ("script", "missing"),
    [("drop table part", "the table part,"), ("alter table item rename count to n", "the column item.count,")],
)
async def test_a_start_refuses_a_model_that_no_migration_creates(one_node, path, script, missing):
    class Ahead(Shop):
        migrations = [TABLES, script]

    with pytest.raises(ConfigurationError, match=f"{missing} which no migration creates"):
        async with one_node(Ahead(path)):
            pass


def create(db, name):
    db.add(Item(name=name))
    db.commit()


@pytest.mark.real_clock
async def test_a_start_takes_a_helper_that_commits_a_session_named_db(one_node, path):
    class WithHelper(Shop):
        migrations = [TABLES, 'alter table item rename count to "COUNT"; alter table item add column later']

        @command
        def add(self, name: str) -> None:
            create(self.session, name)

    async with one_node(WithHelper(path)) as node:
        await node.propose(WithHelper.add("a"))
        assert await node.query(WithHelper.rows()) == [("a", 0, 0)]


def test_a_misplaced_session_is_refused():
    class Two(Shop):
        other = orm_session(Session, Base.metadata)

    class NoDatabase(Replicated):
        session = orm_session(Session, Base.metadata)

    for machine in (Two(":memory:"), NoDatabase()):
        with pytest.raises(TypeError, match="a class has one orm_session"):
            _ = machine.session


@pytest.mark.parametrize(
    ("arguments", "options", "problem"),
    [
        ((sqlalchemy.orm.sessionmaker(), Base.metadata), {}, "takes the class Session"),
        ((Session, Base), {}, "takes the models' metadata"),
        ((Session, Base.metadata), {"bind": None}, "sets the session's bind itself"),
        ((Session, Base.metadata), {"expire": False}, "expire"),
    ],
)
def test_wrong_arguments(arguments, options, problem):
    with pytest.raises(TypeError, match=problem):
        orm_session(*arguments, **options)


@pytest.mark.real_clock
@pytest.mark.slow
def test_sqlalchemy_is_imported_only_for_a_session():
    program = "import sys, trio_raft; trio_raft.ReplicatedSQLite(':memory:').db; sys.exit('sqlalchemy' in sys.modules)"
    subprocess.run([sys.executable, "-c", program], check=True, timeout=60)
