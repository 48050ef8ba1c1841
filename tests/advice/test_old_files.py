"""A start keeps a database that it must rebuild, until the rebuild has succeeded (S8)."""

import shutil
import sqlite3
from contextlib import closing

import attrs
import pytest
import trio

import trio_raft
from tests.advice.test_deploys import says
from tests.advice.test_refused_rebuilds import (
    FIRST,
    NO_SNAPSHOTS,
    SECOND,
    file_of,
    files_of,
    refusal,
    remove_database,
    require_step_for_file,
    serve,
)
from tests.replicated.conftest import config, short_first_start, until_released, without_syncs
from tests.sqlite.machines import plain_rows
from trio_raft._sqlite import snapshots as copying
from trio_raft._sqlite.file import runtimes
from trio_raft._sqlite.old_file import OldFile

pytestmark = pytest.mark.real_clock

__all__ = ["config", "short_first_start", "without_syncs"]


def totals_in(path):
    with closing(sqlite3.connect(f"{path.as_uri()}?immutable=1", uri=True)) as db:
        return [total for (total,) in db.execute("select total from orders order by id")]


def copies_of(config):
    return [path for path in files_of(config) if "before-rebuild" in path.name]


@pytest.fixture
async def edited(config, in_format_6):
    """The settings of a node whose present code cannot rebuild its file, because the log has calls of other code."""
    config = attrs.evolve(config, snapshots=NO_SNAPSHOTS)
    await serve(config, FIRST, 1)
    await serve(config, SECOND, 1)
    await until_released(config)
    return config


async def rebuild_by_the_runbook(config):
    file_of(config).rename(config.data_directory.with_name("away"))
    await refusal(config, FIRST)
    assert await serve(config, SECOND) == [100, 200]


async def test_after_an_edit_the_present_code_can_rebuild_the_file(config):
    class Shop(FIRST):
        @trio_raft.command
        def order(self, quantity: int) -> None:
            self.db.execute("insert into orders (total) values (200 * ?)", [quantity])

    await serve(config, FIRST, 1)
    async with trio_raft.open_node(config, Shop(file_of(config))) as node:
        await node.propose(Shop.order(1))
        with trio.fail_after(20):
            while not any(config.data_directory.glob("*.snapshot")):  # noqa: ASYNC110  # The event may have passed.
                await trio.sleep(0.01)
    plain_rows(file_of(config), "vacuum")
    assert await serve(config, Shop) == [100, 200]
    await until_released(config)
    assert files_of(config) == [file_of(config)]


async def test_a_restart_without_an_edit_takes_no_snapshot(config):
    for _ in range(2):
        await serve(config, FIRST, 1)
    assert not list(config.data_directory.glob("*.snapshot"))


async def test_a_refused_rebuild_puts_the_file_back_but_never_serves_it(edited):
    file = file_of(edited)
    file.chmod(0o640)
    plain_rows(file, "insert into orders (total) values (7)")
    for _ in range(2):
        text = await refusal(edited, SECOND)
        assert (files_of(edited), totals_in(file), file.stat().st_mode & 0o777) == ([file], [100, 200, 7], 0o640)
    require_step_for_file(text, edited)
    await rebuild_by_the_runbook(edited)


async def test_a_refusal_before_the_replay_puts_the_file_back(config, monkeypatch):
    """Also the SQL that a leader has logged may compute other rows with another SQLite."""
    await serve(config, FIRST, 1, 2)
    await until_released(config)
    plain_rows(file_of(config), "vacuum")
    monkeypatch.setattr(runtimes, "present_runtime", lambda: "SQLite 9.0.0 and Python 3.99")
    with pytest.raises(trio_raft.ConfigurationError, match="may compute other rows"):
        await serve(config, FIRST)
    assert totals_in(file_of(config)) == [100, 200]


async def test_a_real_file_outlasts_a_rebuild_that_began_while_its_volume_was_missing(edited):
    real = file_of(edited).rename(edited.data_directory.with_name("unmounted"))
    await refusal(edited, SECOND)
    remove_database(edited)
    real.rename(file_of(edited))
    await refusal(edited, SECOND)
    assert totals_in(file_of(edited)) == [100, 200]


class Killed(Exception):
    pass


@pytest.mark.gate_cases(1)
@pytest.mark.parametrize("step", ["copy_all_pages", "empty", "the replay"])
async def test_a_kill_during_a_rebuild_keeps_the_rows(edited, monkeypatch, caplog, step):
    def kill(*_):
        raise Killed

    plain_rows(file_of(edited), "vacuum")
    with monkeypatch.context() as patch:
        patch.setattr(OldFile, "put_back", lambda _: None)
        if step != "the replay":
            patch.setattr(copying, step, kill)
        with pytest.raises((Killed, trio_raft.StateMachineError)):
            await serve(edited, SECOND)
    await refusal(edited, SECOND)
    if step == "the replay":
        [copy] = copies_of(edited)
        assert f"Its old rows are in {copy}" in caplog.text
        plain_rows(file_of(edited), "vacuum")  # A half-rebuilt file must not replace the copy.
        await refusal(edited, SECOND)
        assert totals_in(copy) == [100, 200]
    else:
        assert totals_in(file_of(edited)) == [100, 200]
    await rebuild_by_the_runbook(edited)
    await until_released(edited)
    assert not copies_of(edited)


async def test_another_data_directory_leaves_the_copy_alone(edited, monkeypatch):
    plain_rows(file_of(edited), "vacuum")
    monkeypatch.setattr(OldFile, "put_back", lambda _: None)
    await refusal(edited, SECOND)
    file_of(edited).unlink()
    shutil.rmtree(edited.data_directory)
    assert await serve(edited, SECOND, *[1] * 10) == [200] * 10
    assert [totals_in(copy) for copy in copies_of(edited)] == [[100, 200]]


@pytest.mark.parametrize("way_out", ["Free space", "move the file"])
async def test_without_room_for_the_copy_the_file_stays_as_it_is(config, monkeypatch, way_out):
    await serve(config, FIRST, 1)
    plain_rows(file_of(config), "update orders set total = 7")
    usage = shutil.disk_usage(file_of(config))._replace(free=file_of(config).stat().st_size - 1)
    with monkeypatch.context() as patch:
        patch.setattr(shutil, "disk_usage", lambda _: usage)
        for _ in range(2):
            with pytest.raises(trio_raft.StorageError) as caught:
                await serve(config, FIRST)
        says(caught.value, "no room", way_out, "to another disk")
        assert totals_in(file_of(config)) == [7]
        if way_out == "move the file":
            remove_database(config)
            assert await serve(config, FIRST) == [100]
    assert await serve(config, FIRST) == [100]
