"""A machine with its own storage that has applied entries which a recovery has lost."""

import pytest

import trio_raft
from tests.support.ports import held_ports
from trio_raft import recovery
from trio_raft.__main__ import main

pytestmark = pytest.mark.real_clock


class Stored(trio_raft.StateMachine[int, int]):
    def __init__(self, applied):
        self.applied = applied

    def apply(self, entry):
        return entry.index

    def applied_index(self):
        return self.applied


async def test_refused_after_the_log_has_grown(tmp_path):
    """The placeholders need not be the end of the log."""

    async def write(name, applied):
        with held_ports(1) as [port]:
            members = {"n1": f"127.0.0.1:{port}"}
            config = trio_raft.Config(node_id="n1", cluster_id=name, members=members, data_directory=tmp_path / name)
            async with trio_raft.open_node(config, Stored(applied)) as node:
                await node.wait_leader()
                return await node.propose(1)

    assert main(["init", str(tmp_path / "old"), "--node-id", "n1", "--cluster-id", "old"]) == 0
    survived = await write("old", 0)
    recovery.recover([tmp_path / "old"], to=tmp_path / "new", node_id="n1", cluster_id="new", accept_data_loss=True)
    newest = await write("new", survived)
    with pytest.raises(trio_raft.ConfigurationError, match=f"has applied entry {survived + 5}"):
        await write("new", survived + 5)
    assert await write("new", newest) > newest
