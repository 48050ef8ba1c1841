"""The costly steps of ``trio_raft.testing`` that most tests leave to ``make soak``."""

import pytest

from tests.support.extent import SOAK
from trio_raft.testing import _final_check
from trio_raft.testing._machine_check import check


def shorten_final_check(monkeypatch):
    """Leave the idle seconds of the final check to ``make soak``.  They cost as much as a typical scenario.

    The cluster must still agree, serve, and have everything on its disks.  That it holds no more elections is checked
    after each random run.
    """
    if not SOAK:
        monkeypatch.setattr(_final_check, "SETTLE_HEARTBEAT_TIMEOUTS", 0.0)
    skip_stable_term(monkeypatch)


def skip_stable_term(monkeypatch):
    """Leave only the wait for further elections to ``make soak``.  Members still get time to compare their digests."""
    if not SOAK:
        monkeypatch.setattr(_final_check, "STABLE_ELECTION_TIMEOUTS", 0.0)


@pytest.fixture
def one_hash_seed(monkeypatch):
    """In the gate, ``check_machine`` starts no other processes, which need seconds to import the package."""
    if not SOAK:
        monkeypatch.setattr(check, "_compare_processes", lambda _: "")
