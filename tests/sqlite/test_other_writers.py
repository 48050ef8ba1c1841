"""A node stops if another program writes to its database, but lets it read.  A start undoes such a write."""

import _sqlite3
import ctypes
import resource
import shutil
import sqlite3
import sys
from contextlib import closing

import pytest
import trio

import trio_raft
from tests.sqlite.machines import Bank, plain_rows
from trio_raft._sqlite.tools.vacuuming import vacuum
from trio_raft._storage.files import no_progress

pytestmark = pytest.mark.real_clock

FCNTL_PERSIST_WAL = 10


@pytest.fixture(params=["usual", "keeps its wal"])
def sqlite_build(request):
    """The second is like the SQLite of macOS, whose last connection leaves the -wal and the -shm."""
    if request.param == "usual":
        yield
        return
    library = ctypes.CDLL(getattr(_sqlite3, "__file__", None))
    if not hasattr(library, "sqlite3_auto_extension"):
        pytest.skip("this Python hides the functions of its SQLite")

    @ctypes.CFUNCTYPE(ctypes.c_int, ctypes.c_void_p, ctypes.c_void_p, ctypes.c_void_p)
    def keep_wal(db, _error, _routines):
        library.sqlite3_file_control(ctypes.c_void_p(db), b"main", FCNTL_PERSIST_WAL, ctypes.byref(ctypes.c_int(1)))
        return 0

    library.sqlite3_auto_extension(keep_wal)
    yield
    library.sqlite3_cancel_auto_extension(keep_wal)


async def in_other_program(path, *statements):
    program = (
        "import sqlite3, sys; db = sqlite3.connect(sys.argv[1], isolation_level=None); *map(db.execute, sys.argv[2:]),"
    )
    await trio.run_process([sys.executable, "-IS", "-c", program, path, *statements])


async def open_first_account(node):
    """Returns once the leader has no more entries of its own to append.  One of those would notice an edit first."""
    await node.wait_applied(3)  # The record of its migrations follows the leader's no-op and the switch.
    await node.propose(Bank.open("ada", 10))


@pytest.mark.slow
@pytest.mark.parametrize("statement", ["update accounts set balance = 99", "vacuum"])
async def test_no_command_runs_on_edited_rows(one_node, path, statement):
    with pytest.raises(trio_raft.StorageError, match="another program has written to it"):
        async with one_node(Bank(path)) as node:
            await open_first_account(node)
            await in_other_program(path, statement)
            node.submit_nowait(Bank.open("bob", 0))
            await trio.sleep_forever()
    async with one_node(Bank(path)) as node:
        assert await node.query(Bank.balances()) == {"ada": 10}  # A command that has not run is not logged.


async def test_an_edit_just_before_the_close_is_undone(one_node, path):
    async with one_node(Bank(path)) as node:
        await open_first_account(node)
        await in_other_program(path, "update accounts set balance = 99")
    async with one_node(Bank(path)) as node:
        assert await node.query(Bank.balances()) == {"ada": 10}


EDIT = "update accounts set balance = 99"


@pytest.mark.parametrize("script", [EDIT, f"pragma journal_mode = delete; {EDIT}", "drop table accounts", "vacuum"])
async def test_an_edit_of_a_stopped_node_s_file_is_undone(one_node, path, script, caplog, sqlite_build):
    async with one_node(Bank(path)) as node:
        await open_first_account(node)
    with closing(sqlite3.connect(path)) as db:
        db.executescript(script)
    reader = Bank(path)  # An instance without a node must not hide the edit.
    reader.db.execute("select 1")
    reader.node_closed()
    async with one_node(Bank(path)) as node:
        assert await node.query(Bank.balances()) == {"ada": 10}
    assert "by another program while this node was stopped" in caplog.text


@pytest.mark.parametrize("edit", [EDIT, ""])
@pytest.mark.parametrize("way", ["backup", "dump"])
async def test_a_copy_that_sqlite_has_made_gives_the_rows_of_the_log(one_node, path, way, edit):
    async with one_node(Bank(path)) as node:
        await open_first_account(node)
    with closing(sqlite3.connect(path)) as db, closing(sqlite3.connect(f"{path}.copy")) as copy:
        if way == "backup":
            db.backup(copy)
        else:
            copy.executescript("\n".join(db.iterdump()))
        copy.executescript(edit)
    shutil.move(f"{path}.copy", path)
    async with one_node(Bank(path)) as node:
        assert await node.query(Bank.balances()) == {"ada": 10}


async def test_an_edit_is_undone_after_a_close_that_has_found_the_wal_empty(one_node, path, sqlite_build):
    async with one_node(Bank(path)) as node:
        await open_first_account(node)
        await in_other_program(path, "pragma wal_checkpoint(truncate)")
    plain_rows(path, EDIT)
    async with one_node(Bank(path)) as node:
        assert await node.query(Bank.balances()) == {"ada": 10}


@pytest.mark.slow
async def test_a_stopped_node_s_file_may_be_read_touched_moved_and_shrunk(one_node, path, caplog, sqlite_build):
    def move():
        shutil.copyfile(path, f"{path}.copy")
        shutil.move(f"{path}.copy", path)

    def read_without_node():
        reader = Bank(path)
        assert reader.balances()
        reader.node_closed()

    def begin_and_roll_back():
        with closing(sqlite3.connect(path)) as db:
            db.executescript(f"begin; {EDIT}; rollback")

    steps = [path.touch, move, read_without_node, begin_and_roll_back]
    steps += [lambda: plain_rows(path, "select * from accounts"), lambda: vacuum(path, Bank, no_progress)]
    for number, step in enumerate(steps):
        async with one_node(Bank(path)) as node:
            await node.propose(Bank.open(str(number), 0))
        step()
    async with one_node(Bank(path)) as node:
        assert len(await node.query(Bank.balances())) == len(steps)
        assert plain_rows(path, "pragma journal_mode") == [("wal",)]
    assert "builds it again" not in caplog.text


@pytest.mark.slow
async def test_a_node_starts_and_stops_during_a_long_read(one_node, path, caplog, sqlite_build):
    async with one_node(Bank(path)) as node:
        await open_first_account(node)
    with closing(sqlite3.connect(f"{path.as_uri()}?mode=ro", uri=True)) as reader:
        reader.executescript("begin; select * from accounts")
        for name in ("bob", "cy"):
            async with one_node(Bank(path)) as node:
                await node.propose(Bank.open(name, 0))
        assert reader.execute("select count(*) from accounts").fetchall() == [(1,)]
    assert "builds it again" not in caplog.text


async def test_a_vacuum_hides_no_edit(one_node, path):
    async with one_node(Bank(path)) as node:
        await open_first_account(node)
    with closing(sqlite3.connect(path)) as db:
        db.executescript(EDIT)
    vacuum(path, Bank, no_progress)
    async with one_node(Bank(path)) as node:
        assert await node.query(Bank.balances()) == {"ada": 10}


@pytest.mark.slow
async def test_another_program_may_read_and_checkpoint(one_node, path):
    statements = ["select * from accounts", "begin immediate", "vacuum into ':memory:'"]
    statements += [f"pragma wal_checkpoint({mode})" for mode in ("passive", "full", "restart", "truncate")]
    async with one_node(Bank(path)) as node:
        await node.propose(Bank.open("first", 0))
        for statement in statements:
            await in_other_program(path, statement)
            await node.propose(Bank.open(statement, 0))
        assert len(await node.query(Bank.balances())) == 1 + len(statements)


async def test_a_write_that_the_disk_refuses_is_not_taken_for_an_edit(one_node, path):
    """SQLite drops its cache after such an error, as after another program's write."""
    sizes = []

    class Archive(trio_raft.ReplicatedSQLite):
        migrations = ("create table files (data blob)",)

        @trio_raft.command
        def add(self, size: int) -> None:
            sizes.append(size)
            is_full = len(sizes) == 2
            usual = resource.getrlimit(resource.RLIMIT_FSIZE)
            resource.setrlimit(resource.RLIMIT_FSIZE, (4 << 20, usual[1]) if is_full else usual)
            try:
                self.db.execute("insert into files values (zeroblob(?))", [size if is_full else 1])
            finally:
                resource.setrlimit(resource.RLIMIT_FSIZE, usual)

    with pytest.raises(trio_raft.StorageError):
        async with one_node(Archive(path)) as node:
            await node.propose(Archive.add(1))
            node.submit_nowait(Archive.add(100 << 20))
            await trio.sleep_forever()
    async with one_node(Archive(path)) as node:
        await node.propose(Archive.add(0))
    assert sizes.count(1) == 1, "the file was rebuilt from the log"
