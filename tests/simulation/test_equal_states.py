"""``check_machine`` and the simulator take the same machines, and agree on which states are equal."""

import itertools
import json
import sqlite3
import tempfile
from contextlib import ExitStack, closing
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from unittest import mock

import pytest

from tests.support.box_office import BoxOffice, Hold
from tests.support.extent import extent
from trio_raft import StateMachine
from trio_raft.testing import InvariantViolation, MachineCheckFailed, OwnStorage, check_machine

pytestmark = pytest.mark.filterwarnings("ignore:check_machine did not check other hash seeds")

NAMES = ["ann", "bob", "cy"]


def tickets(code="length(:name)", schema="", *, default="0", snapshots=True):
    """A class that stores the SQL expression ``code`` with each name."""

    class Tickets(StateMachine[str, None]):
        def __init__(self, storage):
            self.storage = storage
            is_open = isinstance(storage, sqlite3.Connection)
            self.db = storage if is_open else sqlite3.connect(storage, check_same_thread=False)
            self.db.executescript(f"""
                pragma synchronous = off;
                create table if not exists tickets (name primary key, code, made default ({default}));
                create table if not exists raft as select 0 applied;
                {schema}
            """)

        def node_closed(self):
            if self.db is not self.storage:
                self.db.close()

        def applied_index(self):
            return self.db.execute("select applied from raft").fetchone()[0]

        def apply(self, entry):
            with self.db:
                self.db.execute("update raft set applied = ?", (entry.index,))
                values = {"name": entry.command, "time": entry.time}
                self.db.execute(f"replace into tickets (name, code) values (:name, {code})", values)

    class WithSnapshots(Tickets):
        def snapshot(self):
            return [json.dumps(self.db.execute("select * from tickets").fetchall()).encode()]

        def restore(self, state):
            with self.db:
                self.db.execute("update raft set applied = ?", (state.index,))
                self.db.execute("delete from tickets")
                self.db.executemany("insert into tickets values (?, ?, ?)", json.loads(b"".join(state)))

    return WithSnapshots if snapshots else Tickets


def check(machine, commands):
    """Without other processes, which take seconds: they cannot import a partial."""
    check_machine(machine if isinstance(machine, OwnStorage) else partial(machine), commands)


@pytest.fixture(autouse=True)
def no_files_are_left(tmp_path_factory, monkeypatch):
    directory = tmp_path_factory.mktemp("temporary")
    monkeypatch.setattr(tempfile, "tempdir", str(directory))
    yield
    assert list(directory.iterdir()) == []


WAYS = ["path", "own connection", *extent([], ["own path"]), "own text", "no argument"]


@pytest.fixture(params=WAYS)
def on_storage(request, tmp_path):
    """Each way to give machines of a class their storage."""
    paths = (tmp_path / f"{number}.db" for number in itertools.count())
    with ExitStack() as stack:

        def connect():
            return stack.enter_context(closing(sqlite3.connect(":memory:")))

        def closed_later(kind):
            def make(storage):
                machine = kind(storage)
                stack.callback(machine.node_closed)
                return machine

            return make

        yield {
            "path": lambda kind: kind,
            "own connection": lambda kind: OwnStorage(kind, connect),
            "own path": lambda kind: OwnStorage(closed_later(kind), lambda: next(paths)),
            "own text": lambda kind: OwnStorage(closed_later(kind), lambda: str(next(paths))),
            "no argument": lambda kind: lambda: closed_later(kind)(next(paths)),
        }[request.param]


async def write(cluster, count=8):
    client = cluster.client(session_lifetime=60)
    for number in range(count):
        await client.propose(f"name {number}")


@pytest.mark.real_clock
@pytest.mark.parametrize("on_storage", extent(["no argument"], WAYS), indirect=True)
async def test_paths_and_indexes_are_no_part_of_the_state(raft_cluster, on_storage):
    """Both pass a correct machine, although each has another path, and a snapshot may end at a no-op (S8)."""
    machine = on_storage(tickets())
    check(machine, NAMES)
    async with raft_cluster(machine) as cluster:
        await write(cluster)
        await cluster.restart((await cluster.wait_leader()).node_id, disk="wiped")
        leader = await cluster.wait_leader()
        await leader.snapshot()


@pytest.mark.real_clock
@pytest.mark.gate_cases(2)
@pytest.mark.parametrize("snapshots", [True, False])
async def test_rows_that_differ_are_found(raft_cluster, on_storage, snapshots):
    """Both name the row, also if no result and no snapshot shows it."""
    machine = on_storage(tickets("random()", snapshots=snapshots))
    with pytest.raises(MachineCheckFailed, match=r"(?s)tickets\['ann'\]\.code.*SQLite, random\(\)"):
        check(machine, NAMES)
    with pytest.raises(InvariantViolation, match=r"tickets\['name 0'\]\.code"):
        async with raft_cluster(machine) as cluster:
            await write(cluster)


async def test_index_may_be_the_key_of_its_row(raft_cluster):
    """A snapshot that ends at a no-op has a higher index than the last command (S8)."""
    schema = "create table if not exists marks (applied primary key); insert or ignore into marks select * from raft;"
    schema += "create trigger if not exists t after update on raft begin update marks set applied = new.applied; end;"
    async with raft_cluster(tickets(schema=schema), size=1) as cluster:
        await write(cluster, 2)
        await cluster.restart("n1")
        await (await cluster.wait_leader()).snapshot()


async def test_snapshot_that_forgets_rows_is_found(raft_cluster):
    audit = """
        create table if not exists audit (name);
        create trigger if not exists audits after update on raft begin insert into audit values ('a'); end;
    """
    with pytest.raises(InvariantViolation, match=r"(?s)does not hold the state.*audit\["):
        async with raft_cluster(tickets(schema=audit)) as cluster:
            await write(cluster)


@pytest.mark.real_clock
async def test_eq_leaves_rows_out(raft_cluster):
    class Local(tickets("random()")):
        def names(self):
            return self.db.execute("select name from tickets order by name").fetchall()

        def __eq__(self, other):
            return self.names() == other.names()

        __hash__ = None

    check(Local, NAMES)
    async with raft_cluster(Local) as cluster:
        await write(cluster)


async def test_dataclass_with_a_path_and_a_connection_for_each_call(raft_cluster):
    """Its ``__eq__`` compares paths, so its files decide."""

    @dataclass
    class Names(StateMachine[str, None]):
        path: Path

        def apply(self, entry):
            with closing(sqlite3.connect(self.path)) as db:
                db.executescript("pragma synchronous = off; create table if not exists names as select random() code")

    with pytest.raises(InvariantViolation, match=r"different rows.*\n  names\[0\]\.code"):
        async with raft_cluster(Names) as cluster:
            await write(cluster, 1)


async def test_own_database_survives_faults(raft_cluster):
    """A member's files outlast its crash, but not its disk (S8)."""
    async with raft_cluster(BoxOffice) as cluster:
        client = cluster.client(session_lifetime=60)
        for number in range(7):
            await client.propose(Hold(f"A{number}", "ann", 1 + number))
        path = cluster.machines["n1"].path
        await cluster.restart("n1", "n2")
        assert cluster.machines["n1"].path == path
        assert cluster.machines["n1"].applied_index() > 0
        await cluster.restart("n3", disk="wiped")
        assert cluster.machines["n3"].applied_index() == 0
        await client.propose(Hold("B", "bob"))


@pytest.mark.soak
async def test_crash_loses_what_was_not_committed(raft_cluster):
    """Neither ``node_closed`` nor a lock outlasts the process (S8)."""

    class CommitsAtTheEnd(tickets(snapshots=False)):
        def apply(self, entry):
            self.db.execute("update raft set applied = ?", (entry.index,))

        def node_closed(self):
            self.db.commit()

    starts = []

    def make(path):
        machine = CommitsAtTheEnd(path)
        starts.append(machine.applied_index())
        return machine

    async with raft_cluster(make, size=1) as cluster:
        await write(cluster, 2)
        await cluster.restart("n1")
    assert set(starts) == {0}


@pytest.mark.real_clock
@pytest.mark.parametrize("snapshots", extent([True], [True, False]))
async def test_schema_may_record_when_it_was_made(raft_cluster, snapshots):
    times = "strftime('%Y-%m-%d %H:%M:%f'), strftime('%H:%M:%f'), strftime('%s') + strftime('%f') / 100, julianday()"
    schema = f"create table if not exists migrations as select {times};"
    machine = tickets(schema=schema, snapshots=snapshots)
    check(machine, NAMES)
    async with raft_cluster(machine) as cluster:
        await write(cluster)


def after_each_command(statement):
    return f"create trigger if not exists t after update on raft begin {statement}; end;"


@pytest.mark.gate_cases(1)
@pytest.mark.parametrize("first", extent(["1000000000", "'1970-01-01'"], ["1000000000", "2400000", "'1970-01-01'"]))
async def test_constant_that_looks_like_a_time_is_state(raft_cluster, first):
    schema = f"create table if not exists bank as select {first} total;"
    schema += after_each_command("update bank set total = random()")
    with pytest.raises(InvariantViolation, match=r"bank\[0\]\.total"):
        async with raft_cluster(tickets(schema=schema, snapshots=False)) as cluster:
            await write(cluster, 1)


@pytest.mark.real_clock
@pytest.mark.parametrize(
    "schema",
    [
        "create virtual table if not exists words using fts5(word);",
        "create virtual table if not exists unreadable using fts5(word, content=missing);",
    ],
)
def test_virtual_table_hides_no_other_table(schema):
    schema += "create table if not exists words_seen (code);"
    schema += after_each_command("insert into words_seen values (random())")
    with pytest.raises(MachineCheckFailed, match=r"words_seen\[0\]\.code"):
        check(tickets(schema=schema, snapshots=False), NAMES)


@pytest.mark.real_clock
def test_rows_with_a_null_key_hide_no_others():
    schema = "create table if not exists codes (name text primary key, code);"
    schema += after_each_command("insert into codes values (null, random() / 2), (null, x'00')")
    with pytest.raises(MachineCheckFailed, match=r"codes\[0\]\.code"):
        check(tickets(schema=schema, snapshots=False), NAMES)


@pytest.mark.soak
async def test_rollback_may_leave_tables_and_columns(raft_cluster):
    """The rows that all members have are still compared (S8)."""
    old = tickets(snapshots=False)

    async def roll_back(new):
        async with raft_cluster(old) as cluster:
            await cluster.deploy(new, "n1")
            await write(cluster, 1)
            db = cluster.machines["n1"].db
            await cluster.until(lambda: db.execute("select * from tickets").fetchall(), "n1 has the row")
            await cluster.deploy(old, "n1")

    schema = "create table if not exists totals as select 0 total; alter table tickets add column note;"

    class Expands(old):
        def __init__(self, storage):
            super().__init__(storage)
            self.db.executescript(schema)

    await roll_back(Expands)
    with pytest.raises(InvariantViolation, match=r"tickets\['name 0'\]\.code"):
        await roll_back(tickets("0", snapshots=False))


@pytest.mark.real_clock
@pytest.mark.soak
async def test_odd_attributes_do_no_harm(raft_cluster):
    """A mock, a closed connection, and converters that make objects without ``__eq__``."""
    mailer = mock.Mock()

    class Odd(StateMachine[str, None]):
        def __init__(self):
            self.mailer = mailer
            self.closed = sqlite3.connect(":memory:")
            self.closed.close()
            self.db = sqlite3.connect(":memory:", detect_types=sqlite3.PARSE_DECLTYPES)
            self.db.text_factory = bytes
            self.db.execute("create table names (name odd)")
            stack.callback(self.db.close)

        def apply(self, entry):
            self.db.execute("insert into names values (?)", (entry.command,))

    with ExitStack() as stack, mock.patch.dict(sqlite3.converters, ODD=lambda _: object()):
        check(Odd, NAMES)
        async with raft_cluster(Odd) as cluster:
            await write(cluster)


@pytest.mark.real_clock
def test_snapshot_may_be_the_whole_database():
    class Serialized(tickets(schema="create virtual table if not exists words using fts5(word);")):
        def snapshot(self):
            return [self.db.serialize()]

        def restore(self, state):
            self.db.deserialize(b"".join(state))

    check(lambda: Serialized(":memory:"), NAMES)


@pytest.mark.real_clock
def test_path_that_a_command_sets_is_state():
    class Shell(StateMachine[str, None]):
        directory = Path("/")

        def apply(self, entry):
            self.directory /= entry.command

        def snapshot(self):
            return [b""]

        def restore(self, _state):
            pass

    with pytest.raises(MachineCheckFailed, match=r"does not hold the whole state.*\n  directory"):
        check(Shell, NAMES)


# ------------------------------------------------------------------------------------ SQLite's clock

TRIGGER = "create trigger if not exists t after insert on tickets begin update tickets set made = current_date; end;"


@pytest.mark.gate_cases(4)
@pytest.mark.real_clock
@pytest.mark.parametrize(
    "machine",
    [
        *map(tickets, ["current_timestamp", "CURRENT_DATE", "current_time", "date('now')", "time('NOW', '+1 day')"]),
        *map(tickets, ["time()", "strftime('%Y')", "strftime('%s', 'now')", "julianday('now') > 2461500"]),
        tickets(default="current_timestamp"),
        tickets(default="date('now')"),
        tickets(schema=TRIGGER),
        tickets(schema=f"pragma trusted_schema = off; {TRIGGER}"),
    ],
)
def test_clock_of_sqlite_is_found(machine):
    with pytest.raises(MachineCheckFailed, match=r"(?s)command 1 of 3.*uses a clock.*In SQLite"):
        check(machine, NAMES)


@pytest.mark.real_clock
def test_clock_is_found_however_the_machine_connects(on_storage):
    with pytest.raises(MachineCheckFailed, match="uses a clock"):
        check(on_storage(tickets("date('now')")), NAMES)
    assert sqlite3.connect.__module__ == "_sqlite3"


@pytest.mark.real_clock
def test_dates_from_the_entry_pass():
    """The replaced functions give SQLite's results, also in an index and a schema that is not trusted."""
    schema = "pragma trusted_schema = off; create index if not exists days on tickets (date(code));"

    class Dates(tickets("datetime(:time, 'unixepoch', 'start of year')", schema)):
        def apply(self, entry):
            super().apply(entry)
            found = self.db.execute("select code, date(null), strftime('now', 0) from tickets").fetchone()
            assert found == ("2027-01-01 00:00:00", None, "now")

    check(Dates, NAMES)


@pytest.mark.real_clock
def test_machine_may_replace_the_clock_itself():
    class LogTime(tickets(default="current_timestamp")):
        def apply(self, entry):
            self.db.create_function("current_timestamp", 0, lambda: entry.time)
            super().apply(entry)

    check(LogTime, NAMES)
