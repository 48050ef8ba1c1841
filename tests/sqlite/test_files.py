"""The file of a replicated database: whose it is, what happens when it fails, and its snapshots."""

import shutil
import sqlite3
import subprocess
import sys
from contextlib import closing
from pathlib import Path

import attrs
import pytest
import trio

import trio_raft
from tests.sqlite.machines import Bank, Sql, plain_rows, with_migrations
from trio_raft._sqlite.file import owned_file
from trio_raft.testing import ClusterSettings

pytestmark = pytest.mark.real_clock

Blobs = with_migrations("create table t (n integer primary key, data)")
COUNT = Sql.rows("select count(*) from t")


def insert(size):
    return Sql.run("insert into t (data) values (zeroblob(?))", (size,))


async def refusal_of(config, machine):
    with pytest.raises(trio_raft.ConfigurationError) as caught:
        async with trio_raft.open_node(config, machine):
            pass
    return str(caught.value)


@pytest.fixture
async def stored(one_node, path):
    async with one_node(Blobs(path)) as node:
        await node.propose(insert(50_000))


# ------------------------------------------------------------------------------------ whose file it is


@pytest.mark.parametrize(
    ("make", "text"),
    [
        (lambda path: plain_rows(path, "create table theirs (n)"), "the database of another program"),
        (lambda path: path.write_text("a letter\n" * 100), "no SQLite database"),
        (lambda path: Bank(path).open("ada", 1), "written without a node"),
    ],
)
async def test_the_file_of_another_program_is_left_as_it_is(config, path, make, text):
    make(path)
    before = path.read_bytes()
    assert text in await refusal_of(config, Bank(path))
    assert path.read_bytes() == before


async def test_the_file_of_another_cluster_member_or_directory_is_refused(config, path, stored, tmp_path):
    before = path.read_bytes()
    others = {
        "the cluster 'test', not to 'other'": {"cluster_id": "other"},
        "the member 'n1', and 'n2' needs a file": {"node_id": "n2", "members": {"n2": config.members["n1"]}},
        "another data directory": {},
    }
    for number, (text, changes) in enumerate(others.items()):
        other = attrs.evolve(config, data_directory=tmp_path / f"other-{number}", **changes)
        assert text in await refusal_of(other, Blobs(path))
    assert path.read_bytes() == before


async def test_a_node_needs_a_file(config, tmp_path):
    assert "needs Bank in a file" in await refusal_of(config, Bank(":memory:"))
    assert "is no file" in await refusal_of(config, Bank(tmp_path))


@pytest.mark.parametrize("name", ["n1/state.db", "a dir?/#%20é.db"])
async def test_the_file_may_be_anywhere_and_is_private(one_node, tmp_path, name):
    for count in (1, 2):
        async with one_node(Blobs(str(tmp_path / name))) as node:
            await node.propose(insert(1))
            assert await node.query(COUNT) == [(count,)]
    assert (tmp_path / name).stat().st_mode & 0o077 == 0


async def test_a_file_of_a_later_format_is_refused(one_node, path, stored):
    plain_rows(path, "update _trio_raft set format = format + 1")
    with pytest.raises(trio_raft.IncompatibleVersion):
        async with one_node(Blobs(path)):
            pass


@pytest.mark.real_clock
@pytest.mark.slow
def test_the_package_needs_no_sqlite3():
    program = "import sys; sys.modules['sqlite3'] = None; from trio_raft import *; ReplicatedSQLite('unused.db')"
    subprocess.run([sys.executable, "-c", program], check=True)


# ------------------------------------------------------------------------------------ faults of the host


@pytest.fixture
def no_free_space(path, monkeypatch):
    """With it, ``max_page_count`` stands for a full disk."""
    usage = shutil.disk_usage(path.parent)._replace(free=0)
    monkeypatch.setattr(shutil, "disk_usage", lambda _: usage)


@pytest.mark.slow
@pytest.mark.parametrize("is_caught", [False, True])
async def test_a_full_disk_stops_the_node_and_loses_no_logged_command(
    logs_calls, one_node, path, stored, no_free_space, is_caught
):
    class Full(Blobs):
        def connection_opened(self, db):
            db.execute("pragma max_page_count = 30")

    command = Sql.careless(["insert into t (data) values (zeroblob(500000))"]) if is_caught else insert(500_000)
    with pytest.raises(trio_raft.StorageError, match=r"database or disk is full.*Free some space.*stop your writers"):
        async with one_node(Full(path)) as node:
            with pytest.raises(trio_raft.OutcomeUnknown):
                await node.propose(command)
            await trio.sleep_forever()
    async with one_node(Blobs(path)) as node:
        if not logs_calls:  # The command has failed before it had an entry.
            assert await node.query(COUNT) == [(1,)]
            await node.propose(command)
        assert await node.query(COUNT) == [(2,)]


@pytest.mark.gate_cases(1)
@pytest.mark.slow
@pytest.mark.parametrize("place", ["expire", "migration"])
async def test_a_full_disk_is_no_failure_of_a_hook(one_node, path, no_free_space, place):
    fill = "insert into t (data) values (zeroblob(500000))"

    class Filling(Sql):
        migrations = [*Blobs.migrations, fill if place == "migration" else ""]

        def next_expiry(self):
            return None if self.db.execute("select 1 from t").fetchone() else 0.0

        def expire(self, time):
            self.db.execute(fill)

    class Full(Filling):
        def connection_opened(self, db):
            db.execute("pragma max_page_count = 30")

    with pytest.raises(trio_raft.StorageError, match="database or disk is full"):
        async with one_node(Full(path)):
            await trio.sleep_forever()
    async with one_node(Filling(path)) as node:
        assert await node.propose(Sql.run("select count(*) from t")) == [(1,)]


def damage(path):
    [(page,)] = plain_rows(path, "select rootpage from sqlite_master where name = 't'")
    with path.open("r+b") as file:
        file.seek((page - 1) * 4096)
        file.write(b"\xff" * 100)


@pytest.mark.slow
@pytest.mark.parametrize("statement", ["select 1", "create virtual table words using fts5 (text)"])
async def test_a_damaged_file_is_no_rejection_and_can_be_built_again(logs_calls, one_node, path, stored, statement):
    async with one_node(Blobs(path)) as node:
        await node.propose(Sql.run(statement))
    damage(path)
    command = Sql.careless(["insert into t (data) values (1)"])
    with pytest.raises(trio_raft.StorageError, match=r"malformed.*move it away"):
        async with one_node(Blobs(path)) as node:
            with pytest.raises(OSError, match="malformed"):
                await node.query(COUNT)
            with pytest.raises(trio_raft.SnapshotUnavailable, match=r"damaged|malformed"):
                await node.snapshot()
            with pytest.raises(trio_raft.OutcomeUnknown):
                await node.propose(command)
            await trio.sleep_forever()
    path.unlink()
    async with one_node(Blobs(path)) as node:
        if not logs_calls:  # The command has failed before it had an entry.
            assert await node.query(COUNT) == [(1,)]
            await node.propose(command)
        assert await node.query(COUNT) == [(2,)]


async def test_a_snapshot_does_not_fill_the_disk(one_node, path, stored, monkeypatch):
    usage = shutil.disk_usage(path)._replace(free=path.stat().st_size)
    monkeypatch.setattr(shutil, "disk_usage", lambda _: usage)
    async with one_node(Blobs(path)) as node:
        with pytest.raises(trio_raft.SnapshotUnavailable, match="one copy of the database"):
            await node.snapshot()
        await node.propose(insert(1))


# ------------------------------------------------------------------------------------ snapshots and digests


def test_a_snapshot_has_the_state_of_its_call(path, tmp_path):
    machine, other = Blobs(path), Blobs(tmp_path / "other.db")
    machine.run("insert into t (data) values (zeroblob(3000000))")
    snapshot = machine.snapshot()
    machine.run("delete from t")
    chunks = list(snapshot)
    assert max(map(len, chunks)) <= 1 << 20
    data = b"".join(chunks)
    other.restore(trio_raft.SavedState(9, 1, 2, iter([data[:5], data[5:50], data[50:]])))
    assert other.applied_index() == 9
    other.node_closed()
    assert plain_rows(tmp_path / "other.db", "select length(data) from t") == [(3_000_000,)]
    assert not list(tmp_path.glob("*-snapshot*")) + list(tmp_path.glob("*-restore*"))


@pytest.mark.slow
async def test_a_start_restores_no_snapshot_of_the_present_state(one_node, path, stored):
    async with one_node(Blobs(path)) as node:
        await node.verify()  # Its entry has no command.
        await node.snapshot()
    async with one_node(Blobs(path)) as node:
        assert await node.query(COUNT) == [(1,)]
        assert not [event for _, event in node.recent_events() if isinstance(event, trio_raft.StateRestored)]


@pytest.mark.real_clock
@pytest.mark.soak
@pytest.mark.slow
async def test_a_member_may_stop_while_it_applies_a_recovered_log(config, path, stored, tmp_path, warm_starts):
    command = ["recover", config.data_directory, "--to", tmp_path / "new", "--node-id", "n1", "--cluster-id", "new"]
    await trio.run_process([sys.executable, "-m", "trio_raft", *command, "--accept-data-loss"], capture_stdout=True)
    recovered = attrs.evolve(config, data_directory=tmp_path / "new", cluster_id="new")
    assert "belongs to the cluster 'test'" in await refusal_of(recovered, Blobs(path))
    async with trio_raft.open_node(recovered, Blobs(tmp_path / "new.db")) as node:
        await node.wait_applied(100)
    async with trio_raft.open_node(recovered, Blobs(tmp_path / "new.db")) as node:
        await node.wait_leader()
        assert await node.query(COUNT) == [(1,)]


async def test_the_snapshot_of_another_kind_of_class_is_refused(one_node, config, path):
    class InMemory(trio_raft.Replicated):
        count: int = 0

    async with one_node(InMemory()) as node:
        await node.barrier()
        await node.snapshot()
    assert "not written by this version of trio_raft.ReplicatedSQLite" in await refusal_of(config, Sql(path))


async def test_another_program_reads_the_file_of_a_running_node(one_node, path):
    machine = with_migrations("create table t (at default current_timestamp); create index by_day on t (date(at))")
    async with one_node(machine(path)) as node:
        await node.propose(Sql.run("insert into t default values"))
        with closing(sqlite3.connect(f"{path.as_uri()}?mode=ro", uri=True)) as db:
            db.execute("begin")
            assert db.execute("pragma integrity_check").fetchall() == [("ok",)]
            await node.propose(Sql.run("insert into t default values"))
            await node.snapshot()
            assert db.execute("select count(*) from t").fetchall() == [(1,)]
    assert [each.name for each in path.parent.glob("n1.db*")] == ["n1.db"]


async def test_the_write_ahead_log_shrinks_after_a_long_read(one_node, path, monkeypatch):
    monkeypatch.setattr(owned_file, "LONG_WAL_BYTES", 200_000)
    wal = Path(f"{path}-wal")
    async with one_node(Blobs(path)) as node:
        await node.propose(insert(1))
        with closing(sqlite3.connect(path)) as db:
            db.execute("begin")
            db.execute("select * from t").fetchall()
            await node.propose(insert(1_000_000))
            assert wal.stat().st_size > 1_000_000
        await node.propose(insert(300_000))
        assert wal.stat().st_size < 200_000


@pytest.mark.real_clock
@pytest.mark.gate_cases(1)
@pytest.mark.slow
@pytest.mark.parametrize("change", ["update t set data = 2", "update t set n = 7", "create index extra on t (data)"])
async def test_the_digest_changes_with_the_rows_and_not_with_the_file(one_node, config, path, change):
    async def digest():
        (config.data_directory / "seal.notes").unlink()  # Or the node would undo the edit.
        async with one_node(Blobs(path)) as node:
            return (await node.verify()).digests["n1"]

    async with one_node(Blobs(path)) as node:
        await node.propose(Sql.script("insert into t values (1, 1), (2, zeroblob(9000000)); delete from t where n = 2"))
    first = await digest()
    plain_rows(path, "vacuum")
    assert await digest() == first
    plain_rows(path, change)
    assert await digest() != first


class Pile(trio_raft.StateMachine[bytes, None]):
    def __init__(self):
        self.data = b""

    def apply(self, entry):
        self.data += entry.command

    def snapshot(self):
        return [self.data]

    def restore(self, state):
        self.data = b"".join(state)


async def snapshot_sizes(raft_cluster, machine, command, snapshots):
    async with raft_cluster(machine, ClusterSettings(size=1, snapshots=snapshots)) as cluster:
        node = await cluster.wait_leader()
        for _ in range(100):
            await node.propose(command)
            await trio.sleep(0.1)
        return [event.size for _, event in node.recent_events() if isinstance(event, trio_raft.SnapshotTaken)]


@pytest.mark.gate_cases(1)
@pytest.mark.slow
@pytest.mark.parametrize("entries", [0, 2])
async def test_snapshots_are_spaced_by_the_size_of_the_last_one(raft_cluster, entries):
    snapshots = trio_raft.Snapshots(threshold_entries=entries, threshold_bytes=20_000)
    command = Sql.run("insert into t (data) values (?)", (bytes(10_000),))
    sizes = await snapshot_sizes(raft_cluster, Blobs, command, snapshots)
    assert 4 <= len(sizes) <= 7
    assert sum(sizes) < 2.5 * 100 * 10_000


async def test_a_small_state_in_memory_keeps_its_thresholds(raft_cluster):
    sizes = await snapshot_sizes(raft_cluster, Pile, bytes(1000), trio_raft.Snapshots(threshold_bytes=5000))
    assert len(sizes) == 20
