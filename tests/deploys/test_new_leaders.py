"""A member may be elected before it has searched its newest entries for old calls."""

from contextlib import suppress

import pytest
import trio

from tests.deploys.test_unrestored_snapshots import until
from tests.scenarios.test_edits import edit_of, open_shop, sales, sell, start
from tests.simulation.careless_shops import HOLD_SECONDS
from trio_raft import RaftError

__all__ = ["open_shop"]


def delay_search(server):
    """The search waits for the returned event, as it would for a slow disk."""
    may_search = trio.Event()
    check = server.deploys.old_calls.check

    async def check_later():
        await may_search.wait()
        await check()

    server.deploys.old_calls.check = check_later
    return may_search


async def try_to_sell(node, number):
    with suppress(RaftError), trio.move_on_after(1):
        await node.propose(type(node.machine).sell(number))


@pytest.mark.parametrize("program", ["class", "database", "class with expire", "database with expire"])
async def test_a_leader_that_must_refuse_logs_no_call(open_shop, program):
    """Otherwise the log would have unapplied calls of both builds, and neither build could serve."""
    old, new = edit_of(program)
    async with open_shop(old) as cluster:
        await cluster.nodes["n3"].barrier()
        await cluster.nodes["n3"].snapshot()
        cluster.partition(["n1"], ["n2", "n3"])
        cluster.nodes["n1"].submit_nowait(old.sell(1))
        await trio.sleep(0.05)
        await cluster.kill(*cluster.ids)
        cluster.heal()
        await start(cluster, new, "n3")
        server = cluster.members["n3"].life.server
        may_search = delay_search(server)
        async with trio.open_nursery() as nursery:
            # n1 refuses too.  It leads only to pass on its log, and hands over before n3 learns of a commit.
            nursery.start_soon(start, cluster, new, "n1")
            await until(lambda: server.leadership is not None)
            nursery.start_soon(try_to_sell, cluster.nodes["n3"], 2)
            await trio.sleep(0.1)
            may_search.set()
        await start(cluster, old)
        await trio.sleep(2 * HOLD_SECONDS)
        assert await sales(cluster) == {0: 1, 1: 1}


async def test_a_leader_without_old_calls_logs_what_has_waited(open_shop):
    async with open_shop() as cluster:
        await trio.sleep(0.1)
        server = cluster.members["n3"].life.server
        may_search = delay_search(server)
        await cluster.nodes["n1"].transfer_leadership("n2")
        await (await cluster.wait_leader()).transfer_leadership("n3")
        async with trio.open_nursery() as nursery:
            nursery.start_soon(sell, cluster, 1)
            await trio.sleep(0.1)
            assert server.state.log.last_index == server.leadership.no_op_index
            may_search.set()
        assert await sales(cluster) == {0: 1, 1: 1}
