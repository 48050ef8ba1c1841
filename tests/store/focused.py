"""The parts of the store's simulation, each alone and without random faults.  They take a fraction of its time.

A part is called with a seed.  It raises BrokenPromise, and returns how often each thing happened.
"""

from contextlib import suppress
from functools import partial

import trio

from tests.store.driving import client_store
from tests.store.liveness import APP, TIMEOUTS, Scenes
from tests.store.promises import BrokenPromise, check_promises
from tests.store.restores import restores
from tests.store.workload import QUEUE, TTL, User, finish_run
from trio_raft import Snapshots
from trio_raft.store import LeaseLost, StoreMachine
from trio_raft.testing import ClusterSettings, Latency, running_cluster

SETTINGS = ClusterSettings(
    max_clients=20,
    timeouts=TIMEOUTS,
    drift=0.01,
    link=Latency(0.001, jitter=0.9),
    disk=Latency(0.001, jitter=0.9),
    snapshots=Snapshots(threshold_entries=50, chunk_bytes=4096),
    heals=False,
)

PACE = 0.05


def scene(play, *arguments):
    async def part(seed):
        async with running_cluster(StoreMachine, SETTINGS, seed=seed) as cluster:
            scenes = Scenes(cluster, seed)
            await play(scenes, *arguments)
        if scenes.problems:
            raise BrokenPromise(scenes.problems)
        return scenes.counts

    return part


def workload(play):
    """Three users share a client of one server."""

    async def part(seed):
        notes = []
        async with (
            running_cluster(StoreMachine, SETTINGS, size=1, seed=seed) as cluster,
            client_store(cluster, APP) as store,
        ):
            first_revision = (await store.list()).revision
            users = [User(store, f"user{number}", seed, notes.append, PACE) for number in range(3)]
            async with trio.open_nursery() as watches:
                await play(cluster, users, watches)
                await finish_run(User(store, "last", seed, notes.append, PACE), first_revision)
        return check_promises(notes)

    return part


def steps(*functions, seconds, watched=False):
    """Each user repeats these steps for so long."""

    async def play(_, users, watches):
        end = trio.current_time() + seconds
        async with trio.open_nursery() as nursery:
            for user in users:
                if watched:
                    watches.start_soon(user.follow)
                for step in functions:
                    nursery.start_soon(user.repeat, partial(step, user), lambda: trio.current_time() > end)
            nursery.cancel_scope.deadline = end

    return workload(play)


@workload
async def lost_job(cluster, users, _):
    """A worker is cut off until the lease of its job has expired."""
    await users[0].push_job()
    with suppress(LeaseLost):
        async with users[0].take(QUEUE):
            cluster.partition([APP])
            await trio.sleep_forever()
    await trio.sleep(TTL)
    cluster.heal()


async def raw_keys(_):
    await trio.sleep(1)


async def numbered_leases(site):
    async with trio.open_nursery() as nursery:
        for _ in range(3):
            nursery.start_soon(site.user(APP, site.operator.store).use_numbered_lease)
    await site.outage()


async def several_restores(site):
    await site.back_up()
    await site.restore()
    await site.recover()
    await site.restore()


async def wiped_member(site):
    await site.wipe()


FOCUSED = {
    "keys": (steps(User.use_key, seconds=1.5), {"swap: Conflict"}),
    "watches": (steps(User.use_key, seconds=2.5, watched=True), {"resumed"}),
    "locks": (steps(User.use_lock, seconds=4), {"fenced: LeaseLost", "end lock: done"}),
    "jobs": (steps(User.push_job, User.take_job, seconds=1), {"finish: LeaseLost", "jobs delayed"}),
    "jobs without waiting": (steps(User.push_job, partial(User.take_job, may_wait=False), seconds=0.5), {"no job due"}),
    "repairs": (
        steps(User.push_job, User.take_job, User.maintain, seconds=3),
        {"jobs failed", "requeue: done", "delete: done", "counted", "prefix deleted"},
    ),
    "lost job": (lost_job, {"jobs delivered again"}),
    "leader cut off": (scene(Scenes.election, "cut off from peers"), {"scene: one election"}),
    "leader killed": (scene(Scenes.election, "kill"), {"scene: one election"}),
    "outage": (scene(Scenes.outage), {"write in an outage: NoLeader"}),
    "backlog": (scene(Scenes.backlog), {"scene: backlog"}),
    "dead waiters": (scene(Scenes.dead_waiters), {"scene: dead waiters"}),
    "handover": (scene(Scenes.handover), {"scene: handover"}),
    "closing": (scene(Scenes.closing), set()),
    "stranded": (scene(Scenes.stranded), {"scene: stranded"}),
    "raw keys": (partial(restores, play=raw_keys, size=1, pace=PACE), {"raw swap", "raw erase", "raw watch: changes"}),
    "numbered leases": (partial(restores, play=numbered_leases, size=1, pace=5), {"numbered leases ended"}),
    "restores": (
        partial(restores, play=several_restores, size=1),
        {"recover", "numbered leases ended", "raw watch: gone", "raw watch: changes from first_revision"},
    ),
    "wiped member": (partial(restores, play=wiped_member, pace=1), {"stale reads on a new directory"}),
}
"""Name → the part, and the situations that it is there to reach."""
