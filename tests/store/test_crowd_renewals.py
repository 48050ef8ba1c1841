"""The clients of a crowd renew their leases at the same moments, and never later than others do."""

from collections import defaultdict
from contextlib import AsyncExitStack
from itertools import pairwise

import attrs
import pytest
import trio

from tests.store.driving import SETTINGS, client_store
from tests.support.extent import extent
from trio_raft._client import crowd, members
from trio_raft.store import StoreMachine
from trio_raft.store._client.calls import Calls

pytestmark = pytest.mark.slow

CLIENTS, TTL = extent(4, 10), 5


@pytest.mark.gate_cases(1)
@pytest.mark.parametrize("is_crowd", [False, True])
async def test_renewals_share_rounds(raft_cluster, monkeypatch, is_crowd):
    sent, propose = defaultdict(list), Calls.propose

    def noted(calls, command, **options):
        sent[id(calls), type(command)].append(trio.current_time())
        return propose(calls, command, **options)

    monkeypatch.setattr(members, "FEW", CLIENTS // 2 if is_crowd else CLIENTS)
    async with raft_cluster(StoreMachine, attrs.evolve(SETTINGS, max_clients=CLIENTS), size=1) as cluster:
        async with AsyncExitStack() as stack:
            for number in range(CLIENTS):
                store = await stack.enter_async_context(client_store(cluster, f"app{number}"))
                await stack.enter_async_context(store.lease(TTL))
                await stack.enter_async_context(store.worker("mails", trio.sleep, ttl=TTL))
                await trio.sleep(0.037)
            await trio.sleep(TTL)
            monkeypatch.setattr(Calls, "propose", noted)
            await trio.sleep(extent(2, 4) * TTL)
            monkeypatch.undo()
    assert len(sent) == 2 * CLIENTS
    gaps = [later - earlier for times in sent.values() for earlier, later in pairwise(times)]
    assert TTL / 3 - crowd.TICK <= min(gaps) <= max(gaps) <= TTL / 3 + 0.001
    phases = {round(time / crowd.TICK % 1, 2) % 1 for times in sent.values() for time in times}
    assert (len(phases) == 1) == is_crowd
