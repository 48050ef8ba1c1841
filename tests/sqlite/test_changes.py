"""The checksum of what a command writes."""

import datetime
import enum
import io
import sqlite3
import uuid
from contextlib import closing

import pytest

import trio_raft
from tests.sqlite.machines import Sql, together, with_migrations
from trio_raft._server.machine.host import host_of

TABLES = """
    create table t (id integer primary key, a unique, b);
    insert into t values (1, 'one', 1), (2, 'two', 2);
"""
INSERT = "insert into t (b) values (?)"


def checksum_of(method, tables=TABLES):
    """Applies a command that calls the function with its connection, as a node does."""

    class Calling(with_migrations(tables)):
        @trio_raft.command
        def call(self) -> None:
            method(self.db)

    machine = Calling(":memory:")
    checksums = {}
    with closing(machine._raft_open()):
        host_of(machine).switch_version(trio_raft.Committed(1, 1, None, 1.0, 2))
        machine._raft_database.writer.note_change = checksums.__setitem__
        machine.apply(trio_raft.Committed(2, 1, Calling.call(), 1.0, 2))
    return checksums[2]


def of_statement(sql, parameters=(), tables=TABLES):
    return checksum_of(lambda db: db.execute(sql, parameters), tables)


def test_the_checksum_is_the_same_in_every_release():
    assert of_statement("insert into t values (?, ?, ?), (?, ?, ?)", (3, "é", 0.1, 4, b"\0\xff", None)) == 87249673


def test_the_order_of_statements_rows_and_parameters_does_not_count():
    def write(db, values):
        for value in values:
            db.execute(INSERT, [value])
        db.executemany(INSERT, [[value] for value in values])
        db.execute("delete from t where a in (?, ?)", values)

    assert checksum_of(lambda db: write(db, ["one", "two"])) == checksum_of(lambda db: write(db, ["two", "one"]))


def test_a_list_of_rows_counts_like_a_generator():
    rows = [("one",), [2.5], (Day(2030, 1, 1),), (Size.SMALL,)]
    of_list = checksum_of(lambda db: db.executemany(INSERT, rows))
    assert of_list == checksum_of(lambda db: db.executemany(INSERT, iter(rows)))


def test_white_space_and_unused_names_do_not_count():
    plain = of_statement("update t set b = :new", {"new": 1})
    assert plain == of_statement("update t\n    set b=:new", {"new": 1, "started": uuid.uuid4()})


def test_reads_savepoints_and_failed_statements_do_not_count():
    def write_nothing(db):
        db.execute("select * from t where a = ?", ["one"])
        db.execute("with u as (select ?) select * from u", [1])
        db.execute("create table if not exists t (a)")
        db.execute("savepoint any_name")
        with pytest.raises(sqlite3.IntegrityError):
            db.execute("insert into t (a) values (?), (?)", ["three", "one"])

    assert checksum_of(write_nothing) == 0


class Size(enum.IntEnum):
    SMALL = 7


class Name(str):
    __slots__ = ()


class Day(datetime.date):
    def __conform__(self, protocol):
        return self.isoformat()


def test_each_value_counts():
    values = [3, 3.0, "3", b"3", None, "3\0", Size.SMALL, Name("x"), Name("y"), Day(2030, 1, 1), Day(2030, 1, 2)]
    values += [bytes(2 << 20), bytearray(b"4")]
    assert len({of_statement(INSERT, [value]) for value in values}) == len(values)


@pytest.mark.parametrize(
    "write",
    [
        lambda db, value: db.execute("/* new */ -- row\n REPLACE into t (b) values (:b)", {"b": value}),
        lambda db, value: db.execute(f"{INSERT} returning id", [value]),
        lambda db, value: db.execute("with u as (select ?) insert into t (b) select * from u", [value]),
        lambda db, value: db.execute("with u as (select ?) update t set b = (select * from u) returning b", [value]),
        lambda db, value: db.executemany(INSERT, ([each] for each in [1, 2, value])),
        lambda db, value: db.executemany(INSERT, [[value], [2]]),
        lambda db, value: db.executescript(f"select 1; update t set b = {value}"),
    ],
)
def test_each_form_of_a_write_counts(write):
    first, again, other = (checksum_of(lambda db, value=value: write(db, value)) for value in (5, 5, 6))
    assert first == again != other


def test_the_number_of_changed_rows_counts():
    assert of_statement("delete from t") != of_statement(
        "delete from t", tables=f"{TABLES} insert into t (a) values (3)"
    )


def test_the_order_of_literals_in_a_statement_does_not_count():
    first, other = (of_statement(f"delete from t where a in {each}") for each in [("one", "two"), ("two", "one")])
    assert first == other


def test_an_unused_name_does_not_count_although_the_statement_has_its_letters():
    first, other = (of_statement("update t set b = :new", {"new": 1, "t": started}) for started in (1.5, 2.5))
    assert first == other


FORMS = [lambda db, row: db.execute(INSERT, row), lambda db, row: db.executemany(INSERT, [row])]


@pytest.mark.parametrize("write", FORMS)
def test_a_container_counts_as_its_adapter_writes_it(write, monkeypatch):
    monkeypatch.setitem(sqlite3.adapters, (list, sqlite3.PrepareProtocol), lambda tags: ",".join(sorted(tags)))
    first, again, other = (checksum_of(lambda db, tags=tags: write(db, [[*tags]])) for tags in ("ab", "ba", "ac"))
    assert first == again != other


class Upload(io.BytesIO):
    def __conform__(self, protocol):
        return self.read()


@pytest.mark.parametrize("write", FORMS)
def test_sqlite_gets_a_value_that_can_be_adapted_only_once(write):
    def store(db):
        write(db, [Upload(b"data")])
        assert db.execute("select b from t where id = 3").fetchone()[0] == b"data"

    checksum_of(store)


class Attributes(dict):
    def __init__(self, **values):
        super().__init__(values)
        self.__dict__ = self


class Indexed:
    def __len__(self):
        return 1

    def __getitem__(self, index):
        return getattr(self, f"field_{index}")

    field_0 = 5


def test_parameters_are_read_as_sqlite_reads_them():
    named = "update t set b = :items"
    assert of_statement(named, Attributes(items=5)) == of_statement(named, {"items": 5})
    assert of_statement(INSERT, Indexed()) == of_statement(INSERT, [5])


class Counting(with_migrations(f"{TABLES} create table other (id, a, b)")):
    @trio_raft.command
    def count(self) -> tuple[int, int, int, int]:
        cursor = self.db.execute("insert into t (a) values (3), (4)")
        [(changed,)] = self.db.execute("select changes()")
        return cursor.rowcount, cursor.lastrowid, changed, self.db.total_changes

    def next_expiry(self):
        return 0.0 if self.db.execute("select 1 from other").fetchone() else None

    def expire(self, time):
        self.db.execute("delete from other")


@pytest.mark.real_clock
async def test_bulk_statements_run_once_among_other_commands_and_in_expire(one_node, path):
    async with one_node(Counting(path)) as node:
        await node.barrier()
        numbers = "with recursive n(i) as (select 10 union all select i + 1 from n limit 40)"
        bulk = [f"{numbers} insert into {table} select i, i, 1 from n" for table in ("t", "other")]
        outcomes = await together(node, Counting.count(), Sql.run(bulk[0]), Sql.careless(bulk), Sql.run("select 1"))
        assert outcomes == [(2, 4, 2, 2), [], None, [(1,)]]
        counts = "select (select count(*) from t), (select count(*) from other)"
        assert await node.query(Sql.rows(counts)) == [(44, 0)]
