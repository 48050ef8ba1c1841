"""A snapshot whose metadata names an unknown format is refused, although its bytes could be read."""

import pytest
import trio

import trio_raft
from tests.golden.habits import Notebook
from trio_raft._calls import versions
from trio_raft.testing import ClusterSettings

pytestmark = pytest.mark.real_clock


def forget_latest_format(monkeypatch):
    monkeypatch.setattr(versions, "LATEST_FORMAT", versions.LATEST_FORMAT - 1)


async def test_a_node_does_not_start_from_it(one_node, monkeypatch):
    async with one_node(Notebook()) as node:
        await node.propose(Notebook.write("a"))
        await node.snapshot()
    with monkeypatch.context() as older:
        forget_latest_format(older)
        with pytest.raises(trio_raft.IncompatibleVersion, match="Upgrade trio_raft"):
            async with one_node(Notebook()):
                pass
    async with one_node(Notebook()) as node:
        assert await node.read(Notebook.contents) == [["a"]]


async def test_that_of_a_close_is_skipped_so_that_the_replay_meets_the_switch(one_node, monkeypatch, caplog):
    async with one_node(Notebook()) as node:
        await node.propose(Notebook.write("a"))
    forget_latest_format(monkeypatch)
    with pytest.raises(trio_raft.IncompatibleVersion, match="Upgrade trio_raft"):
        async with one_node(Notebook()):
            await trio.sleep(60)
    assert "skips the snapshot of its close" in caplog.text


async def test_a_follower_does_not_install_it(raft_cluster, monkeypatch):
    settings = ClusterSettings(snapshots=trio_raft.Snapshots(trailing_entries=0, pinned_entries=0))
    async with raft_cluster(Notebook, settings=settings) as cluster:
        leader = await cluster.wait_leader()
        name = next(each for each in cluster.ids if each != leader.node_id)
        await cluster.kill(name)
        await leader.propose(Notebook.write("a"))
        await leader.snapshot()
        with monkeypatch.context() as older:
            forget_latest_format(older)
            await cluster.restart(name)
            await trio.sleep(5)
            assert cluster.nodes[name].statistics().snapshots.installed == 0
            assert "Upgrade trio_raft" in str((await leader.status()).problems)
        await cluster.restart(name)
