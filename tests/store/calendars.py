"""Singletons through wrong wall clocks, their corrections, and restores.  ``schedules`` runs these seeds.

A seed plays one or two scenes.  Its processes have one singleton or several, and one of them may take a lease for each
lock, as 0.5.0 does.  ``calendar_promises`` judges the calls by the true time.
"""

import itertools
import math
import random
from collections import Counter
from contextlib import AsyncExitStack, nullcontext, suppress
from functools import partial

import attrs
import trio

from tests.store.calendar_promises import (
    BOUNDS,
    RECOUNT_SECONDS,
    SETTLE_SECONDS,
    Call,
    Process,
    Restore,
    Story,
    Trouble,
    Verdict,
)
from tests.store.plain_members import Members, true_time
from tests.store.promises import BrokenPromise
from tests.store.schedule_bounds import TIMEOUTS, TTL
from trio_raft import testing
from trio_raft.store import Conflict, use_store

HOUR, YEAR = 3600, 365 * 86400

ALONE = {"minutely": "* * * * *"}
PAIR = ALONE | {"periodic": 25}
CROWD = PAIR | {"even": "*/2 * * * *", "odd": "1-59/2 * * * *", "steady": None}

TIME_LIMIT = 24 * HOUR


@attrs.frozen
class Choices:
    """What a seed draws from."""

    sizes: tuple = (1, 1, 1, 3)
    rules: tuple = (ALONE, PAIR, PAIR, CROWD, CROWD)
    """The singletons of each process."""
    own_leases: tuple = (False, False, True)
    """Does the first process take a lease for each lock?"""
    behaviours: tuple = ("returns", "returns", "raises")
    first_errors: tuple = (0,) * 12 + (8 * HOUR, -8 * HOUR, YEAR)
    """Seconds by which all clocks are ahead when the cluster is founded."""
    lengths: tuple = (1, 1, 2)
    scenes: tuple = (
        *("joint_start", "joint_start", "wrong_majority", "wrong_majority", "glitch", "same_hours_again"),
        *("stopped_clocks", "restore", "restore", "restore", "restore_from_wrong_clocks"),
    )
    scenes_of_three: tuple = ("one_wrong_clock",) * 5
    scenes_of_crowd: tuple = ("faults",) * 8
    errors: tuple = (8 * HOUR, -8 * HOUR, 3 * HOUR + 17, -HOUR - 43, YEAR, -YEAR, 10 * YEAR, 200, -200, -100, 45)
    wrong_seconds: tuple = (20, 45, 100, 160)
    faults: tuple = ("end_lock", "end_lock", "silence", "silence", "pause", "deploy", "death", "election")


class Play:
    """The processes and scenes of one seed."""

    def __init__(self, seed, choices):
        self.seed, self.choices, self.draw = seed, choices, random.Random(f"{seed}/calendars")
        self.size = self.draw.choice(choices.sizes)
        self.story = Story(self.draw.choice(choices.rules))
        self.has_own_leases = self.draw.choice(choices.own_leases)
        self.places = range(3 if self.story.rules is CROWD else 2)
        self.counts = Counter({f"seeds with {self.size} member(s) and {len(self.story.rules)} singleton(s)": 1})
        self.numbers = itertools.count()
        self.processes, self.stores, self.lives = {}, {}, {}
        """Each by place."""

    async def run(self):
        draw, choices = self.draw, self.choices
        await trio.sleep(draw.uniform(0, 60))
        with trio.fail_after(TIME_LIMIT):
            async with trio.open_nursery() as self.nursery:
                self.members = Members(self.seed, self.size, self.nursery)
                await self.found()
                for scene in draw.choices(self.possible_scenes(), k=draw.choice(choices.lengths)):
                    self.counts[f"scene: {scene.replace('_', ' ')}"] += 1
                    await trio.sleep(draw.uniform(0, 20))
                    await getattr(self, scene)()
                await self.watch_next_instant()
                self.story.ended = true_time()
                self.nursery.cancel_scope.cancel()

    def possible_scenes(self):
        scenes = self.choices.scenes
        if self.size == 3:
            scenes += self.choices.scenes_of_three
        if self.story.rules is CROWD:
            scenes += self.choices.scenes_of_crowd
        return scenes

    async def found(self):
        error = self.draw.choice(self.choices.first_errors)
        self.set_clocks(self.members.names, error)
        began = true_time()
        await self.members.start(*self.members.names)
        await self.members.leader()
        await self.start_processes()
        self.story.began = true_time()
        self.note_trouble(began, "an outage")
        await trio.sleep(2)
        if error:
            self.counts["founded on wrong clocks"] += 1
            await self.correct_later(began)

    async def watch_next_instant(self):
        await trio.sleep(60 - (true_time() + 2) % 60 + 2 + BOUNDS["its due time"] + 2)

    def note_trouble(self, began, kind, *, stops_all=False):
        self.story.troubles.append(Trouble(began, true_time(), kind, stops_all))

    # ------------------------------------------------------------------------------------ processes

    async def start_processes(self):
        for place in self.draw.sample(self.places, len(self.places)):
            await self.nursery.start(self.live, place)

    async def live(self, place, task_status):
        process = Process(f"process{next(self.numbers)}", has_own_leases=self.has_own_leases and place == 0)
        scope, ended = self.lives[place] = trio.CancelScope(), trio.Event()
        async with self.members.open_client(process.host) as client, use_store(client, timeouts=TIMEOUTS) as store:
            self.processes[place], self.stores[place] = process, store
            if process.has_own_leases:
                store._groups.hold = lambda *_: nullcontext()
            with scope:
                async with AsyncExitStack() as blocks:
                    for name, rule in self.story.rules.items():
                        options = {"cron" if isinstance(rule, str) else "every": rule}
                        function = partial(self.call, process, name)
                        await blocks.enter_async_context(store.singleton(name, function, ttl=TTL, grace=1, **options))
                    task_status.started()
                    await trio.sleep_forever()
        ended.set()

    async def stop(self, place):
        scope, ended = self.lives[place]
        self.processes[place].ended = true_time()
        scope.cancel()
        await ended.wait()

    async def call(self, process, name, lock):
        is_periodic = self.story.rules[name] is not None
        call = Call(process, lock.token, lock.lease_id, lock.due.timestamp() if is_periodic else None, true_time())
        self.story.calls.setdefault(name, []).append(call)
        behaviour = self.draw.choice(self.choices.behaviours)
        try:
            if is_periodic:
                await trio.sleep(self.draw.choice([0, 0, 0.3, 2.5]))
            else:
                await trio.sleep(70 if behaviour == "raises" else math.inf)
        finally:
            call.ended = true_time()
        if behaviour == "raises":
            raise ConnectionError

    # ------------------------------------------------------------------------------------ clocks

    def set_clocks(self, names, error):
        for name in names:
            self.members.clocks[name].ahead = error

    def majority(self):
        """Or all members."""
        return self.draw.sample(self.members.names, self.draw.randint(self.size // 2 + 1, self.size))

    def set_majority_wrong(self):
        error = self.draw.choice(self.choices.errors)
        self.set_clocks(self.majority(), error)
        how = "years" if abs(error) >= YEAR else "hours" if abs(error) >= HOUR else "minutes"
        self.counts[f"majorities {how} {'ahead' if error > 0 else 'behind'}"] += 1

    async def correct_later(self, began, seconds=None):
        """Returns when cron must be right again.  A minority's clock is corrected only then."""
        await trio.sleep(seconds or self.draw.choice(self.choices.wrong_seconds))
        self.set_clocks(self.majority(), 0)
        self.story.wrong_times.append((began, true_time()))
        await trio.sleep(SETTLE_SECONDS)
        await self.watch_next_instant()
        self.set_clocks(self.members.names, 0)

    async def restart_all(self, change_clocks):
        began = true_time()
        await self.members.kill(*self.members.names, is_silent=self.draw.random() < 0.5)
        await trio.sleep(self.draw.choice([1, 15, 70]))
        change_clocks()
        await self.members.start(*self.members.names)
        await self.members.leader()
        self.note_trouble(began, "an outage", stops_all=True)

    async def switch_off(self, until, error=0):
        """Members and processes alike, so that hours cost no CPU time.  The clocks then have this error."""
        began = true_time()
        for place in self.places:
            await self.stop(place)
        await self.members.kill(*self.members.names)
        await trio.sleep(until - true_time())
        self.set_clocks(self.members.names, error)
        await self.members.start(*self.members.names)
        await self.members.leader()
        await self.start_processes()
        self.note_trouble(began, "an outage", stops_all=True)

    # ------------------------------------------------------------------------------------ scenes

    async def joint_start(self):
        began = true_time()
        await self.restart_all(self.set_majority_wrong)
        await self.correct_later(began)

    async def wrong_majority(self):
        self.set_majority_wrong()
        await self.correct_later(true_time())

    async def glitch(self):
        """Too short to change anything.  It covers an instant."""
        seconds = self.draw.choice([1, 10, 25])
        await trio.sleep((-true_time() - self.draw.uniform(0, seconds)) % 60)
        began = true_time()
        self.set_clocks(self.majority(), self.draw.choice(self.choices.errors))
        await trio.sleep(seconds)
        self.set_clocks(self.members.names, 0)
        self.story.glitches.append((began, true_time()))
        await trio.sleep(5)

    async def one_wrong_clock(self):
        """The story does not tell of it, because it must change nothing."""
        leader = (await self.members.leader()).node_id
        name = self.draw.choice([leader, *self.members.names])
        set_wrong = partial(self.set_clocks, [name], self.draw.choice(self.choices.errors))
        if self.draw.random() < 0.4:
            await self.restart_all(set_wrong)
        else:
            set_wrong()
        if self.draw.random() < 0.4:
            await trio.sleep(BOUNDS["an outage"])
            await self.election()
        await trio.sleep(45)
        await self.watch_next_instant()
        self.set_clocks([name], 0)

    async def same_hours_again(self):
        """Runs are made hours early.  Then their true time comes."""
        began, error = true_time(), self.draw.choice([2, 8]) * HOUR
        self.set_clocks(self.majority(), error)
        await self.correct_later(began, seconds=130)
        await self.switch_off(until=began + error - 20)
        await trio.sleep(150)

    async def stopped_clocks(self):
        """They stand still while the members are off for hours, and lose some minutes, too."""
        await self.watch_next_instant()
        began, hours = true_time(), self.draw.choice([2, 8]) * HOUR
        await self.switch_off(until=began + hours, error=-hours - self.draw.choice([65, 90]))
        await self.correct_later(began, seconds=100)

    async def restore(self):
        """From a backup that lacks a run."""
        backed_up, backup = true_time(), await self.members.back_up()
        await self.watch_next_instant()
        await self.replace_cluster(backup, backed_up)
        await trio.sleep(max(BOUNDS["a restore"], RECOUNT_SECONDS if self.story.wrong_times else 0))

    async def restore_from_wrong_clocks(self):
        """The operator corrects the clocks and restores a backup from before or after they went wrong."""
        backups = [(true_time(), await self.members.back_up())]
        began = true_time()
        await self.restart_all(self.set_majority_wrong)
        await trio.sleep(self.draw.choice(self.choices.wrong_seconds))
        backups.append((true_time(), await self.members.back_up()))
        backed_up, backup = self.draw.choice(backups)
        await self.replace_cluster(backup, backed_up)
        self.story.wrong_times.append((began, self.story.restores[-1].started))
        await trio.sleep(SETTLE_SECONDS)

    async def replace_cluster(self, backup, backed_up):
        """The processes keep running.  One finds the new cluster some seconds before the others."""
        members, lost = self.members, true_time()
        await members.kill(*members.names, is_silent=self.draw.random() < 0.5)
        await trio.sleep(self.draw.choice([5, 12, 12, 25, 70]))  # An operator is slower than the elections (O2).
        self.set_clocks(members.names, 0)
        members.restore(backup)
        late = self.draw.sample(list(self.processes.values()), len(self.places) - 1)
        for process in late:
            members.network.refuse("n1", source=process.host)
        self.story.restores.append(Restore(backed_up, lost, started=true_time()))
        await members.start("n1")
        await members.leader()
        await trio.sleep(self.draw.choice([0, 2, 3]))
        members.network.heal()
        await members.grow()
        self.note_trouble(lost, "a restore", stops_all=True)

    async def faults(self):
        for fault in self.draw.choices(self.choices.faults, k=3):
            self.counts[f"fault among singletons: {fault}"] += 1
            await getattr(self, fault)()
            await trio.sleep(BOUNDS[self.story.troubles[-1].kind] + self.draw.uniform(0, 10))

    # ------------------------------------------------------------------------------------ faults

    async def end_lock(self):
        began, store = true_time(), self.stores[self.draw.choice(self.places)]
        name = self.draw.choice(list(self.story.rules))
        for holder in await store.holders(name):
            self.story.ended_tokens.add((name, holder.token))
            with suppress(Conflict):
                await store.end_lock(name, holder.token)
        self.note_trouble(began, "a deploy")

    async def silence(self):
        host, network = self.processes[self.draw.choice(self.places)].host, self.members.network
        for name in self.members.names:
            network.cut(host, name)
            network.cut(name, host)
        await self.be_away()
        network.heal()

    async def pause(self):
        """Of its connections.  What has waited in them arrives afterwards."""
        host = self.processes[self.draw.choice(self.places)].host
        self.members.network.pause(host)
        await self.be_away()
        self.members.network.resume(host)

    async def be_away(self):
        """The other processes must take over meanwhile."""
        self.note_trouble(true_time(), "a death")
        await trio.sleep(self.draw.choice([2, 6, TTL + 2, 40]))

    async def deploy(self):
        began, place = true_time(), self.draw.choice(self.places)
        await self.stop(place)
        await self.nursery.start(self.live, place)
        self.note_trouble(began, "a deploy")

    async def death(self):
        place = self.draw.choice(self.places)
        self.members.network.hang_up(self.processes[place].host)
        self.members.network.freeze(self.processes[place].host)
        self.note_trouble(true_time(), "a death")
        await self.stop(place)
        await self.nursery.start(self.live, place)

    async def election(self):
        began, name = true_time(), (await self.members.leader()).node_id
        await self.members.kill(name)
        await trio.sleep(self.draw.choice([0, 5]))
        await self.members.start(name)
        await self.members.leader()
        self.note_trouble(began, "an outage", stops_all=self.size == 1)


def run_calendars(seed, **choices):
    """Raises BrokenPromise.  Returns how often each thing happened."""
    play = Play(seed, Choices(**choices))
    testing.run(play.run, seed=seed)
    verdict = Verdict(play.story)
    if verdict.problems:
        raise BrokenPromise(verdict.problems)
    return play.counts + verdict.counts
