"""Subscribers and other reads of one node do not hold each other up.  Each delay is counted in reads."""

import trio

from tests.simulation.simulated import simulated
from tests.subscriptions.machines import Ledger, again, paid
from trio_raft.testing import running_cluster

SUBSCRIBERS = 80
READERS = 100


async def make_reads_slow(node, monkeypatch):
    """Each read fills a slice."""
    monkeypatch.setattr(node._server.read_turns, "_seconds", -1)
    await trio.sleep(0.1)  # The present slice ends.


async def follow(node, found, task_status):
    async with node.subscribe(Ledger.amounts("a"), "a") as updates:
        await anext(updates)
        task_status.started()
        found.append(await anext(updates))


@simulated
async def test_messages_do_not_wait_for_the_line_of_reads(monkeypatch):
    found = []
    seen = []

    async def read():
        await node.wait_applied(index)
        await node.read(lambda _: seen.append(len(found)), consistency="stale")

    async with running_cluster(Ledger, size=1) as cluster, trio.open_nursery() as nursery:
        node = await cluster.wait_leader()
        for _ in range(SUBSCRIBERS):
            await nursery.start(follow, node, found)
        await make_reads_slow(node, monkeypatch)
        index = node.submit_nowait(Ledger.pay("a", 1)).index
        for _ in range(READERS):
            nursery.start_soon(read)
    assert found == paid("a", 1) * SUBSCRIBERS
    assert seen[READERS // 2] == SUBSCRIBERS


@simulated
async def test_a_read_does_not_wait_for_all_states_after_a_gap(monkeypatch):
    found = []
    async with running_cluster(Ledger, size=1) as cluster, trio.open_nursery() as nursery:
        node = await cluster.wait_leader()
        for _ in range(4 * SUBSCRIBERS):
            await nursery.start(follow, node, found)
        await make_reads_slow(node, monkeypatch)
        await node.propose(Ledger.pay_and_say("a", "wrong type"))
        while len(found) < SUBSCRIBERS:
            await trio.lowlevel.checkpoint()
        assert await node.read(lambda _: len(found), consistency="stale") < 3 * SUBSCRIBERS
    assert found == [again(0)] * 4 * SUBSCRIBERS
