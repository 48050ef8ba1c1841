"""The index and the rows of a database never part, and a file that may be torn is not served."""

import errno
import importlib
import shutil
import sqlite3
import subprocess
import threading
from contextlib import closing, suppress
from pathlib import Path

import attrs
import pytest
import trio

import trio_raft
from tests.sqlite.machines import plain_rows
from tests.sqlite.mutants import STORAGE_MUTANTS
from trio_raft._sqlite.file.owned_file import OwnedFile
from trio_raft._sqlite.queries.readers import ReadTransaction
from trio_raft._storage.files import OsFiles

pytestmark = pytest.mark.real_clock

REBUILT = "the node builds it again"


class Ledger(trio_raft.ReplicatedSQLite):
    migrations = ["create table balance (n); insert into balance values (0); create table scans (data)"]

    def connection_opened(self, db):
        db.execute("pragma wal_autocheckpoint = 25")

    def meanwhile(self):
        pass

    @trio_raft.command
    def deposit(self) -> None:
        self.db.execute("update balance set n = n + 1")
        self.meanwhile()

    @trio_raft.command
    def scan(self) -> None:
        self.db.execute("insert into scans values (zeroblob(30000))")

    @trio_raft.query
    def balance(self) -> int:
        return self.db.execute("select n from balance").fetchone()[0]


def wal_of(path):
    return Path(f"{path}-wal")


async def fill(node, deposits=1):
    """Enough for a checkpoint."""
    for command in [Ledger.deposit()] * deposits + [Ledger.scan()] * 4:
        await node.propose(command)


async def balance_after_start(one_node, path, kind=Ledger):
    async with one_node(kind(path)) as node:
        return await node.query(Ledger.balance())


class Kill:
    """What a kill would leave now.  Another process copies, because closing a file would release SQLite's locks."""

    def __init__(self, directory, tmp_path_factory):
        self.directory = directory
        self.image = tmp_path_factory.mktemp("killed")
        self.is_copying = threading.Lock()

    def excluding(self, function):
        """The function, which now waits while a copy is made."""

        def between_copies(*arguments):
            with self.is_copying:
                return function(*arguments)

        return between_copies

    async def take(self, node):
        async with node._server.machine_thread.turn:
            self.take_now()

    def take_now(self):
        with self.is_copying:
            # A snapshot's temporary database comes and goes in another thread, and a start only removes it.
            paths = [path for path in self.directory.iterdir() if "-snapshot" not in path.name]
            subprocess.run(["cp", "-a", *paths, self.image], check=True)

    def go_back(self):
        shutil.rmtree(self.directory)
        shutil.copytree(self.image, self.directory, ignore=shutil.ignore_patterns("*-shm", "*.sock*"))


@pytest.fixture
def kill(tmp_path, tmp_path_factory, monkeypatch):
    kill = Kill(tmp_path, tmp_path_factory)
    # The node prepares segments in the background, and cp fails for a file that it has listed but cannot find.
    for name in ("rename", "remove"):
        monkeypatch.setattr(OsFiles, name, kill.excluding(getattr(OsFiles, name)))
    return kill


# ------------------------------------------------------------------------------------ how a node ends


@pytest.mark.slow
@pytest.mark.parametrize("error", [ImportError, OSError(errno.EIO, "I/O error"), MemoryError, SystemExit])
@pytest.mark.usefixtures("in_format_6")
async def test_a_command_at_which_a_member_stopped_is_applied_after_its_restart(one_node, path, error):
    is_mended = threading.Event()

    class Sick(Ledger):
        def meanwhile(self):
            if self.balance() == 2 and not is_mended.is_set():
                raise error

    with pytest.raises((trio_raft.StateMachineError, SystemExit)):
        async with one_node(Sick(path)) as node:
            await node.query(Ledger.balance())
            for _ in range(3):
                node.submit_nowait(Ledger.deposit())
            await trio.sleep_forever()
    is_mended.set()
    assert await balance_after_start(one_node, path, Sick) == 3


@pytest.mark.usefixtures("in_format_6")
async def test_an_expiry_at_which_a_member_stopped_runs_after_its_restart(one_node, path):
    class Expiring(Ledger):
        module = "not_installed"

        def next_expiry(self):
            return 1.0 if self.balance() == 1 else None

        def expire(self, time):
            self.db.execute("update balance set n = 10")
            importlib.import_module(self.module)

    with pytest.raises(trio_raft.StateMachineError):
        async with one_node(Expiring(path)) as node:
            node.submit_nowait(Ledger.deposit())
            await trio.sleep_forever()
    Expiring.module = "decimal"
    async with one_node(Expiring(path)) as node:
        assert await node.query(Ledger.balance()) == 10


@pytest.mark.slow
async def test_a_transaction_that_was_lost_unseen_stops_the_node(one_node, path):
    """The node ignores an error of the last ``next_expiry`` of a batch, with which SQLite may have rolled back."""
    is_mended = threading.Event()

    class Losing(Ledger):
        def next_expiry(self):
            if self.db.in_transaction and self.balance() == 1 and not is_mended.is_set():
                self.db.run("rollback")

        def expire(self, time):
            pass

    with pytest.raises(trio_raft.StorageError, match="it has the state of entry"):
        async with one_node(Losing(path)) as node:
            with pytest.raises(trio_raft.OutcomeUnknown):
                await node.propose(Ledger.deposit())
            await trio.sleep_forever()
    is_mended.set()
    assert await balance_after_start(one_node, path, Losing) == 1


class Buffered(trio_raft.StateMachine[int, None]):
    """Commits only when it is closed."""

    runs_in_thread = True

    def __init__(self, path):
        self.path = path

    def meanwhile(self):
        pass

    def applied_index(self):
        self.db = sqlite3.connect(self.path)
        self.db.execute("create table if not exists entries (position)")
        return self.db.execute("select ifnull(max(position), 0) from entries").fetchone()[0]

    def apply(self, entry):
        self.db.execute("insert into entries values (?)", (entry.index,))
        self.meanwhile()

    def node_closed(self):
        self.db.commit()
        self.db.close()


@pytest.mark.slow
@pytest.mark.parametrize(
    ("kind", "command", "count"),
    [(Ledger, Ledger.deposit(), "select n from balance"), (Buffered, 1, "select count(*) from entries")],
)
@pytest.mark.usefixtures("in_format_6")
async def test_an_abandoned_command_keeps_the_directory_until_it_returns(config, path, kind, command, count):
    has_begun, may_end = threading.Event(), threading.Event()

    class Slow(kind):
        def meanwhile(self):
            has_begun.set()
            may_end.wait()

    slow = Slow(path)
    hasty = attrs.evolve(config, timeouts=attrs.evolve(config.timeouts, close_timeout=0.05))
    try:
        async with trio_raft.open_node(hasty, slow) as node:
            await node.wait_leader()
            await node.submit(command)
            await trio.to_thread.run_sync(has_begun.wait)
        with pytest.raises(trio_raft.DirectoryInUse):
            async with trio_raft.open_node(config, kind(path)):
                pass
    finally:
        may_end.set()
    while True:
        with suppress(trio_raft.DirectoryInUse):
            async with trio_raft.open_node(config, kind(path)) as node:
                await node.wait_leader()
                await node.barrier()
            break
    assert plain_rows(path, count) == [(1,)]


async def test_a_machine_is_asked_and_closed_while_its_node_has_the_directory(one_node, config, path):
    def require_locked():
        store = trio_raft.FileLogStore(config.data_directory, segment_bytes=4096)
        with pytest.raises(trio_raft.DirectoryInUse), closing(store):
            store.open(trio_raft.abc.StoreIdentity("test", "n1", "other"), memory_bytes=0)
        calls.append(True)

    class Watchful(Buffered):
        def applied_index(self):
            require_locked()
            return super().applied_index()

        def node_closed(self):
            require_locked()
            super().node_closed()

    calls = []
    async with one_node(Watchful(path)) as node:
        await node.aclose()
        async with one_node(Buffered(path)):
            assert len(calls) == 2


async def test_a_refused_start_leaves_the_machine_of_the_running_node_open(one_node, path):
    async with one_node(machine := Ledger(path)) as node:
        with pytest.raises(trio_raft.DirectoryInUse):
            async with one_node(machine):
                pass
        await node.propose(Ledger.deposit())
        assert await node.query(Ledger.balance()) == 1


async def test_a_copy_of_the_directory_does_not_get_the_file_of_a_running_node(one_node, config, path, tmp_path):
    assert await balance_after_start(one_node, path) == 0
    copy = attrs.evolve(config, data_directory=shutil.copytree(config.data_directory, tmp_path / "copy"))
    async with one_node(Ledger(path)):
        with pytest.raises(trio_raft.DirectoryInUse, match=r"another node has opened n1\.db"):
            async with trio_raft.open_node(copy, Ledger(path)):
                pass


async def test_the_file_is_released_if_node_closed_forgets_it(one_node, path):
    class Forgetful(Ledger):
        def node_closed(self):
            pass

    async with one_node(machine := Forgetful(path)) as node:
        await node.propose(Ledger.deposit())
    assert await balance_after_start(one_node, path) == 1
    del machine


# ------------------------------------------------------------------------------------ what a start finds


@pytest.fixture
async def killed(one_node, path, kill):
    """With two deposits.  A reader has let the last checkpoint copy the second, but not its index."""
    async with one_node(Ledger(path)) as node:
        await fill(node)
    shutil.copy(path, f"{path}.old")
    plain_rows(path, f"vacuum into '{path}.vacuumed'")
    async with one_node(Ledger(path)) as node:
        await fill(node, deposits=0)
        await node.propose(Ledger.deposit())
        with closing(sqlite3.connect(path)) as reader:
            reader.execute("begin")
            reader.execute("select * from balance")
            await fill(node, deposits=0)
            await kill.take(node)
    kill.go_back()


def cut_wal(path):
    with wal_of(path).open("r+b") as file:
        file.truncate(32 + 4120)


def look_at_older_file(path):
    shutil.copy(f"{path}.old", path)
    plain_rows(path, "select * from balance")


MISHAPS = {
    "an older file that a shell has merged with the wal": look_at_older_file,
    "no wal": lambda path: wal_of(path).unlink(),
    "an empty wal": lambda path: wal_of(path).write_bytes(b""),
    "a short wal": cut_wal,
    "an older file": lambda path: shutil.copy(f"{path}.old", path),
    "a vacuumed file": lambda path: shutil.copy(f"{path}.vacuumed", path),
    "no file": Path.unlink,
}


@pytest.mark.slow
@pytest.mark.parametrize("mishap", MISHAPS)
async def test_a_file_that_may_be_torn_is_built_again(one_node, path, killed, mishap, caplog):
    MISHAPS[mishap](path)
    assert await balance_after_start(one_node, path) == 2
    assert caplog.text.count(REBUILT) == 1
    assert await balance_after_start(one_node, path) == 2
    assert caplog.text.count(REBUILT) == 1
    assert plain_rows(path, "pragma integrity_check") == [("ok",)]


@pytest.mark.slow
@pytest.mark.parametrize(("name", "mishap"), [("lost-wal-trusted", "no wal"), ("old-file-trusted", "an older file")])
async def test_a_mutant_that_trusts_a_torn_file_is_caught(one_node, path, killed, name, mishap, caplog):
    with STORAGE_MUTANTS[name].applied(), pytest.raises(AssertionError):
        await test_a_file_that_may_be_torn_is_built_again(one_node, path, killed, mishap, caplog)
    assert REBUILT not in caplog.text


@pytest.mark.slow
async def test_a_restart_after_a_kill_builds_nothing_again(one_node, path, killed, kill, caplog):
    for _ in range(2):
        async with one_node(Ledger(path)) as node:
            assert await node.query(Ledger.balance()) == 2
            await kill.take(node)
        kill.go_back()
    assert REBUILT not in caplog.text


@pytest.mark.slow
async def test_a_refused_start_and_an_instance_leave_a_killed_file_whole(one_node, config, path, killed, caplog):
    machine = Ledger(path)
    assert machine.balance() == 2
    machine.node_closed()
    with pytest.raises(trio_raft.ConfigurationError, match="another data directory"):
        async with trio_raft.open_node(attrs.evolve(config, data_directory=path.parent / "wrong"), Ledger(path)):
            pass
    assert await balance_after_start(one_node, path) == 2
    assert REBUILT not in caplog.text


@pytest.mark.parametrize("has_wal", [False, True])
async def test_a_checkpoint_that_a_kill_has_cut_short_needs_its_wal(one_node, path, kill, has_wal, caplog, monkeypatch):
    """It copies the pages in order, and so the index before the rows."""
    copy_wal = OwnedFile._copy_wal

    def watched(file, **options):
        kill.take_now()
        return copy_wal(file, **options)

    async with one_node(Ledger(path)) as node:
        await node.propose(Ledger.deposit())
        await node.propose(Ledger.deposit())
        monkeypatch.setattr(OwnedFile, "_copy_wal", watched)
    monkeypatch.undo()
    kill.go_back()
    before, wal = path.read_bytes(), wal_of(path).read_bytes()
    plain_rows(path, "pragma wal_checkpoint")
    path.write_bytes(path.read_bytes()[: 2 * 4096] + before[2 * 4096 :].ljust(path.stat().st_size - 2 * 4096, b"\0"))
    if has_wal:
        wal_of(path).write_bytes(wal)
    assert await balance_after_start(one_node, path) == 2
    assert (REBUILT in caplog.text) != has_wal
    assert plain_rows(path, "pragma integrity_check") == [("ok",)]


@pytest.mark.slow
async def test_a_file_that_is_ahead_of_the_log_is_not_emptied(one_node, config, path, kill, tmp_path_factory):
    assert await balance_after_start(one_node, path) == 0
    old = shutil.copytree(config.data_directory, tmp_path_factory.mktemp("old") / "data")
    async with one_node(Ledger(path)) as node:
        await fill(node)
        await kill.take(node)
    kill.go_back()
    with pytest.raises(trio_raft.ConfigurationError, match="one of them is an older copy"):
        async with trio_raft.open_node(attrs.evolve(config, data_directory=old), Ledger(path)):
            pass
    assert plain_rows(path, "select n from balance") == [(1,)]


# ------------------------------------------------------------------------------------ under a running node


@pytest.mark.slow
@pytest.mark.parametrize(
    "mistake", ["mv n1.db.old n1.db", "cp n1.db.old n1.db", "cp n1.db.vacuumed n1.db", "rm n1.db", "rm n1.db-wal"]
)
async def test_a_file_that_is_replaced_answers_nothing_and_loses_nothing(one_node, path, mistake):
    async with one_node(Ledger(path)) as node:
        await fill(node)
    shutil.copy(path, f"{path}.old")
    plain_rows(path, f"vacuum into '{path}.vacuumed'")
    with pytest.raises(trio_raft.StorageError):
        async with one_node(Ledger(path)) as node:
            await fill(node)
            assert await node.query(Ledger.balance()) == 2
            await trio.run_process(mistake.split(), cwd=path.parent)
            with pytest.raises(OSError, match="removed or replaced"):
                await node.query(Ledger.balance())
            with pytest.raises(trio_raft.SnapshotUnavailable):
                await node.snapshot()
            node.submit_nowait(Ledger.scan())
            await trio.sleep_forever()
    assert await balance_after_start(one_node, path) == 2


@pytest.mark.slow
async def test_a_new_connection_that_finds_no_wal_is_closed(one_node, path):
    """If it has read, it keeps the -shm of the lost WAL, and the next start in this process fails on that."""
    connections = []

    class Reading(Ledger):
        def connection_opened(self, db):
            connections.append(db)  # As the traceback of the query's error does.
            db.execute("select * from sqlite_master").fetchall()
            if held:
                wal_of(path).unlink(missing_ok=True)

    held = []
    with pytest.raises(trio_raft.StorageError):
        async with one_node(Reading(path)) as node:
            await node.propose(Ledger.deposit())
            readers = node.machine._raft_database.readers
            with ReadTransaction(readers) as first, ReadTransaction(readers) as second:  # So no connection is idle.
                held += first, second
                with pytest.raises(OSError, match="removed or replaced"):
                    await node.query(Ledger.balance())
            node.submit_nowait(Ledger.scan())
            await trio.sleep_forever()
    held.clear()
    assert await balance_after_start(one_node, path, Reading) == 1


@pytest.mark.slow
async def test_no_query_passes_while_another_one_checks_an_overwritten_file(one_node, path, monkeypatch):
    has_begun, goes_on, stage_of_main = threading.Event(), threading.Event(), OwnedFile._stage_of_main

    def slowly(file):
        has_begun.set()
        goes_on.wait(30)
        return stage_of_main(file)

    async def require_refusal():
        with pytest.raises(OSError, match="removed or replaced"):
            await node.query(Ledger.balance())

    async with one_node(Ledger(path)) as node:
        await fill(node)
    shutil.copy(path, f"{path}.old")
    with pytest.raises(trio_raft.StorageError):
        async with one_node(Ledger(path)) as node:
            await fill(node)
            await trio.run_process(["cp", f"{path}.old", path])
            monkeypatch.setattr(OwnedFile, "_stage_of_main", slowly)
            async with trio.open_nursery() as nursery:
                nursery.start_soon(require_refusal)
                await trio.to_thread.run_sync(has_begun.wait, 30)
                nursery.start_soon(require_refusal)
                await trio.sleep(0.1)  # Enough for the second one to pass, if it did not wait.
                goes_on.set()
            node.submit_nowait(Ledger.scan())
            await trio.sleep_forever()


async def test_a_checkpoint_of_another_program_stops_nothing(one_node, path):
    async with one_node(Ledger(path)) as node:
        for count in (1, 2):
            await node.propose(Ledger.deposit())
            plain_rows(path, "pragma wal_checkpoint(truncate)")
            assert await node.query(Ledger.balance()) == count


async def checkpoint_in_part(node, path, reader):
    """With a deposit, which the main file gets without its index.  The copy from before has the same index."""
    await trio.run_process(["cp", path, f"{path}.old"])
    await node.propose(Ledger.deposit())
    reader.execute("begin")
    reader.execute("select * from balance")
    await fill(node, deposits=0)


@pytest.mark.slow
async def test_a_file_from_before_a_partial_checkpoint_is_noticed(one_node, path):
    assert await balance_after_start(one_node, path) == 0
    with pytest.raises(trio_raft.StorageError):
        async with one_node(Ledger(path)) as node:
            with closing(sqlite3.connect(path)) as reader:
                await checkpoint_in_part(node, path, reader)
            await trio.run_process(["cp", f"{path}.old", path])
            with pytest.raises(OSError, match="removed or replaced"):
                await node.query(Ledger.balance())
            node.submit_nowait(Ledger.scan())
            await trio.sleep_forever()
    assert await balance_after_start(one_node, path) == 1


@pytest.mark.slow
@pytest.mark.parametrize("is_replaced", [False, True])
async def test_a_start_notices_such_a_file_while_a_reader_keeps_the_shm(one_node, path, is_replaced, caplog):
    """Without one, SQLite forgets what it has copied, and reads all of the WAL again."""
    assert await balance_after_start(one_node, path) == 0
    with closing(sqlite3.connect(path)) as reader:
        async with one_node(Ledger(path)) as node:
            await checkpoint_in_part(node, path, reader)
        reader.rollback()
        if is_replaced:
            await trio.run_process(["cp", f"{path}.old", path])
        assert await balance_after_start(one_node, path) == 1
    assert (REBUILT in caplog.text) == is_replaced


async def test_touching_and_checkpoints_stop_nothing_after_a_partial_checkpoint(one_node, path):
    async with one_node(Ledger(path)) as node:
        with closing(sqlite3.connect(path)) as reader:
            await checkpoint_in_part(node, path, reader)
            await trio.run_process(["touch", path])
            assert await node.query(Ledger.balance()) == 1
            await node.propose(Ledger.deposit())
            reader.rollback()
            reader.execute("begin")
            reader.execute("select * from balance")
            await node.propose(Ledger.scan())
            [(_, frames, copied)] = plain_rows(path, "pragma wal_checkpoint(passive)")
            assert 0 < copied < frames
            assert await node.query(Ledger.balance()) == 2


@pytest.mark.slow
async def test_the_file_may_be_behind_a_link(one_node, path, tmp_path):
    (link := tmp_path / "link.db").symlink_to(path)
    path.touch()
    async with one_node(Ledger(link)) as node:
        await fill(node)
    assert await balance_after_start(one_node, link) == 1
