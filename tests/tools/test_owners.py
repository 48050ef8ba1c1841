"""Root's commands give their files to the owner of an existing data directory, and give nothing else away."""

import os
import sqlite3
from contextlib import closing

import pytest

from tests.tools.support import add_snapshot, simple_directory
from trio_raft import ReplicatedSQLite
from trio_raft.__main__ import main
from trio_raft._recovery.owners import giving_to_owner
from trio_raft._recovery.targets import filling
from trio_raft._storage.files import OsFiles

pytestmark = pytest.mark.skipif(os.geteuid() != 0, reason="only root can give a file away")

USER, ROOT = (4242, 4343), (0, os.getegid())


class Blog(ReplicatedSQLite):
    migrations = ("create table posts (title text)",)


def owners(*paths):
    return {(path.lstat().st_uid, path.lstat().st_gid) for path in paths}


@pytest.fixture
def data(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    (tmp_path / "data").mkdir()
    os.chown(tmp_path / "data", *USER)
    return tmp_path / "data"


@pytest.mark.parametrize("owner", [USER, ROOT])
@pytest.mark.parametrize("command", ["init", "import", "restore", "recover"])
@pytest.mark.usefixtures("shared_parser")
def test_files_belong_to_the_owner_of_the_directory(data, command, owner):
    os.chown(data, *owner)
    old = simple_directory(data.parent / "old")
    add_snapshot(old, 5, 2)
    with closing(sqlite3.connect("old.db")) as db:
        db.execute(Blog.migrations[0])
    arguments = {
        "init": ["init", "data"],
        "import": ["import", "old.db", "--machine", f"{__name__}:Blog", "--migrations", "1", "--to", "data"],
        "restore": ["snapshot", "restore", str(next(old.glob("*.snapshot"))), "--to", "data"],
        "recover": ["recover", "old", "--to", "data", "--accept-data-loss"],
    }[command]
    assert main([*arguments, "--node-id", "n1", "--cluster-id", "new"]) == 0
    assert owners(*data.rglob("*")) == {owner}


@pytest.mark.usefixtures("shared_parser")
def test_the_owner_can_repeat_what_has_failed_as_root(data):
    assert main(["snapshot", "restore", "missing", "--to", "data", "--node-id", "n1", "--cluster-id", "new"]) != 0
    assert owners(*data.rglob("*")) == {USER}


def test_files_are_given_at_any_depth(data):
    with filling(OsFiles(), data) as staging:
        (staging / "a/b").mkdir(parents=True)
        (staging / "a/b/file").touch()
    assert owners(data / "a", data / "a/b", data / "a/b/file") == {USER}


def test_older_files_and_the_targets_of_links_stay_with_root(data):
    outside = data.parent / "outside"
    for directory in (outside, data / "lost+found"):
        directory.mkdir()
        (directory / "file").touch()
    with giving_to_owner(OsFiles(), data):
        (data / "lost+found").rename(data / "renamed")
        (data / "to-directory").symlink_to(outside)
        (data / "to-file").symlink_to(outside / "file")
        (data / "hard").hardlink_to(outside / "file")
    assert owners(outside, outside / "file", data / "renamed", data / "renamed/file") == {ROOT}


def test_a_link_may_lead_to_the_data_directory(data):
    (data.parent / "link").symlink_to(data)
    with filling(OsFiles(), data.parent / "link") as staging:
        (staging / "file").touch()
    assert owners(data / "file") == {USER}


@pytest.mark.parametrize("has_target", [True, False])
@pytest.mark.usefixtures("shared_parser")
def test_init_follows_no_link_named_lock_in_another_users_directory(data, capsys, has_target):
    outside = data.parent / "outside"
    if has_target:
        outside.write_text("root's")
    (data / "lock").symlink_to(outside)
    assert main(["init", "data", "--node-id", "n1", "--cluster-id", "new"]) != 0
    assert "Delete the link, or run this as the directory's owner" in capsys.readouterr().err
    assert outside.read_text() == "root's" if has_target else not outside.exists()


@pytest.mark.usefixtures("shared_parser")
def test_a_command_that_reads_refuses_that_link_too(data, capsys):
    old = simple_directory(data.parent / "old")
    os.chown(old, *USER)
    (data / "outside").touch()
    (old / "lock").unlink(missing_ok=True)
    (old / "lock").symlink_to(data / "outside")
    assert main(["recover", "old", "--to", "new", "--accept-data-loss", "--node-id", "n1", "--cluster-id", "new"]) != 0
    assert "Delete the link" in capsys.readouterr().err


@pytest.mark.parametrize(("user", "owner"), [(ROOT, ROOT), (USER, USER), (USER, ROOT)])
@pytest.mark.parametrize("lock", [OsFiles.lock, OsFiles.lock_shared])
def test_a_link_named_lock_is_followed_elsewhere(data, monkeypatch, lock, user, owner):
    """``cp -rs`` makes a directory of links."""
    real = data.parent / "real"
    real.touch()
    (data / "lock").symlink_to(real)
    os.chown(data, *owner)
    monkeypatch.setattr(os, "geteuid", lambda: user[0])
    descriptor = lock(OsFiles(), data / "lock")
    is_real = os.path.samestat(real.stat(), os.fstat(descriptor))
    OsFiles().close(descriptor)
    assert is_real
