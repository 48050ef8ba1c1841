"""Ctrl-C interrupts the query of a client, although the task that reads it is protected."""

import pytest
import trio

import trio_raft
from trio_raft._server.requests import client_service

pytestmark = pytest.mark.real_clock


@pytest.fixture
def config(tmp_path, held_address):
    members = {"n1": held_address}
    return trio_raft.Config(
        node_id="n1", cluster_id="c", members=members, data_directory=tmp_path / "n1", max_clients=2
    )


class Looking(trio_raft.Replicated):
    @trio_raft.query
    def is_protected(self) -> bool:
        return trio.lowlevel.currently_ki_protected()


@pytest.mark.parametrize("few_clients", [client_service.FEW_CLIENTS, 0], ids=["own task", "shared reader"])
async def test_the_query_of_a_client_is_not_protected_from_ctrl_c(config, monkeypatch, few_clients):
    """Otherwise a query that never ends would make the process deaf to it."""
    monkeypatch.setattr(client_service, "FEW_CLIENTS", few_clients)
    async with trio_raft.open_node(config, Looking()) as node:
        await node.barrier()
        async with trio_raft.open_client(list(config.members.values()), config.cluster_id, Looking) as client:
            assert [await client.query(Looking.is_protected()) for _ in range(5)] == [False] * 5
