"""The simulator knows the switches of the version."""

import pytest
import trio

from tests.scenarios.test_versions import Cents, Euros
from trio_raft.store import StoreMachine, use_store


@pytest.mark.parametrize("wrap", [lambda machine: machine, StoreMachine])
async def test_a_correct_migration_passes_the_checks(raft_cluster, wrap):
    kinds = [Euros]

    async def write():
        node = await cluster.wait_leader()
        for _ in range(7):
            if wrap is StoreMachine:
                async with use_store(node) as store:
                    await store.propose(1)
            else:
                await node.propose(1)

    async with raft_cluster(lambda: wrap(kinds[-1]())) as cluster:
        await write()
        kinds.append(Cents)
        for member in cluster.ids:
            await cluster.restart(member)
            await trio.sleep(3)
            await write()
        await cluster.restart(*cluster.ids)
