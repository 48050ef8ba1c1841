from contextlib import asynccontextmanager

import pytest

import trio_raft
from tests.support.ports import held_ports


@pytest.fixture
def config(tmp_path):
    """Of a cluster of one, with real files and sockets."""
    with held_ports(1) as [port]:
        members = {"n1": f"127.0.0.1:{port}"}
        yield trio_raft.Config(
            node_id="n1", cluster_id="test", members=members, data_directory=tmp_path / "n1", max_clients=2
        )


@pytest.fixture
def one_node(config):
    """Opens its leader, each time on the same files."""

    @asynccontextmanager
    async def opened(machine):
        async with trio_raft.open_node(config, machine) as node:
            await node.wait_leader()
            yield node

    return opened
