"""The SQLite of macOS opens connections in defensive mode.  A member with it must behave like any other."""

import _sqlite3
import ctypes
import sqlite3
from contextlib import contextmanager

import pytest

from tests.sqlite.machines import Sql, plain_rows, with_migrations
from tests.sqlite.test_moving_data import (
    FREE_PAGES,
    ROWS,
    SCHEMA,
    application,
    digest_of,
    dump_of,
    export,
    import_file,
    make,
    shared_parser,
)
from trio_raft.__main__ import main

__all__ = ["application", "shared_parser"]

ORDER = "select rowid, type, name, sql from sqlite_master"
SMALL = 200_000


@contextmanager
def defensive_by_default():
    library = ctypes.CDLL(getattr(_sqlite3, "__file__", None))
    if not hasattr(library, "sqlite3_auto_extension"):
        pytest.skip("this Python hides the functions of its SQLite")
    library.sqlite3_db_config.argtypes = [ctypes.c_void_p, ctypes.c_int]

    @ctypes.CFUNCTYPE(ctypes.c_int, ctypes.c_void_p, ctypes.c_void_p, ctypes.c_void_p)
    def on_open(handle, _error, _functions):
        return library.sqlite3_db_config(handle, 1010, 1, None)

    library.sqlite3_auto_extension(on_open)
    try:
        yield
        assert plain_rows(":memory:", "pragma journal_mode = off") == [("memory",)], "other connections keep the mode"
    finally:
        library.sqlite3_cancel_auto_extension(on_open)


@pytest.mark.real_clock
@pytest.mark.slow
@pytest.mark.parametrize("way", ["snapshot", "vacuum"])
async def test_free_pages_go_and_the_schema_keeps_its_order(application, one_node, path, way):
    with defensive_by_default():
        async with one_node(application.App(path)) as node:
            await node.propose(Sql.script(ROWS + FREE_PAGES))
            before = await node.query(Sql.rows(ORDER)), await digest_of(node)
            await node.snapshot()
        if way == "vacuum":
            assert main(["vacuum", str(path), "--machine", "app:App"]) == 0
        else:
            path.unlink()
        async with one_node(application.App(path)) as node:
            assert (await node.query(Sql.rows(ORDER)), await digest_of(node)) == before
    assert path.stat().st_size < SMALL


@pytest.mark.parametrize("settings", ["", "pragma page_size = 1024; pragma journal_mode = wal;"])
def test_import_and_export_leave_out_free_pages(tmp_path, settings):
    make("old.db", settings + SCHEMA + ROWS + FREE_PAGES)
    with defensive_by_default():
        assert (import_file("old.db"), export()) == (0, 0)
    assert (tmp_path / "backup").stat().st_size < SMALL
    assert dump_of("plain.db") == dump_of("old.db")
    assert plain_rows("plain.db", "pragma journal_mode") == [("delete",)]


def test_a_migration_may_have_a_temporary_sequence():
    with defensive_by_default():
        machine = with_migrations("create temp table t (id integer primary key autoincrement)")(":memory:")
        assert machine.rows("select name from temp.sqlite_master") == []


def test_a_command_may_write_what_it_may_on_other_members():
    with defensive_by_default():
        machine = with_migrations(SCHEMA + ROWS)(":memory:")
        assert machine.run("delete from search_docsize where id = 5 returning id") == [(5,)]
        with pytest.raises(sqlite3.OperationalError, match="may not be modified"):
            machine.run("delete from sqlite_master")
