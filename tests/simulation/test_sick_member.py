"""While one of three members stays sick, clients get their rate of writes back and keep their locks.

The random runs cannot show that, because they ask for progress only after all faults have ended.
"""

import random
from itertools import product

import attrs
import pytest
import trio

import trio_raft
from tests.simulation.simulated import simulated
from tests.support.extent import extent, seeds
from trio_raft.store import StoreMachine, use_store
from trio_raft.testing import ClusterSettings, Latency, running_cluster

SETTINGS = ClusterSettings(snapshots=trio_raft.Snapshots(), limits=trio_raft.Limits(), max_clients=200, heals=False)
HEALTHY_SECONDS = 6
RECOVERY_SECONDS = 20
JUDGED_SECONDS = extent(12, 30)
"""How long the rate is measured after the recovery.  That spans several flaps or crashes."""
MIN_SHARE_OF_RATE = 0.9


@attrs.frozen
class Load:
    """Each client holds a lock, writes, and waits for ``pause_seconds`` before its next write."""

    clients: int
    pause_seconds: float


FEW = Load(clients=3, pause_seconds=0.2)
CROWD = Load(clients=60, pause_seconds=2)
"""Over 50 clients, each of which makes too few calls to move to the leader for that reason."""


# ------------------------------------------------------------------------------------------- sicknesses


async def slow_disk(cluster, member, draws):
    cluster.workers[member].latency = Latency(0.5)


async def slow_link(cluster, member, draws):
    """Round trips to the other members take 0.6 s."""
    for other in sorted(set(cluster.ids) - {member}):
        cluster.network.set_delay(member, other, 0.3)
        cluster.network.set_delay(other, member, 0.3)


async def flapping_link(cluster, member, draws):
    while True:
        cluster.partition([member])
        await trio.sleep(draws.uniform(2, 4))
        cluster.heal()
        await trio.sleep(draws.uniform(2, 4))


async def crash_loop(cluster, member, draws):
    while True:
        await cluster.kill(member)
        await trio.sleep(draws.uniform(1, 2))
        await cluster.start(member)
        await trio.sleep(draws.uniform(2, 4))


SICKNESSES = (slow_disk, slow_link, flapping_link, crash_loop)
ROLES = ("leader", "follower")
IN_GATE = [(slow_link, "leader"), (flapping_link, "follower"), (crash_loop, "leader")]
"""The cases of a few clients.  The gate has the slow disk with a crowd."""


# ------------------------------------------------------------------------------------------- the check


class Clients:
    """Real clients of the store, which know all members.  An error or a lost lock fails the test."""

    def __init__(self, cluster, load):
        self._cluster = cluster
        self._load = load
        self.locks = []
        self.writes = 0

    async def run_one(self, number):
        ids = list(self._cluster.ids)
        first = number % len(ids)
        async with (
            self._cluster.open_client(members=ids[first:] + ids[:first]) as client,
            use_store(client) as store,
            store.lock(f"lock/{number}") as lock,
        ):
            self.locks.append(lock)
            # Even spacing keeps the count of writes from depending on where a measurement begins.
            await trio.sleep(self._load.pause_seconds * number / self._load.clients)
            while True:
                await store.put(f"key/{number}", self.writes, holding=lock)
                self.writes += 1
                await trio.sleep(self._load.pause_seconds)

    async def measure_rate(self, seconds):
        before = self.writes
        await trio.sleep(seconds)
        return (self.writes - before) / seconds


async def require_service(load, sickness, role, seed):
    draws = random.Random(seed)
    async with running_cluster(StoreMachine, SETTINGS, seed=seed) as cluster, trio.open_nursery() as nursery:
        await cluster.wait_leader()
        clients = Clients(cluster, load)
        for number in range(load.clients):
            nursery.start_soon(clients.run_one, number)
        await cluster.until(lambda: len(clients.locks) == load.clients, "each client has its lock")
        await trio.sleep(load.pause_seconds + draws.random())
        healthy_rate = await clients.measure_rate(HEALTHY_SECONDS)
        assert healthy_rate >= MIN_SHARE_OF_RATE * load.clients / load.pause_seconds

        leader = (await cluster.wait_leader()).node_id
        member = leader if role == "leader" else draws.choice([each for each in cluster.ids if each != leader])
        nursery.start_soon(sickness, cluster, member, draws)
        await trio.sleep(RECOVERY_SECONDS)
        rate = await clients.measure_rate(JUDGED_SECONDS)

        assert rate >= MIN_SHARE_OF_RATE * healthy_rate, cluster.describe()
        for lock in clients.locks:
            lock.check()
        nursery.cancel_scope.cancel()


@pytest.mark.gate_cases(1)
@pytest.mark.parametrize("seed", seeds(1, 12))
@pytest.mark.parametrize(("sickness", "role"), extent(IN_GATE, [*product(SICKNESSES, ROLES)]))
@simulated
async def test_a_few_clients_are_served_while_a_member_stays_sick(sickness, role, seed):
    await require_service(FEW, sickness, role, seed)


@pytest.mark.soak
@pytest.mark.parametrize("seed", seeds(1, 12))
@pytest.mark.parametrize("role", extent(["leader"], ROLES))
@simulated
async def test_a_crowd_is_served_while_a_disk_stays_slow(role, seed):
    await require_service(CROWD, slow_disk, role, seed)
