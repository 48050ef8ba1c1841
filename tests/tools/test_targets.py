"""Volumes as targets of the commands, and the settings that the commands print."""

import os
import tomllib

import pytest

from trio_raft import StorageError
from trio_raft.__main__ import main
from trio_raft._recovery.targets import filling
from trio_raft._storage.files import STAGING_NAME, OsFiles
from trio_raft.recovery import inspect_log

IDS = ["--node-id", "n1", "--cluster-id"]


@pytest.fixture
def volume(tmp_path, monkeypatch):
    monkeypatch.setenv("HOME", str(tmp_path))
    (tmp_path / "volume/lost+found").mkdir(parents=True)
    return tmp_path / "volume"


def test_recover_into_a_volume(volume):
    """The directory is filled, not replaced, and only once."""
    before = volume.stat()
    recover = ["recover", "~/old", "--to=~/volume", *IDS, "new", "--accept-data-loss"]
    assert [main(["init", "~/old", *IDS, "old"]), main(recover), main(recover)] == [0, 0, 1]
    assert inspect_log("~/volume", verify=True).cluster_id == "new"
    assert os.path.samestat(before, volume.stat())
    assert not (volume / STAGING_NAME).exists()


def test_failure_leaves_no_data_in_the_volume(volume):
    """Files that were moved up already are removed again."""

    class Failing(OsFiles):
        def rename(self, path, target):
            super().rename(path, target)
            if target.name == "file":
                raise OSError("the disk fails")

    with pytest.raises(StorageError), filling(Failing(), volume) as staging:
        (staging / "file").touch()
    assert sorted(each.name for each in volume.rglob("*")) == ["lost+found", STAGING_NAME]


def test_half_filled_volume_is_not_opened(volume, capsys):
    """After a crash some files may be missing, so the log store refuses the directory."""
    (volume / STAGING_NAME).mkdir()
    assert main(["init", str(volume), *IDS, "c"]) == 2
    assert "was interrupted" in capsys.readouterr().err


@pytest.mark.parametrize(
    ("arguments", "key", "value"),
    [
        (["init", "~/volume", *IDS, 'a "b" \\n 🙂'], "cluster_id", 'a "b" \\n 🙂'),
        (["certificates", "~/volume", "db1.example=::1"], "members", {"db1.example": "[::1]:7101"}),
    ],
)
def test_printed_toml(volume, capsys, arguments, key, value):
    """The printed settings read back as what was given."""
    assert main(arguments) == 0
    lines = [line for line in capsys.readouterr().out.splitlines() if " = " in line]
    assert tomllib.loads("\n".join(lines))[key] == value


@pytest.mark.parametrize("node_id", ["client", "a\nb", "n" * 1001])
def test_id_that_cannot_work(tmp_path, node_id):
    """No directory is made for a node that could not start."""
    assert main(["init", str(tmp_path / "new"), "--node-id", node_id, "--cluster-id", "c"]) == 2
    assert not (tmp_path / "new").exists()
