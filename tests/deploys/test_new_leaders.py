"""A member may be elected before it has searched its newest entries for old calls."""

from contextlib import suppress
from unittest.mock import patch

import pytest
import trio

from tests.deploys.test_unrestored_snapshots import until
from tests.scenarios.test_edits import WITH_EXPIRE, edit_of, open_shop, restart, sales, sell, start
from tests.simulation.careless_shops import HOLD_SECONDS
from trio_raft import RaftError
from trio_raft._server.raft.core.server import Server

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


@pytest.mark.gate_cases(1)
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


@pytest.mark.gate_cases(1)
@pytest.mark.parametrize("program", WITH_EXPIRE)
async def test_a_change_of_members_during_the_search_keeps_the_log_time(open_shop, program):
    """With a later time, the configuration would count as a call of the edited ``expire``."""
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
            nursery.start_soon(start, cluster, new, "n1")
            await until(lambda: server.leadership is not None)
            await trio.sleep(0.1)
            with trio.move_on_after(1):
                await cluster.nodes["n3"].remove_member("n2")
            assert not server.state.configuration.is_voter("n2")
            may_search.set()
        await start(cluster, old, "n1", "n3")
        await trio.sleep(2 * HOLD_SECONDS)
        for member in "n1", "n3":
            assert await cluster.nodes[member].query(old.all()) == {0: 1, 1: 1}


async def deploy_during_search(cluster, old, later):
    """The last member gets the later class while the leader n3 searches its log, and the sale's hold has run out."""
    later.__name__ = later.__qualname__ = old.__name__
    await restart(cluster, later, "n3")
    await restart(cluster, later, "n2")
    await trio.sleep(1)
    may_search = delay_search(cluster.members["n3"].life.server)
    await cluster.nodes["n1"].transfer_leadership("n2")
    await trio.sleep(0.1)
    with patch.object(Server, "is_behind", False):  # As if the order had come before the news of the commit.
        await cluster.nodes["n2"].transfer_leadership("n3")
    assert cluster.members["n3"].life.server.leadership.gate.awaits_log_check
    await trio.sleep(HOLD_SECONDS)
    await restart(cluster, later, "n1")
    await trio.sleep(2)
    may_search.set()
    await trio.sleep(2)


@pytest.mark.soak
async def test_nothing_expires_between_a_trial_that_began_during_the_search_and_its_switch(open_shop):
    """Otherwise the migration would pass its trial, and then fail on every member."""
    old, _ = edit_of("class with expire")

    class Later(old):
        state_version = 2

        def switch_version(self, entry):
            assert not self.sales
            self.holds[1] = entry.time - HOLD_SECONDS

    async with open_shop(old) as cluster:
        await deploy_during_search(cluster, old, Later)
        assert await sales(cluster) == {0: 1, 1: 1}
        versions = cluster.members["n3"].life.server.versions
        assert versions.newest == versions.code.announced


@pytest.mark.soak
async def test_a_databases_trial_waits_for_the_search_and_finds_what_has_expired(open_shop):
    """So the migration fails in its trial, and stops no member.  (L8)"""
    old, _ = edit_of("database with expire")

    class Later(old):
        migrations = [
            *old.migrations,
            "create table held (price integer check (price is null)); insert into held select price from sales",
        ]

    async with open_shop(old) as cluster:
        await deploy_during_search(cluster, old, Later)
        assert await sales(cluster) == {0: 1}
        assert not cluster.failures
        versions = cluster.members["n3"].life.server.versions
        assert versions.newest == 2
        assert "CHECK constraint failed" in versions.failed.text
