"""An open client refuses a cluster that lacks what it has seen.  It follows a restore: ``store/test_restores.py``."""

import shutil

import pytest
import trio

from trio_raft import Config, HandshakeRefused, NoLeader
from trio_raft._server.requests import client_service
from trio_raft.store import StoreMachine, connect_store, open_store, use_store
from trio_raft.testing import ClusterSettings, Latency, running_cluster

pytestmark = pytest.mark.real_clock


@pytest.fixture
def _first_check_fails(monkeypatch):
    """The member loses its leader just when it checks for the first time whether it runs on an old copy."""
    real, errors = client_service.find_read_index, [NoLeader(0, "an election is under way")]

    async def find_read_index(server):
        if errors:
            raise errors.pop()
        return await real(server)

    monkeypatch.setattr(client_service, "find_read_index", find_read_index)


@pytest.mark.gate_cases(1)
@pytest.mark.slow
@pytest.mark.usefixtures("_first_check_fails")
@pytest.mark.parametrize("only_reads", [True, False])
async def test_a_client_refuses_an_old_copy_and_a_new_client_uses_it(tmp_path, held_address, only_reads):
    data, copy = tmp_path / "data", tmp_path / "copy"
    config = Config(node_id="n1", cluster_id="store", members={"n1": held_address}, data_directory=data, max_clients=5)
    async with connect_store(held_address) as client:
        async with open_store(config):
            await client.put("count", 0)
        shutil.copytree(data, copy)
        async with open_store(config) as member:
            for count in range(1, 30):
                await (member if only_reads else client).put("count", count)
            assert (await client.get("count")).value == 29
        shutil.rmtree(data)
        copy.rename(data)
        async with open_store(config) as member:
            with pytest.raises(HandshakeRefused, match="old copy"):
                await client.get("count")
            for count in range(40):  # The log grows past what the client has seen.
                await member.put("other", count)
            with pytest.raises(HandshakeRefused, match="old copy"):
                await client.put("count", 30)
            async with connect_store(held_address) as new:
                assert (await new.get("count")).value == 0


@pytest.mark.soak
async def test_a_follower_that_lags_is_not_taken_for_an_old_copy(autojump_clock):
    async with running_cluster(StoreMachine, ClusterSettings(max_clients=5, heals=False)) as cluster:
        leader = (await cluster.wait_leader()).node_id
        behind, other = sorted(set(cluster.ids) - {leader})
        async with cluster.open_client("app") as client, use_store(client) as store:
            await store.put("key", 0)
            cluster.partition([behind], [leader, other, "app"])
            for number in range(1, 50):
                await store.put("key", number)
            await trio.sleep(1)
            cluster.workers[behind].latency = Latency(0.1)
            cluster.heal()
            for member in (leader, other):
                cluster.network.set_delay(member, behind, 0.1)
                cluster.network.refuse(member, source="app")
            await cluster.restart(leader, other)
            assert (await store.get("key")).value == 49
            await store.put("key", 50)
