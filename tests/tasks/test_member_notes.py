"""The notes about other members, which a running server reads in the background."""

import pytest

from tests.golden.sample import Write
from tests.scenarios.test_upgrade import Writes
from tests.support.cluster import running_cluster
from trio_raft import ConfigurationError, MemoryLogStore


@pytest.mark.parametrize("unreadable", ["features", "limits"])
async def test_unreadable_notes(autojump_clock, monkeypatch, unreadable):
    """A server serves without them, also if the cause is one that would prevent a start."""
    asked = []

    def read_notes(_store, name):
        asked.append(name)
        if name == unreadable:
            raise ConfigurationError("data_directory", "Too many open files")
        return b""

    monkeypatch.setattr(MemoryLogStore, "read_notes", read_notes)
    async with running_cluster(start=False) as cluster:
        cluster.machine = Writes
        await cluster.start()
        assert await (await cluster.elected()).propose(Write("a"))
    assert unreadable in asked
