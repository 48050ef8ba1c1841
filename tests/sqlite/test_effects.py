"""What a leader logs of a command: every write, its outcome and its messages, but by default no argument."""

import hashlib
import itertools
import logging
import sqlite3
import traceback
import uuid
from contextlib import suppress

import pytest
import trio

import trio_raft
from tests.sqlite.machines import Sql, together, with_migrations
from tests.sqlite.test_operator_sql import sql as operator_sql
from trio_raft._calls import rejection_codec
from trio_raft._calls.outcome_codec import OutcomeCodec, rejection_in
from trio_raft._calls.session_table import checksum_of
from trio_raft._sqlite.connections import recorder
from trio_raft.testing import ClusterSettings

pytestmark = pytest.mark.usefixtures("without_syncs")

PASSWORD = "an example password"
ROWS = Sql.rows("select * from t order by rowid")


class Taken(trio_raft.Rejected):
    def __init__(self, owner):
        super().__init__("taken")
        self.owner = owner


class Users(Sql):
    migrations = ["create table t (a unique)"]

    @trio_raft.command
    def create(self, password: str) -> None:
        self.db.execute("insert into t values (:digest)", {"digest": self.digest(password), "unused": password})

    def digest(self, password):
        return hashlib.sha256(password.encode()).hexdigest()

    @trio_raft.command
    def set_pin(self, pin: str) -> None:
        try:
            int(pin)
        except ValueError as error:
            raise RuntimeError("the bug") from error

    @trio_raft.command
    def announce(self, key: uuid.UUID) -> None:
        self.db.execute("insert into t values (?)", [key.hex])
        self.notify(("key", key))

    @trio_raft.query
    def announced(self, key: uuid.UUID) -> None:
        asked.append(key)
        if not self.db.execute("select 1 from t where a = ?", [key.hex]).fetchone():
            raise trio_raft.NotYet(("key", key))


asked = []


class OpenUsers(Users):
    logs_arguments = True


def stored_bytes(directory):
    return b"".join(each.read_bytes() for each in directory.rglob("*") if each.is_file())


# ------------------------------------------------------------------------------------ arguments


@pytest.mark.real_clock
@pytest.mark.parametrize("kind", [Users, OpenUsers])
@pytest.mark.parametrize("method", ["create", "set_pin"])
async def test_an_argument_is_stored_only_on_request(one_node, path, kind, method, caplog):
    caplog.set_level(logging.DEBUG)
    async with one_node(kind(path)) as node, node.session() as session:
        for caller in node, session:
            with suppress(trio_raft.MethodFailed):
                await caller.propose(getattr(kind, method)(PASSWORD))
        await node.snapshot()
        assert (PASSWORD.encode() in stored_bytes(path.parent)) == kind.logs_arguments
    assert PASSWORD not in caplog.text


@pytest.mark.real_clock
@pytest.mark.parametrize("has_key", [False, True])
async def test_only_a_call_with_a_key_leaves_a_checksum(one_node, config, path, has_key):
    """A reader of the files could test guesses of a password with it."""
    call = Users.create(PASSWORD)
    async with one_node(Users(path)) as node, node.session() as session:
        await session.propose(call, key=await session.new_key() if has_key else None)
        async with trio_raft.open_client(config.members, config.cluster_id, Users) as client:
            with suppress(trio_raft.MethodFailed):
                await client.propose(call)
            await node.snapshot()
        checksum = checksum_of(node._server.codec.encode(call))
    stored = stored_bytes(path.parent)
    assert [checksum.to_bytes(4, order) in stored for order in ("little", "big")] == [has_key] * 2


@pytest.mark.real_clock
async def test_changes_need_the_arguments_and_pass_a_command_that_lacks_them(one_node, path):
    async with one_node(Users(path)) as node:
        with pytest.raises(trio_raft.ConfigurationError, match="logs_arguments = True"):
            node.changes()
        await node.propose(Users.create("first"))
    async with one_node(OpenUsers(path)) as node:
        await node.propose(OpenUsers.create("second"))
        changes = node.changes(after=0)
        with pytest.raises(ValueError, match=r"call of create.* without logs_arguments"):
            await anext(changes)
        assert (await anext(changes)).command == OpenUsers.create("second")


def test_the_setting_is_a_bool():
    with pytest.raises(TypeError, match="logs_arguments must be True or False"):
        type("Wrong", (Users,), {"logs_arguments": "yes"})


# ------------------------------------------------------------------------------------ outcomes and notifications


@pytest.mark.slow
async def test_every_kind_of_caller_sees_the_line_that_raised(raft_cluster):
    async def assert_shown(caller, **options):
        with pytest.raises(trio_raft.MethodFailed) as caught:
            await caller.propose(Users.set_pin("x"), **options)
        text = "".join(traceback.format_exception(caught.value))
        assert "int(pin)" in text
        assert 'raise RuntimeError("the bug")' in text
        assert vars(caught.value) == {"method": "set_pin", "exception": "RuntimeError"}

    async with raft_cluster(Users, ClusterSettings(max_clients=1)) as cluster:
        await cluster.wait_leader()
        for node in cluster.nodes.values():
            await assert_shown(node)
            async with node.session() as session:
                key = await session.new_key()
                await assert_shown(session, key=key)
                await assert_shown(session, key=key)
        async with cluster.open_client() as client:
            await assert_shown(client)


def test_a_rejection_keeps_its_class_through_a_member_that_lacks_it(monkeypatch):
    codec = OutcomeCodec(None)
    outcome = codec.encode_rejection(Taken("ada"))
    with monkeypatch.context() as patch:
        patch.setattr(rejection_codec, "find_class", lambda *_: None)
        passed_on = codec.encode_rejection(rejection_in(outcome))
    assert passed_on == outcome
    assert vars(rejection_in(outcome)) == {"owner": "ada"}


@pytest.mark.real_clock
async def test_a_notification_wakes_only_the_queries_of_its_topic(one_node, path):
    keys = [uuid.UUID(int=1), uuid.UUID(int=2)]
    async with one_node(Users(path)) as node, trio.open_nursery() as nursery:
        await node.query(ROWS)
        asked.clear()
        nursery.start_soon(node.query, Users.announced(keys[0]))
        while not node._server.waiters:  # noqa: ASYNC110
            await trio.sleep(0.001)
        await node.propose(Users.announce(keys[1]))
        await node.barrier()
        await node.propose(Users.announce(keys[0]))
    assert asked == [keys[0]] * 2


# ------------------------------------------------------------------------------------ writes


class Odd(Sql):
    migrations = ["create table t (a); create table spare (a); create virtual table words using fts4 (text)"]

    def connection_opened(self, db):
        def note():
            return db.execute("insert into t values (?)", [uuid.uuid4().hex]).lastrowid

        db.create_function("note", 0, note)
        db.create_function("wrongly_declared", 0, note, deterministic=True)
        db.create_function("commit_inside", 0, db.commit)

    @trio_raft.command
    def by_bare_cursor(self, sql: str) -> None:
        with suppress(sqlite3.Error):
            sqlite3.Cursor(self.db).execute(sql).close()

    @trio_raft.command
    def drop_beside_a_cursor(self) -> None:
        _reading = self.db.execute("select * from sqlite_master")
        with suppress(sqlite3.OperationalError):
            self.db.execute("drop table spare")

    @trio_raft.command
    def without_end(self, way: str) -> None:
        with suppress(sqlite3.Error):
            if way == "rows":
                self.db.executemany("insert into t values (?)", itertools.repeat([bytes(1000)]))
            else:
                endless = "with recursive n as (select 1 union all select 1 from n) select 1 from n"
                self.db.execute(f"insert into t {endless} where note() < 0")


@pytest.mark.real_clock
async def test_writes_of_functions_and_of_a_select_are_replayed(one_node, path):
    everything = Sql.rows("select a from t union all select count(*) from words_segdir")
    async with one_node(Odd(path)) as node:
        for text in ("one", "two"):
            await node.propose(Sql.run("insert into words values (?)", (text,)))
        await node.propose(Sql.run("select optimize(words) from words limit 1"))
        await node.propose(Sql.run("insert into t values (note()), (note())"))
        rows = await node.query(everything)
    assert (len(rows), rows[-1]) == (5, (1,))
    path.unlink()
    async with one_node(Odd(path)) as node:
        assert await node.query(everything) == rows


@pytest.mark.parametrize(("function", "cure"), [("wrongly_declared", "Remove"), ("commit_inside", "in the command")])
def test_a_function_may_not_do_what_a_replay_could_not_repeat(function, cure):
    machine = Odd(":memory:")
    with pytest.raises(sqlite3.NotSupportedError, match=cure):
        machine.run(f"insert into t values ({function}())")
    assert machine.rows("select * from t") == []


@pytest.mark.real_clock
async def test_a_bare_cursor_may_read_but_not_write_even_a_cached_statement(one_node, path):
    insert = "insert into t values (1)"
    async with one_node(Odd(path)) as node:
        await node.propose(Sql.run(insert))
        await operator_sql(node, "dry run", insert)
        await node.propose(Odd.by_bare_cursor("select * from words where words match 'tea'"))
        for sql in (insert, "savepoint one", "pragma user_version = 7"):
            with pytest.raises(trio_raft.MethodFailed, match=r"Use self.db.cursor\(\)"):
                await node.propose(Odd.by_bare_cursor(sql))
        assert await node.query(ROWS) == [(1,)]


def test_a_locked_table_fails_the_command_even_if_it_catches_that():
    with pytest.raises(sqlite3.OperationalError, match="locked"):
        Odd(":memory:").drop_beside_a_cursor()


@pytest.mark.real_clock
@pytest.mark.parametrize("way", ["rows", "answers"])
async def test_a_command_ends_as_soon_as_its_record_is_too_large(one_node, path, monkeypatch, way):
    monkeypatch.setattr(recorder, "MAX_EFFECTS_BYTES", 50_000)
    insert = Sql.run("insert into t values (1)")
    async with one_node(Odd(path)) as node:
        _, failure, _ = await together(node, insert, Odd.without_end(way), insert)
        assert "Write fewer rows at a time" in str(failure)
        assert await node.query(ROWS) == [(1,), (1,)]


@pytest.mark.real_clock
async def test_rows_of_many_steps_are_replayed(one_node, path, monkeypatch):
    monkeypatch.setattr(recorder, "STEP_BYTES", 100)
    machine = with_migrations("create table t (a unique)")
    rows = [(number,) for number in range(300)]
    async with one_node(machine(path)) as node:
        await node.propose(Sql.many("insert into t values (?)", rows))
    path.unlink()
    async with one_node(machine(path)) as node:
        assert await node.query(ROWS) == rows


@pytest.mark.real_clock
async def test_explicit_commits_log_what_the_leader_has_kept(one_node, path):
    """A pragma after the last commit stays.  Rows after it are undone, and reach no disk."""

    class Explicit(Users):
        explicit_commits = True

    kept = Sql.rows("select a from t union all select * from pragma_user_version")
    async with one_node(Explicit(path)) as node:
        await node.propose(Sql.script("insert into t values (1); commit; pragma user_version = 7"))
        with pytest.raises(trio_raft.MethodFailed, match="uncommitted"):
            await node.propose(Sql.script("insert into t values (2); commit; insert into t values ('undone row')"))
    assert b"undone row" not in stored_bytes(path.parent)
    path.unlink()
    async with one_node(Explicit(path)) as node:
        assert await node.query(kept) == [(1,), (2,), (7,)]
