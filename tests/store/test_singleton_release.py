"""A singleton's lock passes on only after the earlier writes of its store."""

import attrs
import pytest
import trio

from tests.store.driving import SETTINGS, client_store
from trio_raft.store import StoreMachine
from trio_raft.testing import Latency

CONGESTED = attrs.evolve(SETTINGS, limits=attrs.evolve(SETTINGS.limits, pending_bytes=2000))
KEYS = [f"part/{number}" for number in range(8)]


async def hold(_lock):
    await trio.sleep_forever()


@pytest.mark.gate_cases(2)
@pytest.mark.parametrize("is_cancelled", [False, True], ids=["waiting", "cancelled"])
@pytest.mark.parametrize("other_ttl", [60, 50], ids=["shared lease", "own lease"])
async def test_a_release_comes_after_earlier_writes(raft_cluster, other_ttl, is_cancelled):
    """The writes wait under backpressure, which a release would pass because it is urgent (X9)."""

    async def written():
        return [item.key for item in (await other.list("part/")).items]

    async def take_over():
        async with other.lock("document", ttl=60):
            found.extend(await written())

    found = []
    async with (
        raft_cluster(StoreMachine, CONGESTED, size=1) as cluster,
        client_store(cluster) as store,
        client_store(cluster) as other,
        store.singleton("other", hold, ttl=other_ttl),
    ):
        async with trio.open_nursery() as nursery, trio.open_nursery() as writes:
            async with store.singleton("document", hold, ttl=60):
                await store.put("document", "first holder")
                await trio.sleep(1)
                nursery.start_soon(take_over)
                await trio.sleep(1)
                cluster.workers["n1"].latency = Latency(0.02)
                for key in KEYS:
                    writes.start_soon(store.put, key, bytes(2000))
                    await trio.sleep(0.001)
                if is_cancelled:
                    writes.cancel_scope.cancel()
        await trio.sleep(1)
        assert found
        assert found == await written()
