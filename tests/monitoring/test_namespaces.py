"""Each namespace's part of each limit, in the metrics."""

from contextlib import AsyncExitStack

import pytest
import trio

from tests.monitoring.support import Notes, samples_of, web_of
from tests.store.driving import MEDIUM, client_store
from tests.store.limited import SETTINGS, limited_client
from trio_raft import Figure
from trio_raft.store import Put, StoreMachine, use_store


async def parts_of(web, metric, **labels):
    await trio.sleep(1)
    samples = samples_of((await web.get("http://n1/metrics")).text, f"trio_raft_{metric}_by_namespace")
    return {each["store_namespace"]: value for each, value in samples if labels.items() <= each.items()}


@pytest.mark.slow
async def test_namespace_has_samples_only_while_it_uses_something(raft_cluster):
    async with raft_cluster(StoreMachine, SETTINGS, size=1) as cluster:
        web = await web_of(cluster)
        async with AsyncExitStack() as stack:
            for number in range(SETTINGS.max_clients):
                client = await stack.enter_async_context(limited_client(cluster))
                store = await stack.enter_async_context(use_store(client, namespace="shop"))
                await stack.enter_async_context(store.lock(str(number)))
            assert await parts_of(web, "client_usage", resource="connections") == {"shop": 10}
            assert await parts_of(web, "figure", figure="store_leases") == {"shop": 10}
            # An orchestrator must not take the member away for this.
            assert (await web.get("http://n1/status")).json()["health"] == "degraded"
            assert (await web.get("http://n1/readyz")).is_success
        assert await parts_of(web, "client_usage") == await parts_of(web, "figure", figure="store_leases") == {}


async def test_ten_thousand_namespaces_give_twenty_samples_of_text(raft_cluster):
    name = '"}\n{x="\\'

    class Shared(Notes):
        def status_figures(self, time):
            shares = ((name, 2), (name, 2), *((f"team{number}", 1) for number in range(10_000)))
            return [Figure("seats", 10_004, shares=shares)]

    async with raft_cluster(Shared, size=1) as cluster:
        web = await web_of(cluster)
        await cluster.wait_leader()
        parts = await parts_of(web, "figure")
        assert (len(parts), [*parts.values()][:2]) == (19, [2, 1])


@pytest.mark.soak
@pytest.mark.slow
async def test_store_with_ten_thousand_namespaces_has_few_samples(raft_cluster):
    async with raft_cluster(StoreMachine, MEDIUM, size=1) as cluster, client_store(cluster) as store:
        web = await web_of(cluster)
        for first in range(0, 10_000, 1000):
            await store.commit(Put(f"team{number}/key", 1) for number in range(first, first + 1000))
        for number in range(100):
            async with use_store(cluster.nodes["n1"], namespace=f"team{number}") as team:
                await team.put("large", bytes(100 * number))
        parts = await parts_of(web, "figure")
        assert (len(parts), [*parts][:2]) == (20, ["", "team99"])
