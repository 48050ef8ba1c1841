"""What a restore, a recovery or an import leaves in its target if it fails, and what a repeated one does there."""

import shutil
import sqlite3
from contextlib import closing
from pathlib import Path

import pytest

import trio_raft.recovery
from tests.tools.support import add_snapshot, contents, is_only_reserved, simple_directory
from trio_raft.__main__ import main
from trio_raft._recovery.targets import MOVED_NAME, filling
from trio_raft._storage.files import STAGING_NAME, OsFiles

pytestmark = pytest.mark.usefixtures("shared_parser")

NEW = "--node-id n1 --cluster-id shop2"
LEDGER = f"--machine {__name__}:Ledger"
RESTORE = f"snapshot restore backup {NEW}"
RECOVER = f"recover old --accept-data-loss {NEW}"
IMPORT = f"import old.db {LEDGER} --migrations 1 {NEW}"


class Ledger(trio_raft.ReplicatedSQLite):
    migrations = ("create table sales (id integer primary key)",)


def run(command, to="n1"):
    return main([*command.split(), "--to", to])


@pytest.fixture
def sources(tmp_path, monkeypatch):
    """The working directory has a source for each of the three commands."""
    monkeypatch.chdir(tmp_path)
    shutil.copy(add_snapshot(simple_directory(tmp_path / "old"), 5, 2).name, "backup")
    Path("short").write_bytes(Path("backup").read_bytes()[:-1])
    with closing(sqlite3.connect("old.db")) as db:
        db.execute(Ledger.migrations[0])


@pytest.mark.parametrize("exists", [False, True])
@pytest.mark.parametrize(
    ("command", "right", "wrong"),
    [
        (RESTORE, "backup", "short"),
        (RESTORE, "backup", "missing"),
        (RESTORE, "shop2", "old"),
        (RESTORE, "n1", "client"),
        (RECOVER, "old", "missing"),
        (RECOVER, "--accept-data-loss", ""),
        (RECOVER, "--node-id n1", ""),
        (RECOVER, "old", "old --as-of 99"),
        (IMPORT, "old.db", "backup"),
        (IMPORT, ":Ledger", ":Missing"),
    ],
)
@pytest.mark.usefixtures("sources")
def test_any_failure_reserves_the_target_until_the_command_is_repeated(capsys, command, right, wrong, exists):
    """(O7)"""
    if exists:
        Path("n1").mkdir()
    assert run(command.replace(right, wrong)) != 0
    assert "Nothing was changed" not in capsys.readouterr().err
    assert is_only_reserved("n1")
    assert run(command) == 0
    assert trio_raft.recovery.inspect_log("n1", verify=True).cluster_id == "shop2"
    assert not any("recovery" in name for name in contents(Path("n1")))


@pytest.mark.parametrize("command", [RESTORE, RECOVER, IMPORT])
@pytest.mark.usefixtures("sources")
def test_the_directory_of_a_node_is_left_as_it_is(command):
    """(O7)"""
    before = contents(simple_directory(Path("n1").absolute()))
    assert run(command) == 1
    assert contents(Path("n1")) == before


@pytest.mark.usefixtures("sources")
def test_a_directory_that_has_lost_its_log_is_left_as_it_is():
    """The node's own refusal has the better steps, and it can start again once the log is back."""
    Path("n1").mkdir()
    Path("n1/applied.notes").touch()
    assert run(RESTORE) == 1
    assert [each.name for each in Path("n1").iterdir()] == ["applied.notes"]


@pytest.mark.usefixtures("sources")
def test_a_refusal_deletes_nothing_in_a_directory_with_other_files(capsys):
    Path("n1", STAGING_NAME).mkdir(parents=True)
    Path("n1", MOVED_NAME).write_text("audit.jsonl")
    kept = [Path("n1", name) for name in ("letter", "audit.jsonl", f"{STAGING_NAME}/draft")]
    for path in kept:
        path.touch()
    assert run(RESTORE) == 1
    assert f"remove its subdirectory {STAGING_NAME}" in capsys.readouterr().err
    assert all(path.exists() for path in kept)


@pytest.mark.usefixtures("sources")
def test_the_remains_of_an_older_release_s_command_are_no_obstacle():
    """(O7)"""
    Path("n1.partial").mkdir()
    assert run(RESTORE.replace("backup", "short")) == 1
    assert is_only_reserved("n1")
    assert run(RESTORE) == 0


@pytest.mark.usefixtures("sources")
def test_a_repeated_command_keeps_data_that_was_put_back():
    assert run(RESTORE.replace("backup", "short")) == 1
    shutil.copytree("old", "n1", dirs_exist_ok=True)
    assert run(RESTORE) == 1
    Path("n1", STAGING_NAME).rmdir()
    assert contents(Path("n1")) == contents(Path("old"))


@pytest.mark.usefixtures("sources")
def test_a_repeated_command_follows_no_link():
    before = contents(Path("old"))
    Path("n1").mkdir()
    Path("n1", STAGING_NAME).symlink_to("../old")
    assert run(RESTORE) != 0
    assert contents(Path("old")) == before


@pytest.mark.usefixtures("sources")
def test_a_second_command_does_not_disturb_one_that_runs(capsys):
    with filling(OsFiles(), Path("n1")) as staging:
        (staging / "file").touch()
        assert run(RESTORE) != 0
    assert "is in use" in capsys.readouterr().err
    assert Path("n1/file").exists()
