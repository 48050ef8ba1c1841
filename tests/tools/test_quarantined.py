"""The tools on quarantined directories, and on those of two clusters with one id."""

from contextlib import closing

import pytest

from tests.storage.support import commands, save
from trio_raft import FileLogStore, RecoveryRefused, recovery
from trio_raft.__main__ import main
from trio_raft._server.notes import NotesFile
from trio_raft.abc import SaveBootstrap, SaveVote, StoreIdentity


@pytest.fixture
def directory(tmp_path):
    def make(name, *, term, founders=("n1", "n2", "n3"), problem=""):
        with closing(FileLogStore(tmp_path / name, segment_bytes=1 << 20)) as store:
            store.open(StoreIdentity("c", name, name), memory_bytes=0)
            save(store, SaveBootstrap({each: each for each in founders}, done=True), SaveVote(term, None))
            save(store, commands(1, 3, term=term))
            if problem:
                NotesFile(store, "quarantine", name).replace([problem])
        return tmp_path / name

    return make


@pytest.mark.parametrize("problem", ["", "second cluster"])
def test_two_origins_are_not_compared(directory, tmp_path, problem):
    """Only the operator can choose, whether or not the clusters have met (O3)."""
    both = directory("n1", term=5, founders=["n1"], problem=problem), directory("n2", term=1)
    target = {"to": tmp_path / "new", "node_id": "n1", "cluster_id": "d", "accept_data_loss": True}
    with pytest.raises(RecoveryRefused, match=r"one has .*n1.*another has .*n2"):
        recovery.recover(both, **target)
    assert recovery.recover(both, **target, survivor=both[1]).created.last.term == 1


def test_quarantine_is_shown_and_passed_over(directory, capsys):
    """A quarantined server is neither preferred nor part of a majority, but its data can be recovered (O4)."""
    bad, good = directory("n1", term=5, problem="diverged"), directory("n2", term=1)
    for command in ("inspect", "verify"):
        assert main(["log", command, str(bad)]) == 1
        assert "QUARANTINED: diverged" in capsys.readouterr().out
    assert main(["recover", str(bad), str(good)]) == 0
    output = capsys.readouterr().out
    assert "QUARANTINED: diverged" in output
    assert f"best survivor: {good}" in output
    assert "No recovery is needed" not in output
    assert recovery.propose(recovery.survey([bad])).directory == bad
