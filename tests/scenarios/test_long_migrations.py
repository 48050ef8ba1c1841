"""A migration outlasts ``replication_stall_timeout``.  A stall of the machine's thread stands for a large state."""

import math
from contextlib import asynccontextmanager

import pytest
import trio

import trio_raft
from tests.support.extent import extent
from tests.support.scenario import SavedJournal
from trio_raft._runtime.environment import Worker
from trio_raft.testing import ClusterSettings, running_cluster

STALL_SECONDS = 2
LONG_SECONDS = 2 * STALL_SECONDS


class Shop(trio_raft.ReplicatedSQLite):
    migrations = ("create table orders (item)",)

    @trio_raft.command
    def order(self) -> None:
        self.db.execute("insert into orders values (1)")
        self.on_command()

    def on_command(self):
        pass


class NewShop(Shop):
    migrations = (*Shop.migrations, "update orders set item = 2")  # One that only adds switches no version.


class Journal(SavedJournal):
    runs_in_thread = True


class NewJournal(Journal):
    state_version = 2


DATABASE = Shop, NewShop, Shop.order()
HAND_WRITTEN = Journal, NewJournal, b"a"
both_kinds = pytest.mark.parametrize(("old", "new", "command"), [DATABASE, HAND_WRITTEN], ids=["sql", "hand-written"])


@asynccontextmanager
async def migrating(old, new, *, size=3, trial=0, leader=0, followers=0, next_command=0):
    """Deploy ``new``, and yield the cluster and its leader once that has begun its trial or migration.

    The last four arguments are seconds: of the trial, of the real runs, and of the leader's next command.
    """
    leaders_runs = [trial, leader] if old is Shop else [leader]
    leaders = []

    def members_with(machine):
        return [member for member, each in cluster.machines.items() if each is machine]

    class Slow(new):
        def switch_version(self, entry):
            if self.state_version >= entry.version:
                return
            for member in members_with(self):
                seconds = followers
                if cluster.nodes[member].statistics().role == "leader" and leaders_runs:
                    leaders.append(member)
                    seconds = leaders_runs.pop(0)
                cluster.workers[member].stall(seconds, Worker.MACHINE)

        def on_command(self):
            if leaders and leaders[0] in members_with(self):
                cluster.workers[leaders[0]].stall(next_command, Worker.MACHINE)

    timeouts = trio_raft.Timeouts(replication_stall_timeout=STALL_SECONDS, request_timeout=STALL_SECONDS)
    settings = ClusterSettings(
        size=size, timeouts=timeouts, snapshots=trio_raft.Snapshots(), heals=False, compares_code=False
    )
    async with running_cluster(old, settings) as cluster, trio.open_nursery() as nursery:
        await (await cluster.wait_leader()).propose(Shop.order() if old is Shop else b"first")
        nursery.start_soon(cluster.deploy, Slow)
        await cluster.until(lambda: leaders, "the migration")
        with trio.fail_after(4 * LONG_SECONDS):
            yield cluster, cluster.nodes[leaders[0]]
        followers = next_command = 0
        for member in cluster.ids:
            cluster.workers[member].mend()


@pytest.mark.gate_cases(1)
@both_kinds
@pytest.mark.parametrize("size", extent([3], [1, 3]))
async def test_calls_outlast_a_long_trial_and_migration_under_one_leader(autojump_clock, old, new, command, size):
    """No member takes its own migration for a stall (E13)."""
    long = dict.fromkeys(["trial", "leader", "followers"], LONG_SECONDS)
    async with migrating(old, new, size=size, **long) as (cluster, leader):
        term = leader.statistics().term
        async with trio.open_nursery() as nursery:
            for _ in range(4):
                for node in cluster.nodes.values():
                    nursery.start_soon(node.propose, command)
                    nursery.start_soon(node.read, lambda _machine: None)
                await trio.sleep(LONG_SECONDS / 2)
        assert term == leader.statistics().term


@pytest.mark.gate_cases(1)
@both_kinds
async def test_a_leader_that_hangs_in_a_migration_yields_to_one_that_has_finished(autojump_clock, old, new, command):
    """Its excuse lasts as long as the followers' migrations (E13)."""
    async with migrating(old, new, leader=math.inf, followers=LONG_SECONDS) as (cluster, leader):
        began = trio.current_time()
        with pytest.raises(trio_raft.OutcomeUnknown):
            await leader.propose(command)
        assert trio.current_time() - began > LONG_SECONDS
        assert leader is not await cluster.wait_leader()


@pytest.mark.soak
async def test_a_command_that_hangs_right_after_the_switch_has_no_excuse(autojump_clock):
    """The command waits during the trial, so it commits together with the switch (E13)."""
    async with migrating(Shop, NewShop, trial=0.5, followers=math.inf, next_command=math.inf) as (_, leader):
        with pytest.raises(trio_raft.OutcomeUnknown):
            await leader.propose(Shop.order())


@pytest.mark.soak
async def test_a_disk_that_hangs_before_the_migration_has_no_excuse(autojump_clock):
    """The leader cannot save its note of the switch (E13)."""
    async with migrating(Shop, NewShop, trial=0.5, followers=math.inf) as (cluster, leader):
        cluster.workers[leader.node_id].stall(math.inf, Worker.READ)
        with pytest.raises(trio_raft.OutcomeUnknown):
            await leader.propose(Shop.order())
