"""Workers in the simulator, with bad jobs, deploys, and faults aimed at their commands.  A seed repeats its run.

They share their queue with a taker, which sends the commands of 0.4.0.

python -m tests.store.workers --seeds 0:500 --processes 2
"""

import itertools
import math
import random
import sys
from collections import Counter, defaultdict
from contextlib import suppress
from unittest import mock

import attrs
import trio

from tests.store import odd_errors
from tests.store.promises import BrokenPromise
from tests.store.simulated import main, plan_of
from tests.support import outcomes
from trio_raft import RaftError, Snapshots, Timeouts
from trio_raft.store import Add, LeaseLost, Push, StoreMachine, use_store
from trio_raft.store._client.calls import Calls
from trio_raft.store._format import commands_v1 as v1
from trio_raft.store._format import commands_v2 as v2
from trio_raft.store._format import commands_v3 as v3
from trio_raft.store._machine.leases import Leases
from trio_raft.testing import run, running_cluster

QUEUE, TTL, TIME_LIMIT, BACKOFF = "jobs", 5.0, 2.0, 0.1
SOUND, BAD = ("returns", "writes"), ("raises", "hangs", "ignores cancel", "kills")

TIMEOUTS = Timeouts(heartbeat_timeout=2, election_timeout=2, retry_backoff=0.3, outcome_timeout=20, verify_interval=60)
"""Heartbeats and dials would take most of the CPU time."""

RECONNECT_SECONDS = 5.0
"""So long after a fault, each process has reached a leader."""
DRAIN_SECONDS = 120.0
"""After the last fault: several deaths for each job that kills, one after the other."""
SPARE_ATTEMPTS = 2


@attrs.frozen
class Choices:
    """What a seed draws from."""

    processes: tuple = ((4, 1, 0), (4, 3, 0))
    """The concurrency of each."""
    attempts: tuple = (1, 1, 2, 3)
    strikes: tuple = (0, 1, 2, 2)
    aims: tuple = ("a grant", "an acknowledgement")
    faults: tuple = ("cut off", "deaf", "leader dies", "outage")
    seconds: tuple = (1, 3, TTL + 1, TTL + 1, 2 * TTL + 2)
    delays: tuple = (0, 0.001, 0.002, 0.003, 0.004, 0.006)
    """From a command to the fault: it is on its way, is appended, or is committed."""
    sound: tuple = SOUND
    bad: tuple = (*BAD, "kills")
    durations: tuple = (0, 0.01, 0.3, 1)
    """Of a sound job."""
    deploys: tuple = (0, 1, 2)
    time_limits: tuple = (TIME_LIMIT, TIME_LIMIT, 2 * TTL)
    """With the long one, a call can lose its lease before it is overdue."""


@attrs.define(eq=False)
class Life:
    """Of one process."""

    host: str
    concurrency: int
    """0 for a taker."""
    scope: trio.CancelScope = attrs.field(factory=trio.CancelScope)
    ended: trio.Event = attrs.field(factory=trio.Event)
    killed_at: float = math.inf
    heard_until: float = -math.inf
    """It has had the chance to report all that happened before this time."""
    running: dict = attrs.field(factory=dict)
    """When the call for each job began."""

    @property
    def is_dead(self):
        return self.killed_at < math.inf


@attrs.define
class Call:
    life: Life
    returned: float | None = None
    """When, if that was within its lease."""
    has_returned: bool = False
    was_stopped_in_order: bool = False


class Workers:
    """The processes, jobs and faults of one run."""

    def __init__(self, seed, choices):
        self.seed, self.draw, self.numbers = seed, random.Random(f"{seed}/workers"), itertools.count()
        self.choices = choices
        self.attempts, self.strikes = self.draw.choice(choices.attempts), self.draw.choice(choices.strikes)
        self.time_limit = self.draw.choice(choices.time_limits)
        self.problems, self.counts = {}, Counter()
        self.lives, self.life_of_calls, self.life_of_lease = {}, {}, {}
        self.pushed, self.calls = [], defaultdict(dict)
        """The values of the jobs; and for each, its calls by their leases."""
        self.charges = defaultdict(dict)
        """For the id of each job, when each lease has used an attempt."""
        self.waits_for_earlier_calls = set()
        """The leases that have used an attempt without a call, because an abandoned one still ran."""
        self.calm_from, self.is_troubled = 0.0, True
        self.aim, self.hit, self.victim = None, trio.Event(), None

    # ------------------------------------------------------------------------------------ processes

    async def supervise(self, nursery, place, concurrency):
        while True:
            life = self.lives[place] = Life(f"process{next(self.numbers)}", concurrency)
            nursery.start_soon(self.live, life)
            await life.ended.wait()
            await trio.sleep(0.2)

    async def live(self, life):
        async with self.cluster.open_client(life.host) as client, use_store(client, timeouts=TIMEOUTS) as store:
            self.life_of_calls[id(store._calls)] = life
            options = {"ttl": TTL, "attempts": self.attempts, "backoff": BACKOFF}
            with life.scope:
                while not life.concurrency:
                    with suppress(RaftError, LeaseLost, ConnectionError, trio.TooSlowError):
                        async with store.take(QUEUE, **options) as job:
                            with trio.fail_after(TIME_LIMIT):
                                await self.call(life, store, job)
                    await trio.sleep(BACKOFF)
                options |= {"concurrency": life.concurrency, "time_limit": self.time_limit, "grace": 0.5}
                async with store.worker(QUEUE, lambda job: self.call(life, store, job), **options):
                    await trio.sleep_forever()
        if not life.is_dead and trio.current_time() >= self.calm_from + RECONNECT_SECONDS:
            life.heard_until = math.inf
        life.ended.set()

    async def call(self, life, store, job):
        if life.is_dead:
            await trio.sleep_forever()
        kind = job.value.rpartition(" ")[0]
        call = self.calls[job.value][job.lease_id] = Call(life)
        self.counts[f"call by a {'worker' if life.concurrency else 'taker'}: {kind}"] += 1
        self.note_begin(life, job)
        try:
            durations = (0.2,) if kind == "probe" else self.choices.durations if kind in SOUND else (0, 0.005, 0.2)
            await trio.sleep(self.draw.choice(durations))
            await self.behave(kind, life, store, job)
        except trio.Cancelled:
            call.was_stopped_in_order = life.scope.cancel_called and life.concurrency and not job.lost.is_set()
            raise
        finally:
            life.running.pop(job.id, None)
        call.has_returned = not life.is_dead
        with suppress(LeaseLost):
            job.check()
            call.returned = trio.current_time() if call.has_returned else None

    def note_begin(self, life, job):
        now = trio.current_time()
        if job.id in life.running:
            self.problems["not twice"] = f"{life.host} runs {job.value} twice at {now}"
        within_limit = sum(now < began + self.time_limit for began in life.running.values())
        if within_limit >= max(life.concurrency, 1):
            self.problems["concurrency"] = f"{life.host} begins {job.value} beside {life.running} at {now}"
        life.running[job.id] = now

    async def behave(self, kind, life, store, job):
        if kind == "writes":
            await store.commit([Add(f"written/{job.value}")], finish=job)
        elif kind == "raises":
            raise self.draw.choice([*odd_errors.CHEAP])() if life.concurrency else ConnectionError
        elif kind == "ignores cancel":
            with trio.CancelScope(shield=True):
                await trio.sleep((self.time_limit if life.concurrency else TIME_LIMIT) + 3)
            raise ConnectionError
        elif kind == "kills" and not life.is_dead:
            life.killed_at = trio.current_time()
            self.cluster.network.hang_up(life.host)
            self.cluster.network.freeze(life.host)
            life.scope.cancel()
            life.ended.set()
        if kind in BAD or life.is_dead:
            await trio.sleep_forever()

    async def deploy(self):
        for _ in range(self.draw.choice(self.choices.deploys)):
            await trio.sleep(self.draw.uniform(0, 5))
            if self.is_troubled:
                self.draw.choice([*self.lives.values()]).scope.cancel()
                self.counts["deploys"] += 1

    async def note_calm(self):
        while True:
            await trio.sleep(0.5)
            for life in self.lives.values():
                if not life.ended.is_set() and trio.current_time() >= self.calm_from + RECONNECT_SECONDS:
                    life.heard_until = trio.current_time() - 0.5

    async def push(self, store, kinds):
        values = [f"{kind} {next(self.numbers)}" for kind in kinds]
        with suppress(RaftError):
            await store.commit([Push(QUEUE, value) for value in values])
            self.pushed += values

    # ------------------------------------------------------------------------------------ faults

    def note_command(self, calls, command):
        """A process is about to send it."""
        if (life := self.life_of_calls.get(id(calls))) is None:
            return
        if isinstance(command, v3.StoreWorkV3 | v2.StoreTakeV2):
            self.life_of_lease[getattr(command, "worker", "") or command.lease] = life
        if self.aim is not None and not life.is_dead and self.aim == self.purpose_of(command):
            self.aim, self.victim = None, life
            self.hit.set()

    def purpose_of(self, command):
        if getattr(command, "done", None) or getattr(command, "finish", None):
            return "an acknowledgement"
        for machine in self.cluster.machines.values():
            leases = machine._state.leases
            if isinstance(command, v3.StoreWorkV3) and leases.deliveries_after(command.worker, command.seen):
                return "a grant"
            if isinstance(command, v1.StoreRenewV1) and getattr(leases.by_id.get(command.lease), "asked_in", 0):
                return "a grant"
        return None

    async def strike(self, store, nursery):
        """Push a burst, and strike at one of the commands that follow."""
        draw, cluster, choices = self.draw, self.cluster, self.choices
        self.hit = trio.Event()
        self.aim = aim = draw.choice(choices.aims)
        nursery.start_soon(self.push, store, draw.choices(choices.sound, k=draw.choice([1, 3])))
        with trio.move_on_after(3):
            await self.hit.wait()
        self.aim = None
        if not self.hit.is_set():
            return
        await trio.sleep(draw.choice(choices.delays))
        fault, seconds = draw.choice(choices.faults), draw.choice(choices.seconds)
        self.counts += {f"fault: {fault}": 1, f"aimed at {aim}": 1, f"fault of {seconds:g} s": 1}
        self.calm_from, leader = math.inf, cluster.leader()
        if fault in ("cut off", "deaf"):
            cluster.partition(cluster.ids, [self.victim.host], one_way=fault == "deaf")
        else:
            victims = [leader.node_id] if leader and fault == "leader dies" else cluster.ids
            await draw.choice([cluster.kill, cluster.crash])(*victims)
        await trio.sleep(seconds)
        cluster.heal()
        await cluster.start()
        await cluster.wait_leader()
        self.calm_from = trio.current_time()

    # ------------------------------------------------------------------------------------ the run

    async def run(self):
        draw, settings = self.draw, plan_of(self.seed, "tests.store.workers").settings
        snapshots = Snapshots(threshold_entries=40, trailing_entries=2, keep=1, chunk_bytes=4096)
        size = 3 if self.seed % 8 == 7 else 1  # Three members cost three times as much.
        settings = attrs.evolve(settings, size=size, snapshots=snapshots, timeouts=TIMEOUTS)
        async with (
            running_cluster(StoreMachine, settings) as self.cluster,
            self.cluster.open_client("web") as client,
            use_store(client, timeouts=TIMEOUTS) as store,
            trio.open_nursery() as nursery,
        ):
            await self.cluster.wait_leader()
            self.calm_from = -math.inf
            for place, concurrency in enumerate(draw.choice(self.choices.processes)):
                nursery.start_soon(self.supervise, nursery, place, concurrency)
            nursery.start_soon(self.note_calm)
            nursery.start_soon(self.deploy)
            async with trio.open_nursery() as pushes:
                kinds = draw.choices(self.choices.sound, k=5) + draw.choices(self.choices.bad, k=draw.choice([1, 2]))
                await trio.sleep(0.5)
                await self.push(store, draw.sample(kinds, len(kinds)))
                for _ in range(self.strikes):
                    await trio.sleep(draw.choice([0, 0.5, 2.5]))
                    await self.strike(store, pushes)
                await trio.sleep(1)
            self.is_troubled = False
            await self.check_that_all_resume(store)
            failed = (await store.list_jobs(QUEUE + v1.FAILED)).items
            written = {item.key.removeprefix("written/"): item.value for item in (await store.list("written/")).items}
            self.judge({job.value: job.id for job in failed}, written)
            nursery.cancel_scope.cancel()

    async def check_that_all_resume(self, store):
        """The queue becomes empty, and then a burst fills every place of every process."""
        await trio.sleep_until(self.calm_from + RECONNECT_SECONDS + 1)
        with trio.move_on_after(DRAIN_SECONDS) as draining:
            await self.drain(store)
        if draining.cancelled_caught:
            self.problems["resumes"] = f"jobs are left: {(await store.list_jobs(QUEUE)).items}"
            return
        places = {life: life.concurrency or 1 for life in self.lives.values()}
        for _ in range(3):  # A dead process may still wait in the line, and an abandoned call may keep its place.
            await self.push(store, ["probe"] * sum(places.values()))
            probes = self.pushed[-sum(places.values()) :]
            await trio.sleep(0.19)
            busy = Counter(call.life for value in probes for call in self.calls[value].values())
            await trio.sleep(0.4)
            if busy == places:
                return
            await trio.sleep(TTL)
        self.problems["resumes"] = f"a burst has filled only {[(life.host, count) for life, count in busy.items()]}"

    async def drain(self, store):
        while True:
            are_up = not any(life.scope.cancel_called for life in self.lives.values())
            if are_up and not (await store.list_jobs(QUEUE)).items:
                return
            await trio.sleep(1.5)

    def judge(self, failed, written):
        self.counts += {"jobs": len(self.pushed), "jobs in the failed queue": len(failed)}
        for value in self.pushed if "resumes" not in self.problems else []:
            calls = self.calls[value].values()
            if value not in failed and value not in written and not any(call.has_returned for call in calls):
                self.problems["no job lost"] = f"{value} is gone"
            if written.get(value, 0) != (value.startswith("writes") and value not in failed):
                self.problems["written once"] = f"{value} has written {written.get(value, 0)} times"
        for value, job_id in failed.items():
            self.judge_failure(value, self.calls[value], self.charges[job_id])

    def judge_failure(self, value, calls, charges):
        story = f"{value} has failed with {self.attempts} attempts, the calls {calls} and the charges {charges}"
        lives = {lease: self.life_of_lease[lease.partition(".")[0]] for lease in charges}
        for call in calls.values():
            if call.life.concurrency and call.returned is not None and call.returned < call.life.heard_until:
                self.problems["returned"] = story
        used = {lease for lease, call in calls.items() if not call.was_stopped_in_order}
        used |= self.waits_for_earlier_calls & charges.keys()
        # To the store, a process is dead if it can never speak of the delivery again.  A taker never can.
        used |= {lease for lease, life in lives.items() if not life.concurrency or life.heard_until < charges[lease]}
        if len(used) < self.attempts:
            self.problems["attempts"] = story
        if value.startswith((*SOUND, "probe")):
            self.counts["sound jobs in the failed queue"] += 1
            last = [*charges][-1]
            was_killed = lives[last].killed_at < charges[last]
            if not self.strikes or (was_killed and len(charges) < self.attempts + SPARE_ATTEMPTS):
                self.problems["neighbours"] = story


def run_seed(seed, **choices):
    """Raises BrokenPromise and SimulationFailed.  Returns how often each thing happened."""
    workers, propose, after_attempt = Workers(seed, Choices(**choices)), Calls.propose, Leases._after_attempt

    def noting_propose(calls, command, **options):
        workers.note_command(calls, command)
        return propose(calls, command, **options)

    def noting_after_attempt(leases, lease, job, outcome, error):
        if outcome != outcomes.CANCELLED:
            workers.charges[v1.as_text(job.id)].setdefault(lease.id, trio.current_time())
        if b"an earlier call still runs" in error:
            workers.waits_for_earlier_calls.add(lease.id)
        return after_attempt(leases, lease, job, outcome, error)

    with (
        mock.patch.object(Calls, "propose", noting_propose),
        mock.patch.object(Leases, "_after_attempt", noting_after_attempt),
    ):
        run(workers.run, seed=seed)
    if workers.problems:
        raise BrokenPromise(workers.problems)
    return workers.counts


if __name__ == "__main__":
    sys.exit(main(run_seed, __doc__))
