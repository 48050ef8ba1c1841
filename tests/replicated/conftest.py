from contextlib import asynccontextmanager

import pytest

import trio_raft
from tests.support.ports import held_ports


@pytest.fixture
def one_node(tmp_path):
    """Opens the leader of a cluster of one, each time on the same real files."""
    with held_ports(1) as [port]:
        members = {"n1": f"127.0.0.1:{port}"}
        config = trio_raft.Config(node_id="n1", cluster_id="test", members=members, data_directory=tmp_path / "n1")

        @asynccontextmanager
        async def opened(machine):
            async with trio_raft.open_node(config, machine) as node:
                await node.wait_leader()
                yield node

        yield opened
