"""With ``explicit_commits``, a command keeps what ``sqlite3`` keeps.  A class with doubtful commits must choose."""

import random
import sqlite3
from contextlib import closing
from functools import partial

import pytest
import trio

from tests.sqlite.machines import Sql, together
from tests.sqlite.test_operator_sql import sql as operator_sql
from tests.sqlite.test_transactions import SEARCH, TABLES, Model, Plain, Player, draw, follow, play, rows
from tests.support.extent import seeds
from tests.support.formats import held_at
from trio_raft import ConfigurationError, MethodFailed, Rejected, ReplicatedSQLite, State, command, query
from trio_raft.__main__ import main
from trio_raft.testing import ClusterSettings, check_machine

ENDINGS = {
    "commit": ["commit"],
    "rollback": ["rollback"],
    "return": [],
    "conflict": ["insert or rollback into t values (-1), (-1)"],
    "mistake": ["select * from missing"],
    "overflow": ["select abs(-9223372036854775807 - 1)"],
}


def draw_command(draws):
    return [*draw(draws), draws.choice([*ENDINGS, "commit", "return"])]


def play_to_the_end(db, publish, steps):
    seen = play(db, publish, steps[:-1], [])
    for sql in ENDINGS[steps[-1]]:
        db.execute(sql)
    return seen


def everything(db):
    return rows(db), db.execute("select name from sqlite_master where name = 'u'").fetchall()


class ExplicitModel(Model):
    def outcomes(self, steps):
        """Run a command, and keep what it commits.  Returns the outcomes that trio_raft may give it."""
        with closing(Plain(":memory:", autocommit=False)) as db:
            db.deserialize(self.file)
            try:
                outcomes = [play_to_the_end(db, id, steps)]
            except (ValueError, sqlite3.Error) as error:
                outcomes = [type(error).__name__]
            at_end = everything(db)
            if db.in_transaction:
                db.rollback()
            if steps[-1] == "return" and isinstance(outcomes[0], list):
                # Writes that cancel each other may count.  Those of a failed statement may not.
                must_fail = at_end != everything(db) and "or fail" not in repr(steps)
                outcomes = ["ProgrammingError", *([] if must_fail else outcomes)]
            self.file = db.serialize()
        return outcomes


class ExplicitPlayer(Player):
    explicit_commits = True

    @command
    def finish(self, steps: list) -> list:
        return play_to_the_end(self.db, partial(self.publish, "log"), steps)


def outcome(method, steps):
    try:
        return method(steps)
    except (ValueError, sqlite3.Error, MethodFailed) as error:
        return getattr(error, "exception", type(error).__name__)


@pytest.mark.slow
@pytest.mark.parametrize("schema", [TABLES, TABLES + SEARCH], ids=["plain", "search"])
@pytest.mark.parametrize("seed", seeds(1, 30))
def test_drawn_commands_without_a_node(seed, schema):
    draws = random.Random(seed)
    model = ExplicitModel(schema)
    player = type("Player", (ExplicitPlayer,), {"migrations": [schema]})(":memory:")
    for _ in range(150):
        steps = draw_command(draws)
        assert outcome(player.finish, steps) in model.outcomes(steps), steps
        assert model.run(everything) == everything(player.db), steps


@pytest.mark.real_clock
@pytest.mark.gate_cases(1)
@pytest.mark.slow
@pytest.mark.parametrize("schema", [TABLES, TABLES + SEARCH], ids=["plain", "search"])
@pytest.mark.parametrize("seed", seeds(1, 10))
async def test_drawn_commands_on_a_node_and_after_a_rebuild(one_node, path, seed, schema):
    draws = random.Random(seed)
    model = ExplicitModel(schema)
    player = type("Player", (ExplicitPlayer,), {"migrations": [schema]})
    cache = []
    async with one_node(player(path)) as node, node.subscribe(Player.log(), "log") as subscription:
        for marker in range(100, 160):
            batch = [*(draw_command(draws) for _ in range(draws.randrange(1, 5))), [["add", marker], "commit"]]
            for steps, found in zip(batch, await together(node, *map(ExplicitPlayer.finish, batch)), strict=True):
                assert getattr(found, "exception", found) in model.outcomes(steps), steps
            await follow(subscription, cache, marker)
            assert await node.query(Player.log()) == cache
        assert model.run(everything) == await node.read(lambda machine: everything(machine.db))
    for file in path.parent.glob("n1.db*"):
        file.unlink()
    async with one_node(player(path)) as node:
        assert model.run(everything) == await node.read(lambda machine: everything(machine.db))


class Logins(Sql):
    explicit_commits = True
    max_command_steps = 100_000
    migrations = [
        """
        pragma foreign_keys = on;
        create table t (n unique);
        create table children (n references t (n) deferrable initially deferred);
        create table holds (due);
        """
    ]

    @command
    def refuse(self, statements: list[str]) -> None:
        for statement in statements:
            self.db.execute(statement)
        raise Rejected("wrong password")

    @command
    def leave_open(self, sql: str) -> None:
        self.db.execute(sql).fetchone()

    @command
    def catch_all(self) -> bool:
        try:
            self.db.executescript(f"{ONE}; commit; {ENDINGS['conflict'][0]}")
        except BaseException:
            return False
        return True

    @command
    def drain(self, statements: list[str]) -> None:
        while statements:
            self.db.execute(statements.pop(0))

    def next_expiry(self):
        return self.db.execute("select min(due) from holds").fetchone()[0]

    def expire(self, time):
        self.db.execute("delete from holds")


ONE, TWO = "insert into t values (1)", "insert into t values (2)"
NUMBERS = "select n from t order by n"
ENDLESS = "with recursive c (n) as (select 1 union all select n from c) select count(*) from c"


@pytest.mark.parametrize(
    "statements",
    [
        ["delete from t where n = 7"],
        [ONE, "commit", "update t set n = 3 where n = 7"],
        ["savepoint a", ONE, "rollback to a", "delete from t where n = 7"],
        [ONE, "commit", ONE],
        ["create table if not exists t (n)"],
    ],
)
def test_a_command_that_leaves_nothing_uncommitted_may_return(statements):
    machine = Logins(":memory:")
    machine.careless(statements)
    assert machine.rows(NUMBERS) == [(1,)] * statements.count("commit")


@pytest.mark.parametrize(
    "statements", [[ONE], ["savepoint a", ONE, "release a"], ["create table u (n)"], ["commit", ONE, ONE]]
)
def test_a_return_with_uncommitted_writes_fails_and_names_the_cure(statements):
    machine = Logins(":memory:")
    with pytest.raises(MethodFailed, match=r"uncommitted writes.*self\.db\.commit\(\)"):
        machine.careless(statements)
    assert machine.rows("select n from t union select name from sqlite_master where name = 'u'") == []


def test_the_unread_rows_of_a_returning_count_as_uncommitted():
    with pytest.raises(MethodFailed, match="uncommitted writes"):
        Logins(":memory:").leave_open("insert into t values (1), (2), (3) returning n")


def test_a_conflict_fails_a_command_that_catches_everything_but_leaves_its_commit():
    machine = Logins(":memory:")
    with pytest.raises(sqlite3.IntegrityError):
        machine.catch_all()
    assert machine.rows(NUMBERS) == [(1,)]


@pytest.mark.real_clock
async def test_a_second_run_gets_the_arguments_that_the_first_has_used_up(one_node, path):
    statements = [ONE, "commit", TWO, *ENDINGS["conflict"], "commit"]
    async with one_node(Logins(path)) as node:
        await together(node, Logins.drain(statements))
        assert await node.query(Sql.rows(NUMBERS)) == [(1,)]
    machine = Logins(":memory:")
    with pytest.raises(sqlite3.IntegrityError):
        machine.drain(statements)
    assert machine.rows(NUMBERS) == [(1,)]


@pytest.mark.real_clock
async def test_a_command_that_runs_again_for_its_neighbour_publishes_as_usual(one_node, path):
    async with one_node(ExplicitPlayer(path)) as node, node.subscribe(Player.log(), "log") as subscription:
        await anext(subscription)
        await together(node, ExplicitPlayer.finish([["add", 100], "commit"]), ExplicitPlayer.finish(["conflict"]))
        assert not isinstance(await anext(subscription), State)


@pytest.mark.real_clock
@pytest.mark.parametrize("last", ["insert into children values (9)", ENDLESS])
async def test_a_deferred_key_or_the_budget_undoes_all_commits(one_node, path, last):
    async with one_node(Logins(path)) as node:
        with pytest.raises(MethodFailed):
            await node.propose(Logins.refuse([ONE, "commit", last, "commit"]))
        assert await node.query(Sql.rows(NUMBERS)) == []


@pytest.mark.slow
async def test_a_retry_after_a_crash_gets_the_rejection_and_commits_nothing_again(raft_cluster):
    refusal = Logins.refuse(["insert into t select count(*) from t", "commit"])
    async with raft_cluster(Logins, size=1) as cluster:
        async with (await cluster.wait_leader()).session() as session:
            key = await session.new_key()
            with pytest.raises(Rejected, match="wrong password"):
                await session.propose(refusal, key=key)
        await cluster.kill("n1")
        await cluster.restart("n1")
        async with (await cluster.wait_leader()).session() as session:
            with pytest.raises(Rejected, match="wrong password"):
                await session.propose(refusal, key=key)
        assert await cluster.client().query(Sql.rows(NUMBERS)) == [(0,)]


@pytest.mark.slow
async def test_a_hold_that_a_failed_command_has_committed_expires_without_a_commit(raft_cluster):
    async with raft_cluster(Logins) as cluster:
        client = cluster.client()
        with pytest.raises(Rejected):
            await client.propose(Logins.refuse(["insert into holds values (strftime('%s') + 5)", "commit"]))
        assert await client.query(Sql.rows("select count(*) from holds")) == [(1,)]
        await trio.sleep(10)
        assert await client.query(Sql.rows("select count(*) from holds")) == [(0,)]


@pytest.mark.real_clock
async def test_the_operator_needs_no_commit(one_node, path):
    async with one_node(Logins(path)) as node:
        await operator_sql(node, "write", ONE)
        assert await node.query(Sql.rows(NUMBERS)) == [(1,)]


@pytest.mark.real_clock
@pytest.mark.slow
async def test_entries_from_before_the_switch_keep_their_outcomes_in_a_rebuild(one_node, path):
    with held_at(4):
        async with one_node(Logins(path)) as node:
            await together(node, Logins.refuse([ONE, "commit"]), Sql.run(TWO))
    async with one_node(Logins(path)) as node:
        await together(node, Logins.refuse(["insert into t values (3)", "commit"]), Sql.run("insert into t values (4)"))
        assert await node.query(Sql.rows(NUMBERS)) == [(2,), (3,)]
    for file in path.parent.glob("n1.db*"):
        file.unlink()
    async with one_node(Logins(path)) as node:
        assert await node.query(Sql.rows(NUMBERS)) == [(2,), (3,)]


@pytest.mark.real_clock
@pytest.mark.soak
@pytest.mark.slow
def test_check_machine_accepts_commands_that_commit_and_fail():
    check_machine(Logins, [Logins.refuse([ONE, "commit", TWO]), Logins.refuse([TWO, "commit", *ENDINGS["conflict"]])])


@pytest.mark.parametrize("choice", [True, False])
def test_a_class_that_has_chosen_gets_no_warning(caplog, choice):
    machine = type("Logins", (Logins,), {"explicit_commits": choice})(":memory:")
    with pytest.raises(sqlite3.IntegrityError):
        machine.refuse([ONE, "commit", *ENDINGS["conflict"]])
    assert machine.rows(NUMBERS) == [(1,)] * choice
    assert caplog.messages == []


# ---------------------------------------------------------------------------------------- the choice


class Base(ReplicatedSQLite):
    migrations = ["create table t (n unique)"]


class SkipsItsCommit(Base):
    @command
    def add(self) -> bool:
        if not self.db.execute(ONE).rowcount:
            return False
        self.db.commit()
        return True


class RaisesAfterCommit(Base):
    @command
    def add(self) -> None:
        self.db.execute(ONE)
        self.db.execute("COMMIT;")
        raise Rejected


class RaisesAfterBlock(Base):
    @command
    def add(self) -> None:
        with self.db:
            self.db.execute(ONE)
        raise Rejected


class HasTwoBlocks(Base):
    @command
    def add(self) -> None:
        with self.db:
            self.db.execute(ONE)
        with self.db:
            self.db.execute(TWO)


class CommitsInLoop(Base):
    @command
    def add(self) -> None:
        for sql in ONE, TWO:
            with self.db:
                self.db.execute(sql)


class CommitsInHelper(Base):
    def _save(self):
        self.db.commit()

    @command
    def add(self) -> None:
        self._save()


class CommitsAtTheEnd(Base):
    @command
    def add(self) -> int:
        count = self.db.execute(ONE).rowcount
        self.db.commit()
        return count


class CallsItsCommand(CommitsAtTheEnd):
    @command
    def add_twice(self) -> int:
        return self.add() + self.add()


class RaisesAfterItsBase(CommitsAtTheEnd):
    @command
    def add(self) -> int:
        super().add()
        raise Rejected


class RenamesItsConnection(Base):
    @command
    def add(self) -> None:
        conn = self.db
        with conn:
            conn.execute(ONE)
        raise Rejected


class SwallowsAnError(Base):
    @command
    def add(self) -> None:
        try:
            self.db.execute(ONE)
            self.db.execute(ONE)
            self.db.commit()
        except sqlite3.IntegrityError:
            pass


class ReturnsInLoop(Base):
    @command
    def add(self) -> None:
        for sql in ONE, "":
            if not sql:
                return
            self.db.execute(sql)
        self.db.commit()


class EndsEachTransaction(Base):
    """Both meanings of a commit give the same here."""

    @command
    def add(self) -> bool:
        if self.db.execute("select 1 from t where n = ?", [1]).fetchone():
            return False
        if not self.db.execute(ONE).rowcount:
            self.db.rollback()
            return False
        self.db.commit()
        self.publish("added", 1)
        return True

    @command
    def add_carefully(self) -> bool:
        try:
            self.db.execute(TWO)
            self.db.execute(ONE)
            self.db.commit()
        except sqlite3.IntegrityError:
            self.db.rollback()
            return False
        except ValueError:
            raise Rejected from None
        return True


class NeedsNoChoice(Base):
    """Guesses at run time would fail each of these correct commands."""

    @command
    def add(self) -> bool:
        try:
            with self.db:
                self.db.execute(ONE)
        except sqlite3.IntegrityError:
            raise Rejected from None
        self.db.execute(TWO)
        return True

    @command
    def catch_duplicate(self) -> bool:
        self.db.execute("insert into t values (3)")
        try:
            self.db.execute(ONE)
        except sqlite3.IntegrityError:
            return False
        return True

    @command
    def note(self, commit: int) -> None:
        self.db.execute("insert into t values (:commit)", {"commit": commit})

    @query
    def numbers(self) -> list[int]:
        self.db.commit()
        return [n for (n,) in self.db.execute(NUMBERS)]


DOUBTFUL = [SkipsItsCommit, RaisesAfterCommit, RaisesAfterBlock, HasTwoBlocks, CommitsInLoop, CommitsInHelper]
DOUBTFUL += [CallsItsCommand, RaisesAfterItsBase, RenamesItsConnection, SwallowsAnError, ReturnsInLoop]


@pytest.mark.real_clock
@pytest.mark.parametrize("program", DOUBTFUL)
async def test_a_doubtful_commit_is_refused_until_the_class_has_chosen(one_node, path, program):
    with pytest.raises(ConfigurationError, match=rf"{program.__name__}\.\w+ commits in line \d+.*explicit_commits = "):
        async with one_node(program(path)):
            pass
    async with one_node(type("Chosen", (program,), {"explicit_commits": False})(path)) as node:
        await together(node, program.add())


@pytest.mark.real_clock
async def test_correct_commands_need_no_choice_and_keep_their_writes(one_node, path):
    async with one_node(NeedsNoChoice(path)) as node:
        calls = NeedsNoChoice.add(), NeedsNoChoice.catch_duplicate(), NeedsNoChoice.note(4)
        assert await together(node, *calls) == [True, False, None]
        assert await node.query(NeedsNoChoice.numbers()) == [1, 2, 3, 4]


@pytest.mark.real_clock
async def test_a_final_commit_needs_no_choice(one_node, path):
    async with one_node(CommitsAtTheEnd(path)) as node:
        assert await node.propose(CommitsAtTheEnd.add()) == 1


@pytest.mark.real_clock
async def test_a_commit_that_is_skipped_only_without_writes_needs_no_choice(one_node, path):
    async with one_node(EndsEachTransaction(path)) as node:
        calls = EndsEachTransaction.add(), EndsEachTransaction.add(), EndsEachTransaction.add_carefully()
        assert await together(node, *calls) == [True, False, False]


def test_check_machine_asks_for_the_choice():
    with pytest.raises(ConfigurationError, match="explicit_commits"):
        check_machine(SkipsItsCommit, [SkipsItsCommit.add()])


async def test_the_simulator_asks_for_the_choice(raft_cluster):
    with pytest.raises(Exception, match="explicit_commits"):
        async with raft_cluster(SkipsItsCommit):
            pass


def test_an_import_asks_for_the_choice(tmp_path, capsys):
    with closing(sqlite3.connect(tmp_path / "plain.db")) as db:
        db.executescript(Base.migrations[0])
    source = [str(tmp_path / "plain.db"), "--machine", f"{__name__}:SkipsItsCommit", "--migrations", "1"]
    assert main(["import", *source, "--to", str(tmp_path / "n1"), "--node-id", "n1", "--cluster-id", "c"]) != 0
    assert "explicit_commits" in capsys.readouterr().err


def choosing(choice):
    """The same source, with another setting."""

    class Chosen(CommitsAtTheEnd):
        explicit_commits = choice

    return Chosen


@pytest.mark.soak
@pytest.mark.slow
@pytest.mark.usefixtures("in_format_6")
async def test_a_change_of_the_choice_is_an_edit(raft_cluster):
    async with raft_cluster(choosing(None), settings=ClusterSettings(compares_code=True)) as cluster:
        await cluster.client().propose(CommitsAtTheEnd.add())
        await cluster.deploy(choosing(False))
        cluster.expect_failure("n1", ConfigurationError)
        await cluster.deploy(choosing(True), "n1")
        await cluster.until(lambda: "n1" in cluster.failures, "n1 has refused to start")
        assert "explicit_commits" in str(cluster.failures["n1"])
        await cluster.deploy(choosing(False), "n1")


@pytest.mark.real_clock
async def test_a_changed_choice_does_not_replay_logged_commands(one_node, path):
    with held_at(6):
        async with one_node(choosing(False)(path)) as node:
            await node.propose(CommitsAtTheEnd.add())
        for file in path.parent.glob("n1.db*"):
            file.unlink()
        (path.parent / "n1" / "replay.notes").unlink()
        with pytest.raises(ConfigurationError, match="explicit_commits"):
            async with one_node(choosing(True)(path)):
                pass


def test_the_setting_must_be_a_bool():
    with pytest.raises(TypeError, match="explicit_commits must be True or False"):
        type("Wrong", (Base,), {"explicit_commits": "yes"})


# ---------------------------------------------------------------------------------------- deferred keys

KEYS = "pragma foreign_keys = on; create table p (id primary key); create table c (p references p)"


@pytest.mark.parametrize("off", ["off", "0", "FALSE", "''"])
def test_turning_the_deferral_off_keeps_no_orphan_and_fails_no_valid_command(off):
    machine = type("Keys", (Sql,), {"migrations": [KEYS]})(":memory:")
    orphan = f"pragma defer_foreign_keys = 2; insert into c values (1); pragma defer_foreign_keys = {off}"
    with pytest.raises(sqlite3.IntegrityError):
        machine.script(orphan)
    machine.script(f"{orphan}; insert into p values (1)")
    assert machine.rows("select * from c") == [(1,)]
    machine.careless(["insert into c values (2)"])
    assert machine.rows("select * from c") == [(1,)]
