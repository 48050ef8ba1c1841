"""New code on old tables: a command that lacks its guard is no rejection."""

import dataclasses
import json
import sqlite3
from contextlib import suppress

import pytest
import trio

import trio_raft
from tests.replicated.doubts import lead
from trio_raft._server.machine.rejected_entries import RejectedEntries
from trio_raft.testing import MachineCheckFailed, check_machine

TABLE = """
    create table posts (id integer primary key, title text);
    insert into posts values (0, 'first');
"""
SLUG = """
    alter table posts add column slug text;
    create table tags (name);
    create unique index by_title on posts (title);
    create view titles as select title from posts;
    create trigger kept before delete on posts begin select 1; end;
"""
INSERT = "insert into posts (title, slug) values ('a', 'b')"


class Old(trio_raft.ReplicatedSQLite):
    migrations = [TABLE]

    @trio_raft.command
    def add(self, title: str) -> None:
        self.db.execute("insert into posts (title) values (?)", (title,))

    @trio_raft.command
    def run(self, sql: str) -> None:
        self.db.execute(sql)

    @trio_raft.query
    def titles(self) -> list[str]:
        return [title for (title,) in self.db.execute("select title from posts order by id")]


def new_class(body, migrations=(TABLE, SLUG)):
    class New(Old):
        @trio_raft.command
        def add(self, title: str) -> None:
            body(self.db)

    New.migrations = migrations
    return type("New", (New,), {})


class Unguarded(Old):
    migrations = [TABLE, SLUG]

    @trio_raft.command
    def add(self, title: str) -> None:
        self.db.execute("insert into posts (title, slug) values (?, ?)", (title, title.lower()))


class Guarded(Unguarded):
    @trio_raft.command
    def add(self, title: str) -> None:
        if self.entry.version < 3:
            super(Unguarded, self).add(title)
        else:
            super().add(title)


class WithNewCommand(Old):
    migrations = [TABLE, SLUG]

    @trio_raft.command
    def tag(self, name: str) -> None:
        self.db.execute("insert into tags values (?)", (name,))


def guard_for(kind, command):
    """The version that the command needs, if it fails in version 2."""
    machine = kind(":memory:")
    machine._raft_host().switch_version(trio_raft.Committed(1, 1, None, 0.0, 2))
    entry = trio_raft.Committed(2, 1, command, 0.0, 2)
    try:
        with pytest.raises(trio_raft.Rejected) as caught:
            machine.apply(entry)
        missing = machine._raft_database.missing_guard(entry, caught.value)
    finally:
        machine.node_closed()
    return missing and missing.version


def running(sql):
    return lambda db: db.execute(sql)


def wrapped(db):
    try:
        db.execute(INSERT)
    except sqlite3.Error:
        raise trio_raft.Rejected("it has failed") from None


def wrapped_after_cleaning_up(db):
    db.execute("savepoint mine")
    try:
        db.execute(INSERT)
    except sqlite3.Error as error:
        db.execute("rollback to mine")
        raise ValueError("it has failed") from error


def key_of_row(db):
    db.row_factory = sqlite3.Row
    return db.execute("select * from posts").fetchone()["slug"]


def key_of_dict(db):
    db.row_factory = sqlite3.Row
    return dict(db.execute("select * from posts").fetchone())["slug"]


def computed_key(db):
    db.row_factory = sqlite3.Row
    return db.execute("select * from posts").fetchone()["SLUG".lower()]


def falls_back_and_fails(db):
    try:
        db.execute(INSERT)
    except sqlite3.OperationalError:
        db.execute("insert into posts values (0, 'again')")


def goes_on_and_rejects(db):
    with suppress(sqlite3.OperationalError):
        db.execute(INSERT)
    raise trio_raft.Rejected("for a reason of its own")


@pytest.mark.parametrize(
    "body",
    [
        running(INSERT),
        running("insert into tags values (1)"),
        running("update posts set title = slug"),
        running("insert into posts values (1, 2, 3)"),
        running("insert into posts (title) values (1) on conflict (title) do nothing"),
        running("select * from posts indexed by by_title order by title"),
        running("select * from titles"),
        running("drop trigger kept"),
        lambda db: db.executemany("insert into tags values (?)", [(1,)]),
        lambda db: db.executescript(f"delete from posts; {INSERT}"),
        *(wrapped, wrapped_after_cleaning_up),
    ],
)
def test_a_failure_that_a_later_migration_cures_lacks_a_guard(body):
    kind = new_class(body, [TABLE, "", SLUG, "drop table tags"])
    assert guard_for(kind, kind.add("a")) == 4


@pytest.mark.parametrize(
    "body",
    [
        running("insert into posts (title, slag) values (1, 2)"),
        running("insert into posts (slug, slag) values (1, 2)"),
        running("select json('{') from posts"),
        running("insert into posts values (0, 'again')"),
        lambda _db: {}["title"],
        *(key_of_row, key_of_dict, computed_key, falls_back_and_fails, goes_on_and_rejects),
    ],
)
def test_any_other_failure_stays_a_rejection(body):
    kind = new_class(body)
    assert guard_for(kind, kind.add("a")) is None


def test_a_statement_that_the_caller_has_sent_stays_a_rejection():
    assert guard_for(Unguarded, Unguarded.run(INSERT)) is None


@pytest.mark.real_clock
@pytest.mark.slow
def test_check_machine_names_the_missing_guard():
    with pytest.raises(MachineCheckFailed, match=r"has no column named slug(.|\n)*if self.entry.version < 3"):
        check_machine(Unguarded, [Unguarded.add("a"), Unguarded.add("b")])


@dataclasses.dataclass
class Post:
    id: int
    title: str
    slug: str


def first_post(db, table="posts"):
    db.row_factory = sqlite3.Row
    return db.execute(f"select * from {table}").fetchone()


def unpacks(db):
    _id, _title, _slug = first_post(db)


def wraps_key(db):
    try:
        key_of_dict(db)
    except KeyError:
        raise trio_raft.Rejected("it has failed") from None


def seeded_post(db):
    db.row_factory = sqlite3.Row
    return db.execute("select * from posts where id = 7").fetchone()["title"]


FILLED = "alter table posts add slug text; update posts set slug = title"
SEEDED = f"{FILLED}; insert into posts values (7, 'seeded', 'seeded')"
TRIGGER = "create trigger kept before delete on posts begin select 1; end"
"""A script that only adds needs no guard.  With this it waits, and still writes no row."""
REBUILT = """
    create table new (id integer primary key, slug text not null, title text);
    insert into new select id, title, title from posts;
    drop table posts;
    alter table new rename to posts;
"""


@pytest.mark.real_clock
@pytest.mark.gate_cases(1)
@pytest.mark.slow
@pytest.mark.parametrize(
    ("body", "script"),
    [
        *((body, SLUG) for body in (key_of_row, unpacks, wraps_key)),
        *(pytest.param(body, SLUG, marks=pytest.mark.soak) for body in (key_of_dict, computed_key)),
        pytest.param(lambda db: first_post(db)[2], SLUG, marks=pytest.mark.soak),
        (lambda db: Post(**first_post(db)), SEEDED),
        pytest.param(lambda db: Post(*first_post(db)).slug.upper(), FILLED, marks=pytest.mark.soak),
        (lambda db: key_of_dict(db).upper(), REBUILT),
        (lambda db: key_of_dict(db).upper(), "alter table posts rename title to slug"),
        (lambda db: dict(first_post(db)).get("likes") + 1, f"alter table posts add likes default 0; {TRIGGER}"),
        (lambda db: divmod(*first_post(db), 2), "drop view named; alter table posts drop title"),
        (lambda db: dict(first_post(db, "named"))["id"], "drop view named; create view named as select id from posts"),
    ],
)
def test_check_machine_finds_a_missing_column_however_the_row_is_read(body, script):
    kind = new_class(body, [f"{TABLE} create view named as select 1", script])
    with pytest.raises(MachineCheckFailed, match=r"in version 2: it needs version 3(.|\n)*if self.entry.version < 3"):
        check_machine(kind, [kind.add("a")])


@pytest.mark.real_clock
@pytest.mark.gate_cases(1)
@pytest.mark.slow
@pytest.mark.parametrize(("body", "in_folder"), [(lambda db: db.execute(INSERT), False), (key_of_row, True)])
def test_check_machine_passes_the_subclass_that_it_advises_for_a_pause(body, in_folder, tmp_path):
    (tmp_path / "1_table.sql").write_text(TABLE)
    (tmp_path / "2_slug.sql").write_text(SLUG)
    kind = new_class(body, tmp_path if in_folder else [TABLE, SLUG])
    with pytest.raises(MachineCheckFailed, match="trio-raft pause") as failure:
        check_machine(kind, [kind.add("a")])
    advice = str(failure.value)
    names = {"__name__": __name__, "New": kind}
    exec(advice[advice.index("class Paused") :], names)
    with pytest.warns(UserWarning, match="did not check other hash seeds"):
        check_machine(names["Paused"], [kind.add("a")])


class Careful(Old):
    migrations = [TABLE, SEEDED]

    @trio_raft.command
    def guarded(self) -> str:
        return "" if self.entry.version < 3 else key_of_row(self.db)

    @trio_raft.command
    def new(self) -> str:
        if self.entry.version < 3:
            raise trio_raft.Rejected("not yet")
        return key_of_row(self.db)

    @trio_raft.command
    def lenient(self) -> str:
        return dict(first_post(self.db)).get("slug", "")

    @trio_raft.command
    def broken(self) -> str:
        return first_post(self.db)["slag"]

    @trio_raft.command
    def publish(self) -> None:
        if self.entry.version < 3:
            raise trio_raft.Rejected("not yet")
        self.db.execute("update posts set title = 'published'")

    @trio_raft.command
    def share(self) -> None:
        post = dict(first_post(self.db))
        if post["title"] != "published":
            raise ValueError(f"{post} is a draft")

    @trio_raft.command
    def moved_out_of_json(self) -> str:
        if self.entry.version < 3:
            _id, _title = first_post(self.db)
            return json.loads("{}")["slug"]
        return key_of_row(self.db)

    @trio_raft.command
    def seeded(self) -> str:
        return seeded_post(self.db)

    @trio_raft.command
    def field(self, name: str) -> str:
        return first_post(self.db)[name]


def warnings_about(*commands):
    class Local(Careful):
        """No other process can import it, which saves time."""

    with pytest.warns(UserWarning, match="did not check other hash seeds|only before version 3") as caught:
        check_machine(Local, commands)
    return [each for each in caught if "only before version 3" in str(each.message)]


@pytest.mark.real_clock
@pytest.mark.soak
@pytest.mark.slow
def test_check_machine_passes_commands_that_need_no_further_guard():
    assert not warnings_about(Careful.guarded(), Careful.new(), Careful.lenient(), Careful.broken())


@pytest.mark.real_clock
@pytest.mark.soak
@pytest.mark.slow
def test_check_machine_passes_an_error_that_only_quotes_the_new_column():
    assert not warnings_about(Careful.publish(), Careful.share())


@pytest.mark.real_clock
@pytest.mark.gate_cases(1)
@pytest.mark.slow
@pytest.mark.parametrize("command", [Careful.moved_out_of_json(), Careful.seeded(), Careful.field("slug")])
def test_check_machine_only_warns_if_the_earlier_class_may_fail_too(command):
    assert warnings_about(command)


@pytest.mark.real_clock
@pytest.mark.soak
@pytest.mark.slow
def test_check_machine_finds_a_missing_column_that_stays_empty_in_old_rows():
    class Shouting(Guarded):
        @trio_raft.command
        def shout(self) -> str:
            return dict(first_post(self.db, "posts order by id desc"))["slug"].upper()

    with pytest.raises(MachineCheckFailed, match=r"it needs version 3 \(KeyError"):
        check_machine(Shouting, [Shouting.add("a"), Shouting.shout()])


@pytest.mark.slow
async def test_a_key_error_that_names_a_later_column_halts_nobody(raft_cluster):
    def read(_db):
        return json.loads("{}")["slug"]

    earlier = new_class(read, [TABLE])
    async with raft_cluster(earlier) as cluster:
        await cluster.client().propose(Old.run("select 1"))
        await cluster.deploy(new_class(read), "n1", "n2")
        with pytest.raises(trio_raft.MethodFailed, match="KeyError"):
            await cluster.client().propose(earlier.add("a"))
        for node in cluster.nodes.values():
            assert await node.query(Old.titles()) == ["first"]


@pytest.mark.slow
@pytest.mark.usefixtures("in_format_6")
async def test_a_member_without_the_guard_waits_until_it_has_it(raft_cluster, monkeypatch):
    # A simulated member has no directory to run that command on.
    monkeypatch.setattr(RejectedEntries, "command_for", lambda _, index, term: f"reject {index} of term {term}")
    async with raft_cluster(Old) as cluster:
        await (await cluster.wait_leader()).propose(Old.add("before"))
        await trio.sleep(1)
        cluster.expect_divergence()
        upgraded = next(name for name, node in cluster.nodes.items() if node is not cluster.leader())
        await cluster.deploy(Unguarded, upgraded)
        ticket = await (await cluster.wait_leader()).submit(Old.add("during"))
        await ticket.wait()
        with trio.move_on_after(10), pytest.raises(trio_raft.RaftError):
            await cluster.nodes[upgraded].query(Old.titles())
        [fenced] = [each for each in (await cluster.leader().status()).problems if each.code == "fenced"]
        assert "reject" not in fenced.remedy  # The others have applied the entry.
        [own] = [each for each in cluster.nodes[upgraded].statistics().problems if each.code == "fenced"]
        assert "reject" not in own.remedy  # A member cannot know whether the others have.
        assert own.remedy.startswith("Add the guard")
        await cluster.deploy(Guarded)
        for node in cluster.nodes.values():
            assert await node.query(Old.titles()) == ["first", "before", "during"]


@pytest.mark.soak
@pytest.mark.slow
async def test_a_new_command_without_a_guard_is_rejected_until_the_switch(raft_cluster):
    async with raft_cluster(Old) as cluster:
        await (await cluster.wait_leader()).propose(Old.add("before"))
        await cluster.deploy(WithNewCommand, "n1", "n2")
        await lead(cluster, "n1")
        await trio.sleep(1)
        await cluster.kill("n2")
        await cluster.deploy(WithNewCommand, "n3")
        with pytest.raises(trio_raft.NotDeployed, match="the new code of tag cannot run"):
            await (await cluster.wait_leader()).propose(WithNewCommand.tag("early"))
        await cluster.start("n2")
        await cluster.until(lambda: all(each.state_version == 3 for each in cluster.machines.values()), "the switch")
        await (await cluster.wait_leader()).propose(WithNewCommand.tag("late"))


@pytest.mark.usefixtures("in_format_6")
@pytest.mark.real_clock
@pytest.mark.slow
async def test_a_rebuild_without_the_guard_stops_and_names_it(one_node, config, path):
    async with one_node(Old(path)) as node:
        await node.propose(Old.add("before"))
    path.unlink()
    with pytest.raises(trio_raft.StateMachineError, match=r"Unguarded.add needs version 3 .*entry.version < 3"):
        async with one_node(Unguarded(path)):
            await trio.sleep_forever()
    async with one_node(Guarded(path)) as node:
        assert await node.query(Old.titles()) == ["first", "before"]


@pytest.mark.real_clock
@pytest.mark.slow
async def test_a_lone_node_switches_before_its_first_new_command(one_node, config, path):
    async with one_node(Old(path)) as node:
        await node.propose(Old.add("before"))
    async with trio_raft.open_node(config, Unguarded(path)) as node:
        await node.propose(Unguarded.add("after"))
        assert await node.query(Old.titles()) == ["first", "before", "after"]


@pytest.mark.soak
@pytest.mark.slow
async def test_members_that_all_start_with_the_new_class_switch_before_its_first_command(raft_cluster):
    async with raft_cluster(Old) as cluster:
        await (await cluster.wait_leader()).propose(Old.add("before"))
        await trio.sleep(1)  # All have applied it.
        await cluster.kill(*cluster.ids)
        await cluster.deploy(Unguarded)
        await cluster.start(*cluster.ids)
        await cluster.nodes["n1"].propose(Unguarded.add("after"))
        assert await cluster.nodes["n1"].query(Old.titles()) == ["first", "before", "after"]
        await cluster.deploy(Guarded)  # The simulator ends with a replay of all entries.


@pytest.mark.slow
async def test_a_migration_that_adds_a_forgotten_table_halts_nobody(raft_cluster):
    def tag(db):
        db.execute("insert into tags values ('a')")

    forgetful = new_class(tag, [TABLE])
    async with raft_cluster(forgetful) as cluster:
        for name in cluster.ids:
            with pytest.raises(trio_raft.MethodFailed, match="no such table"):
                await cluster.client().propose(forgetful.add("a"))
            await cluster.nodes[name].barrier()
            await cluster.deploy(new_class(tag), name)
        await cluster.client().propose(forgetful.add("a"))


@pytest.mark.slow
@pytest.mark.usefixtures("in_format_6")
async def test_a_leader_that_halts_hands_over_at_once_and_the_status_says_to_stop(raft_cluster):
    async with raft_cluster(Old) as cluster:
        cluster.expect_divergence()
        await cluster.client().propose(Old.add("before"))
        await cluster.nodes["n1"].barrier()  # Or the new class would halt at that command, before n1 leads.
        await cluster.deploy(Unguarded, "n1")
        if cluster.leader().node_id != "n1":
            await cluster.leader().transfer_leadership("n1")
        async with cluster.nodes["n2"].session() as session:
            with trio.fail_after(1):
                await cluster.nodes["n1"].submit(Old.add("during"))  # The leader will never have its result.
                await session.propose(Old.add("during"))
                await cluster.until(lambda: cluster.nodes["n2"].leader in {"n2", "n3"}, "another member leads")
        remedies = {each.code: each.remedy for each in (await cluster.nodes["n2"].status()).problems}
        assert "Stop the deploy" in remedies["version_held_back"]
        await cluster.deploy(Guarded)
