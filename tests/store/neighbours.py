"""Holders of leases beside crowds, slow or lagging followers, and bulk writers on slow links.  A seed repeats its run.

A quorum commits promptly throughout, so no holder may lose its lease (X15).

python -m tests.store.neighbours --seeds 0:500 --processes 2
"""

import random
import sys
from collections import Counter
from contextlib import asynccontextmanager, suppress
from itertools import permutations

import attrs
import trio

from tests.store.promises import BrokenPromise
from tests.store.simulated import main
from trio_raft import Limits, RaftError, Snapshots, Timeouts
from trio_raft._client.crowd import FEW
from trio_raft.store import LeaseLost, StoreMachine, use_store
from trio_raft.store.raw import RawStore
from trio_raft.testing import ClusterSettings, Latency, run, running_cluster

SCALE = 256
"""Values, the rates of links, and limits in bytes are so many times smaller than real ones, to save CPU time."""

SLOWEST_LINK = 25
"""Mbit/s.  Segments, handshakes and heartbeats are not scaled, so on a slower link the member would lose its leader."""

SCALED = ("max_batch_bytes", "pipeline_bytes", "pending_bytes", "log_memory_bytes", "journal_batch_bytes")
SMALL_FILES = {"max_command_bytes": 64 << 10, "max_frame_body": 128 << 10, "segment_bytes": 256 << 10}
"""A simulated disk keeps its files in memory."""
LIMITS = Limits(**{name: getattr(Limits(), name) // SCALE for name in SCALED}, **SMALL_FILES)
VALUE = bytes((1 << 20) // SCALE)
TIMEOUTS = Timeouts(verify_interval=60)


@attrs.frozen
class Choices:
    """What a seed draws from."""

    sizes: tuple = (3, 3, 3, 5)
    crowds: tuple = (0,) * 9 + (FEW + 2,)
    """Idle clients of the leader.  Without a crowd, a firewall keeps a client at its follower."""
    ttls: tuple = (5.0, 5.0, 10.0)
    troubles: tuple = ("none", "slow disk", "slow disk", "stalled disk", "slow link", "slow link")
    """Of one follower."""
    disk_seconds: tuple = (0.5, 1.0, 1.5, 1.9)
    writers: tuple = ("none", "leader", "victim", "healthy follower", "victim's program")
    """Where the bulk writers are."""
    megabits: tuple = (50, 100, 100)
    """Of each link between the members."""
    slow_shares: tuple = (0.5, 0.25)
    """Of that rate, on the slow links to the one follower."""
    handovers: tuple = (False, False, False, True)
    """Does the leader hand over to a healthy follower, as for a deploy?"""


class Neighbours:
    def __init__(self, seed, choices):
        self.draw, self.choices = random.Random(f"{seed}/neighbours"), choices
        self.ttl, self.crowd = self.draw.choice(choices.ttls), self.draw.choice(choices.crowds)
        self.problems, self.counts = {}, Counter()

    @asynccontextmanager
    async def store_at(self, member, name, *, is_client, namespace):
        cluster = self.cluster
        if not is_client:
            async with use_store(cluster.nodes[member], namespace=namespace, timeouts=TIMEOUTS) as store:
                yield store
            return
        if member != self.leader and not (self.crowd and namespace == "holders"):
            cluster.network.refuse(self.leader, source=name)
        async with (
            cluster.open_client(name, members=[member]) as client,
            use_store(client, namespace=namespace, timeouts=TIMEOUTS) as store,
        ):
            yield store

    # ------------------------------------------------------------------------------------ holders

    async def hold(self, name, member, is_client, keep, task_status):
        self.counts[f"holders: {keep.__name__}"] += 1
        async with self.store_at(member, name, is_client=is_client, namespace="holders") as store:
            with suppress(LeaseLost):
                await keep(store, name, task_status.started)
            where = f"{'a client' if is_client else 'the program'} of {member}"
            self.problems["kept"] = f"{name}, {where}, has lost its lease at {trio.current_time():.1f}: {self.story}"

    async def lock(self, store, name, started):
        async with store.lock(name, ttl=self.ttl):
            started()
            await trio.sleep_forever()

    async def job(self, store, name, started):
        async def work(job):
            started()
            try:
                await trio.sleep_forever()
            finally:
                ended.set()

        ended = trio.Event()
        await store.push(name, None)
        async with store.worker(name, work, ttl=self.ttl, attempts=1, grace=0):
            await ended.wait()

    async def numbered_lease(self, store, name, started):
        """As a client of the etcd gateway keeps it."""
        raw = RawStore(store)
        lease = await raw.grant(int(self.ttl))
        await raw.renew(lease)
        started()
        while True:
            await trio.sleep(self.ttl / 3)
            with trio.move_on_after(self.ttl / 2) as patience:
                await raw.renew(lease)
            if patience.cancelled_caught:
                return

    # ------------------------------------------------------------------------------------ neighbours

    async def idle(self, name):
        async with self.cluster.open_client(name, members=[self.leader]):
            await trio.sleep_forever()

    async def write_in_bulk(self, name, member, is_client):
        async def write():
            while True:
                with suppress(RaftError):
                    await store.put("import", VALUE)
                    self.counts["large writes"] += 1

        async with (
            self.store_at(member, name, is_client=is_client, namespace="import") as store,
            trio.open_nursery() as nursery,
        ):
            for _ in range(32):
                nursery.start_soon(write)

    def begin_trouble(self, nursery, victim, healthy):
        draw, choices, cluster = self.draw, self.choices, self.cluster
        trouble = draw.choice(choices.troubles)
        writers = draw.choice(choices.writers)
        megabits = draw.choice(choices.megabits)
        self.story = f"{self.leader} leads; {victim} has {trouble}; writers: {writers}; {megabits} Mbit/s"
        self.counts += {f"trouble: {trouble}": 1, f"writers: {writers}": 1}
        if writers != "none":
            rate = megabits * 1e6 / 8 / SCALE
            slow_share = max(draw.choice(choices.slow_shares), SLOWEST_LINK / megabits)
            for source, target in permutations(cluster.ids, 2):
                is_slow = target == victim and trouble == "slow link"
                cluster.network.set_bandwidth(source, target, rate * slow_share if is_slow else rate)
            member = {"leader": self.leader, "healthy follower": healthy}.get(writers, victim)
            for number in range(3):
                nursery.start_soon(self.write_in_bulk, f"importer{number}", member, writers != "victim's program")
        if trouble.endswith("disk"):
            seconds = draw.choice(choices.disk_seconds) if trouble == "slow disk" else 3 * self.ttl
            cluster.workers[victim].latency = Latency(seconds)

    # ------------------------------------------------------------------------------------ the run

    async def run(self):
        draw, size = self.draw, self.draw.choice(self.choices.sizes)
        settings = ClusterSettings(
            size=size, max_clients=200, limits=LIMITS, snapshots=Snapshots(), timeouts=TIMEOUTS, heals=False
        )
        async with running_cluster(StoreMachine, settings) as self.cluster, trio.open_nursery() as nursery:
            leader = await self.cluster.wait_leader()
            self.leader, term, self.story = leader.node_id, leader.term, "before any trouble"
            victim, healthy = draw.sample(sorted(set(self.cluster.ids) - {self.leader}), 2)
            for number in range(self.crowd):
                nursery.start_soon(self.idle, f"idle{number}")
            self.counts["crowds"] += bool(self.crowd)
            await trio.sleep(0.5)
            places = [(victim, True), (victim, False), (draw.choice([self.leader, healthy]), draw.random() < 0.5)]
            for number, (member, is_client) in enumerate(places):
                keep = draw.choice([self.lock, self.lock, self.job, self.numbered_lease])
                await nursery.start(self.hold, f"holder{number}", member, is_client, keep)
                await trio.sleep(draw.uniform(0, 0.5))
            healthy_disk = self.cluster.workers[victim].latency
            self.begin_trouble(nursery, victim, healthy)
            ends = trio.current_time() + 2 * self.ttl + 2
            # At a handover, renewals wait behind the writes that return from the old leader (T3).
            if draw.choice(self.choices.handovers) and (self.ttl >= 10 or self.counts["writers: none"]):
                await trio.sleep(draw.uniform(1, self.ttl))
                self.counts["handovers"] += 1
                self.story += f"; handover to {healthy} at {trio.current_time():.1f}"
                await leader.transfer_leadership(healthy)
                term += 1
            await trio.sleep_until(ends)
            if leader.term != term:
                self.problems["no election"] = self.story
            problems = dict(self.problems)  # The end of the run ends the leases.
            self.cluster.workers[victim].latency = healthy_disk
            nursery.cancel_scope.cancel()
        return problems


def run_seed(seed, **choices):
    """Raises BrokenPromise and SimulationFailed.  Returns how often each thing happened."""
    neighbours = Neighbours(seed, Choices(**choices))
    problems = run(neighbours.run, seed=seed)
    if problems:
        raise BrokenPromise(problems)
    return neighbours.counts


if __name__ == "__main__":
    sys.exit(main(run_seed, __doc__))
