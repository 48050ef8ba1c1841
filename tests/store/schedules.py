"""Periodic singletons in the simulator, with changed rules, wrong clocks, and faults aimed at due runs.

A seed repeats its run.  The counts say how late runs have started, by what had last disturbed them.
The even seeds play the scenes of ``calendars`` instead: wrong clocks, their corrections, and restores.

python -m tests.store.schedules --seeds 0:500 --processes 2
"""

import bisect
import itertools
import math
import random
import sys
from collections import Counter
from contextlib import suppress
from typing import NamedTuple
from unittest import mock

import attrs
import trio

from tests.store.calendars import run_calendars
from tests.store.driving import commit_v2, put
from tests.store.promises import BrokenPromise
from tests.store.schedule_bounds import TIMEOUTS, TTL, bounds_for, instant_after, is_cron
from tests.store.simulated import main, plan_of
from tests.support import outcomes
from trio_raft import RaftError, Snapshots, Timeouts, testing
from trio_raft._server.applying.log_time import LogClock
from trio_raft._types.entry import seconds_of
from trio_raft.store import StoreMachine, use_store
from trio_raft.store._background.shutdown import LAST_SECONDS
from trio_raft.store._client.calls import Calls
from trio_raft.store._client.renewal import CLOSE_SECONDS
from trio_raft.store._format import commands_v2 as v2
from trio_raft.store._format import commands_v3 as v3
from trio_raft.store._machine.schedules import Schedules

NAME, TIME_LIMIT, GRACE = "report", 4.0, 1.0

LONGEST_STOP = LAST_SECONDS + CLOSE_SECONDS - 0.1
"""After the grace period, a call has so long to end before its store is closed."""

LONGEST_AIM = 130
"""Seconds.  After the clocks were set back, a schedule may wait for an instant that is further away."""

ROUNDING = 0.25
"""Seconds by which the run's estimate of log time may be wrong."""


@attrs.frozen
class Choices:
    """What a seed draws from."""

    rules: tuple = (
        *((1, 2), (2, 5), (8, 20), (8, 20, 3), (20,), (20, 8), (8, "* * * * *")),
        *(("* * * * *",), ("* * * * *",), ("* * * * *", "*/2 * * * *"), ("1-59/2 * * * *", "* * * * *")),
    )
    """Each deploy goes on to the next period or expression."""
    behaviours: tuple = ("returns",) * 6 + ("raises", "hangs", "ignores cancel")
    strikes: tuple = (1, 2, 2)
    aims: tuple = ("a claim", "a claim", "a due time", "a due time", "any time")
    faults: tuple = (
        *("deploy", "deploy", "deploy", "holder dies", "holder cut off", "holder deaf", "leader dies", "leader paused"),
        *("outage", "outage", "outage with a deploy", "start now"),
    )
    seconds: tuple = (1, 3, 6, TTL + 2, 25)
    long_outages: tuple = (0, 0, 0, 70, 130)
    delays: tuple = (0, 0.001, 0.002, 0.003, 0.004, 0.006)
    """From a claim to the fault: it is on its way, is appended, or is committed."""
    dates: tuple = (0, 0, 0, 0, -3600, -20, 20, 3600)
    """How far a member's wall clock is set ahead before a fault."""
    is_full: tuple = (False, False, True)
    timeouts: Timeouts = TIMEOUTS


@attrs.define(eq=False)
class Life:
    """Of one process."""

    host: str
    rule: float | str
    scope: trio.CancelScope = attrs.field(factory=trio.CancelScope, repr=False)
    ended: trio.Event = attrs.field(factory=trio.Event, repr=False)
    ended_at: float = math.inf
    is_dead: bool = False
    cut_offs: list = attrs.field(factory=list)
    """The beginning and the end of each."""


@attrs.define(eq=False)
class Run:
    """A claim that the store has granted.  Times are Trio's, unless they say otherwise."""

    life: Life
    lease: str
    claimed: float
    """Log time."""
    date: float
    """The same moment on the clock of its rule: log time for a period, and the calendar for cron."""
    due: float
    """On that clock."""
    rule_since: float
    """The log time at which the store was told this rule."""
    repeats_failure: bool
    is_given_back: bool = False
    has_succeeded: bool = False
    reported: float = math.inf
    """Log time."""
    began: float | None = None
    ended: float = math.inf
    lock: object = attrs.field(default=None, repr=False)
    ignores_cancel: bool = False


class Setting(NamedTuple):
    """Of the store's calendar.  ``calendars`` checks that it is right; here, runs must keep to it."""

    log_time: float
    offset: float
    rate: float
    term: int

    def date_at(self, log_time):
        return self.log_time + self.offset + (log_time - self.log_time) * self.rate

    def log_time_of(self, date):
        return self.log_time + (date - self.log_time - self.offset) / self.rate


class Periodic:
    """The processes and faults of one run."""

    def __init__(self, seed, choices):
        self.seed, self.draw, self.numbers = seed, random.Random(f"{seed}/schedules"), itertools.count()
        self.choices, self.bounds = choices, bounds_for(choices.timeouts)
        self.rules = itertools.cycle(self.draw.choice(choices.rules))
        self.first_rule, self.rule_at = next(self.rules), {}
        self.problems, self.counts = {}, Counter()
        self.lives, self.life_of_calls, self.life_of_claim = {}, {}, {}
        self.runs, self.seen, self.requests = {}, set(), set()
        self.stored_rule, self.rule_since, self.holder = None, 0.0, None
        self.times, self.log_times = [], []
        """Trio's time and log time, whenever a leader has read its clock."""
        self.settings = [Setting(0.0, 0.0, 1.0, term=0)]
        self.troubles = []
        """The beginning, the end, and the key in ``bounds``."""
        self.hit, self.has_wrong_clocks = trio.Event(), False

    # ------------------------------------------------------------------------------------ processes

    async def supervise(self, nursery, place):
        async def live(life):
            async with self.cluster.open_client(life.host) as client:
                await self.live(life, client)

        while True:
            nursery.start_soon(live, life := self.new_life(place, f"process{next(self.numbers)}"))
            await life.ended.wait()
            await trio.sleep(0.2)

    async def live_beside(self, node):
        while node.node_id == "n1":
            life = self.new_life("n1", "n1")
            await self.live(life, node)
            await trio.sleep(0.2)

    def new_life(self, place, host):
        self.lives[place] = Life(host, self.rule_at.get(place, self.first_rule))
        return self.lives[place]

    async def live(self, life, source):
        options = {"cron" if is_cron(life.rule) else "every": life.rule, "time_limit": TIME_LIMIT}
        try:
            async with use_store(source, timeouts=self.choices.timeouts) as store:
                self.life_of_calls[id(store._calls)] = life
                with life.scope:
                    async with store.singleton(
                        NAME, lambda lock: self.call(life, lock), ttl=TTL, grace=GRACE, **options
                    ):
                        await trio.sleep_forever()
        finally:
            self.end(life)

    def end(self, life, *, is_dead=False):
        life.is_dead |= is_dead
        life.ended_at = min(life.ended_at, trio.current_time())
        life.ended.set()

    async def call(self, life, lock):
        if life.is_dead:  # Its tasks are still ending.
            return
        now = trio.current_time()
        run = next(each for each in reversed(self.runs.values()) if each.lease == lock.lease_id)
        if run.began is not None or run.is_given_back or abs(lock.due.timestamp() - run.due) > 1e-5:
            self.problems["due"] = f"a call for {lock.due} has no claim of its own after {run}"
        for other in self.calls():
            is_abandoned = other.ignores_cancel and other.lock.lost.is_set()
            if now < min(other.ended, other.life.ended_at) and not is_abandoned:
                self.problems["no overlap"] = f"a call begins at {now} beside {other}"
        behaviour = self.draw.choice(self.choices.behaviours)
        run.began, run.lock, run.ignores_cancel = now, lock, behaviour == "ignores cancel"
        self.counts += {f"call: {behaviour}": 1, f"runs of {'cron' if is_cron(life.rule) else 'every'}": 1}
        if run.ignores_cancel:
            run.ended = now + TIME_LIMIT + 1  # Then it is abandoned.
            with trio.CancelScope(shield=True):
                await trio.sleep(TIME_LIMIT + 3)
            return
        try:
            await trio.sleep(math.inf if behaviour == "hangs" else self.draw.choice([0, 0, 0.3, 2.5]))
        finally:
            run.ended = trio.current_time()
        if behaviour == "raises":
            raise ConnectionError

    def calls(self):
        return [run for run in self.runs.values() if run.began is not None]

    # ------------------------------------------------------------------------------------ what the store does

    def note_command(self, calls, command):
        """A process is about to send it."""
        if isinstance(command, v3.StoreClaimV3):
            self.holder = self.life_of_claim[command.run] = self.life_of_calls[id(calls)]
            if command.period or command.following > self.date(trio.current_time()):
                self.hit.set()

    def note_claim(self, command, result, time):
        """Each member applies it, also again after a restart."""
        if command.run not in self.seen and result.next:
            self.seen.add(command.run)
            life = self.life_of_claim[command.run]
            if life.rule != self.stored_rule:
                self.counts["changes of the rule"] += self.stored_rule is not None
                self.stored_rule, self.rule_since = life.rule, time
            if result.due:
                last = [run for run in self.runs.values() if not run.is_given_back][-1:]
                repeats = any(run.due == result.due and not run.has_succeeded for run in last)
                run = Run(life, command.lease, time, result.time, result.due, self.rule_since, repeats)
                self.runs[command.run] = run

    def note_end(self, command, time):
        if (run := self.runs.get(command.run)) is not None and run.reported == math.inf:
            run.reported = time
            run.has_succeeded = command.outcome == outcomes.DONE and run is next(reversed(self.runs.values()))
            run.is_given_back = command.outcome == outcomes.UNUSED and run is next(reversed(self.runs.values()))

    def note_log_time(self, seconds):
        self.times.append(trio.current_time())
        self.log_times.append(max([seconds, *self.log_times[-1:]]))

    def note_setting(self, setting):
        if setting not in self.settings:
            self.settings.append(setting)

    def setting_at(self, log_time):
        return next(each for each in reversed(self.settings) if each.log_time <= log_time)

    def date(self, time):
        return self.setting_at(self.log_time(time)).date_at(self.log_time(time))

    def steps_since(self, log_time):
        """Each later setting of the calendar, and the seconds by which it has moved the date."""
        pairs = [(old, new) for old, new in itertools.pairwise(self.settings) if new.log_time >= log_time]
        return [(new, new.date_at(new.log_time) - old.date_at(new.log_time)) for old, new in pairs]

    def log_time(self, time):
        place = max(bisect.bisect(self.times, time) - 1, 0)
        return self.log_times[place] + time - self.times[place]

    def trio_time(self, log_time):
        """When log time got there.  It may step in an outage."""
        place = min(bisect.bisect(self.log_times, log_time), len(self.times) - 1)
        return max(self.times[place] - (self.log_times[place] - log_time), self.times[max(place - 1, 0)])

    # ------------------------------------------------------------------------------------ faults

    async def take_aim(self, aim):
        self.hit, draw = trio.Event(), self.draw
        schedules = [machine._state.schedules.by_name.get(NAME) for machine in self.cluster.machines.values()]
        now = trio.current_time()
        lefts = [each.next - (self.date(now) if each.cron else self.log_time(now)) for each in schedules if each]
        left = min(max(lefts, default=0), LONGEST_AIM)
        if aim == "a claim":
            with trio.move_on_after(max(left, 0) + 5):
                await self.hit.wait()
            await trio.sleep(draw.choice(self.choices.delays))
        else:
            await trio.sleep(max(left + draw.uniform(-1, 1), 0) if aim == "a due time" else draw.uniform(0, 5))

    async def strike(self):
        draw, cluster, choices = self.draw, self.cluster, self.choices
        if date := draw.choice(choices.dates):
            cluster.set_date(draw.choice(cluster.ids), date)
            self.has_wrong_clocks = True
            self.counts["wall clocks set"] += 1
        await self.take_aim(aim := draw.choice(choices.aims))
        fault, began, kind = draw.choice(choices.faults), trio.current_time(), "an outage"
        victim = self.holder if self.holder and not self.holder.ended.is_set() else self.lives[0]
        self.counts += {f"fault: {fault}": 1, f"aimed at {aim}": 1}
        if fault == "start now":
            with suppress(RaftError):
                await self.operate(v3.StoreRepairScheduleV3(NAME, remove=False))
            return
        if fault == "deploy":
            await self.deploy(victim)
            return
        if fault == "holder dies" and victim.host != "n1":
            kind = "a death"
            if draw.random() < 0.5:  # Or its host has lost power.
                cluster.network.hang_up(victim.host)
            cluster.network.freeze(victim.host)
            self.end(victim, is_dead=True)
            victim.scope.cancel()
        else:
            await self.interrupt(fault, victim)
            if fault in ("holder cut off", "holder deaf") and victim.host != "n1":  # The other process is healthy.
                self.troubles.append((began, began, "a death"))
                victim.cut_offs.append((began, trio.current_time()))
                began = trio.current_time()
        self.troubles.append((began, trio.current_time(), kind))

    async def operate(self, *commands):
        async with self.cluster.open_client("operator") as client:
            for command in commands:
                await client.propose(command)

    async def interrupt(self, fault, victim):
        draw, cluster = self.draw, self.cluster
        seconds, leader = draw.choice(self.choices.seconds), getattr(cluster.leader(), "node_id", "n1")
        if fault in ("holder cut off", "holder deaf"):
            others = [each for each in cluster.ids if each != victim.host]
            if others:
                cluster.partition(others, [victim.host], one_way=fault == "holder deaf")
        elif fault == "leader paused":
            cluster.pause(leader)
        else:
            victims = {"leader dies": [leader], "holder dies": ["n1"]}.get(fault, cluster.ids)
            if "n1" in victims and "n1" in self.lives:
                self.end(self.lives["n1"], is_dead=True)
            if fault == "outage with a deploy":
                victim.scope.cancel()
            await draw.choice([cluster.kill, cluster.crash])(*victims)
            if fault == "outage" and is_cron(victim.rule):
                seconds = draw.choice(self.choices.long_outages) or seconds
        await trio.sleep(seconds)
        cluster.heal()
        cluster.resume()
        await cluster.start()
        await cluster.wait_leader()

    async def deploy(self, first):
        """One process after the other, in which time the lock may move between the old rule and the new."""
        rule = next(self.rules)
        for place in sorted(self.lives, key=lambda place: (self.lives[place] is not first, self.draw.random())):
            life, began, self.rule_at[place] = self.lives[place], trio.current_time(), rule
            life.scope.cancel()
            await life.ended.wait()
            # A call that outlasts its store keeps the lock until the ttl has passed.
            is_kept = any(run.life is life and run.ended >= began + GRACE + LONGEST_STOP for run in self.calls())
            self.troubles.append((began, trio.current_time(), "a death" if is_kept else "a deploy"))
            await trio.sleep(self.draw.choice([0, 0.5, 3]))

    # ------------------------------------------------------------------------------------ the run

    async def run(self):
        draw, timeouts = self.draw, self.choices.timeouts
        snapshots = Snapshots(threshold_entries=40, trailing_entries=2, keep=1, chunk_bytes=4096)
        size = 3 if self.seed % 16 == 7 else 1  # Three members cost five times as much.
        settings = plan_of(self.seed, "tests.store.schedules").settings
        settings = attrs.evolve(settings, size=size, snapshots=snapshots, timeouts=timeouts)
        await trio.sleep(40)  # The first minute ends soon.
        async with testing.running_cluster(StoreMachine, settings) as self.cluster, trio.open_nursery() as nursery:
            await self.cluster.wait_leader()
            if draw.choice(self.choices.is_full):
                await self.operate(commit_v2(put("ballast")), v2.StoreQuotaV2(1))
                self.counts["full stores"] += 1
            self.troubles.append((0, trio.current_time() + 0.5, "a deploy"))
            if has_member := size > 1 or draw.random() < 0.25:
                self.cluster.run_beside(self.live_beside)
            for place in range(2 - has_member):
                nursery.start_soon(self.supervise, nursery, place)
            for _ in range(draw.choice(self.choices.strikes)):
                await trio.sleep(draw.choice([1, 1, 5, self.bounds["an outage"]]))
                await self.strike()
            await self.check_that_runs_resume()
            self.judge()
            nursery.cancel_scope.cancel()

    async def check_that_runs_resume(self):
        began, rules = trio.current_time(), [self.first_rule, *self.rule_at.values()]
        longest = max(126 if is_cron(rule) else 1.05 * rule for rule in rules) + TIME_LIMIT + self.bounds["an outage"]
        while not any(run.began > began for run in self.calls()):
            steps = self.steps_since(self.log_time(began))
            set_back = max([began, *(self.trio_time(each.log_time) for each, step in steps if step < -1)])
            if trio.current_time() > set_back + longest:
                self.problems["starts in time"] = f"no run has started in the {longest} s after {began}"
                return
            await trio.sleep(1)

    # ------------------------------------------------------------------------------------ the checks

    def judge(self):
        """``used``: the last claim that has used a period.  ``unused``: those since then that must not have."""
        used, unused, last_call, instants = None, [], None, []
        for run in self.runs.values():
            if run.began is None:
                is_excused = not run.is_given_back and (self.could_not_report(run.life) or self.was_overtaken(run))
                self.counts[f"claims without a call, {'that use a period' if is_excused else 'that use none'}"] += 1
                used, unused = (run, []) if is_excused else (used, [*unused, run])
                continue
            is_by_hand = any((used.claimed if used else 0) <= time <= run.claimed for time in self.requests)
            self.judge_delay(run, used, unused)
            if is_cron(run.life.rule):
                self.judge_instant(run, instants, is_by_hand)
            elif last_call is not None and not is_by_hand:
                self.judge_period(last_call, run)
            used, unused, last_call = run, [], run

    def could_not_report(self, life):
        """It has died, or closed its store in an outage."""
        outages = [(began, ended + self.bounds[kind]) for began, ended, kind in self.troubles if kind == "an outage"]
        return life.is_dead or any(began <= life.ended_at <= ended for began, ended in outages)

    def was_overtaken(self, run):
        """Its process was cut off from the claim until the next one.  Nobody else can know that there was no call."""
        claims = [self.trio_time(each.claimed) for each in self.runs.values() if each.claimed >= run.claimed][:2]
        back = self.bounds["an outage"] - self.bounds["a death"]
        return any(began - 1 <= claims[0] < claims[-1] <= ended + back for began, ended in run.life.cut_offs)

    def returns_with(self, run):
        """The end of each cut-off that began as this claim was granted, and kept its process from giving it back."""
        if not run.is_given_back:
            return []
        claimed, reported = self.trio_time(run.claimed), self.trio_time(run.reported) + ROUNDING
        return [ended for began, ended in run.life.cut_offs if began - 1 <= claimed <= ended <= reported]

    def judge_instant(self, run, earlier, is_by_hand):
        """Adds the run to the ``earlier`` ones, if it is for an instant."""
        expression, last = run.life.rule, earlier[-1].due if earlier else 0.0
        steps = self.steps_since(earlier[-1].claimed if earlier else 0.0)
        is_set_back = any(step < 0 and each.log_time <= run.claimed for each, step in steps)
        is_new = run.due not in [each.due for each in earlier] and (run.due > last or is_set_back)
        if is_by_hand and ((run.due == run.date and is_new) or run.repeats_failure):
            return
        date = run.date + self.log_time(run.began) - run.claimed
        if run.due != instant_after(expression, run.due - 1) or run.due > date + ROUNDING:
            self.problems["due"] = f"{run} is for no past instant of its expression"
        if not is_new:
            self.problems["once"] = f"{run} follows the run for {last}"
        if instant_after(expression, run.due) <= run.date:
            self.problems["made up once"] = f"{run} is not for the latest instant"
        self.counts["runs that make up several instants"] += last > 0 and instant_after(expression, last) < run.due
        earlier.append(run)

    def judge_period(self, earlier, later):
        period, story = later.life.rule, f"{earlier} and {later} share a period"
        if later.due < self.log_time_due(earlier, later) + period - 1e-5:
            self.problems["once"] = story
        if is_cron(earlier.life.rule):
            return
        tolerance = max(min(each / 2, max(1, each / 100)) for each in (period, earlier.life.rule))
        if self.has_wrong_clocks:
            gap = self.log_time(later.began) - self.log_time(earlier.began)
        else:
            gap = later.began - earlier.began
        if gap >= period - tolerance - ROUNDING:
            return
        if earlier.reported > later.claimed:  # Only its report tells the store that a call began long after its claim.
            self.counts["starts too close to a late one that could not report"] += 1
        else:
            self.problems["once"] = story

    def log_time_due(self, run, later):
        """When the run was due, in log time.  A calendar that has moved since may blur that for a run by cron."""
        if not is_cron(run.life.rule):
            return run.due
        offset = self.setting_at(later.rule_since).date_at(later.rule_since) - later.rule_since
        return run.due - max(run.date - run.claimed, offset)

    def first_instant_since(self, since, run):
        """The log time at which the calendar has reached an instant of its rule that lacked a run."""
        rule, setting = run.life.rule, self.setting_at(since)
        taken = {each.due for each in self.runs.values() if each.claimed < run.claimed and not each.is_given_back}

        def free_after(date):
            instant = instant_after(rule, date)
            return free_after(instant) if instant in taken else instant

        instant = free_after(setting.date_at(since))
        for later, step in self.steps_since(since):
            if setting.date_at(self.trusted_until(setting, later)) >= instant:
                break
            if step < -60:
                instant = min(instant, free_after(later.date_at(later.log_time)))
            elif step > 60:  # The rule does not count from before its deploy.
                instant = max(instant, free_after(run.rule_since + later.offset))
            setting = later
        return max(setting.log_time_of(instant), setting.log_time)

    def trusted_until(self, setting, later):
        """Log time may step in an outage, and then a calendar that is ahead of it shows no true date."""
        if setting.offset <= 0 or later.term == setting.term:
            return later.log_time
        outages = [self.log_time(began) for began, _, kind in self.troubles if kind == "an outage"]
        return max((time for time in outages if setting.log_time <= time <= later.log_time), default=later.log_time)

    def judge_delay(self, run, used, unused):
        """The run must have started when it was due, or within the bound of each trouble that was in its way."""
        rule, since = run.life.rule, used.claimed if used else 0
        if is_cron(rule):
            due = self.first_instant_since(max(since, run.rule_since), run)
        else:
            due = max(since, self.log_time(used.began) if used.began else 0) + rule if used else 0
        due = self.trio_time(min([due, *(time for time in self.requests if time > since)]))
        ends = [min(each.ended, each.life.ended_at) for each in self.calls() if each.began < run.began]
        # A new period counts only from the trouble that has brought its process the lock.
        changes = [began for began, _, _ in self.troubles if since < self.log_time(began) <= run.rule_since + ROUNDING]
        due = max([due, *ends, *changes])
        after, start, returns = "its due time", due, [time for each in unused for time in self.returns_with(each)]
        for began, ended, kind in sorted(self.troubles):
            deadline = start + self.bounds[after]
            if began <= min(deadline, run.began) and ended + self.bounds[kind] > deadline:
                after, start = kind, ended
            elif began > deadline and began in returns:  # Until then, nobody else could know that there was no call.
                after, start = "a return", began
        if run.began > start + self.bounds[after]:
            text = f"{run} starts {run.began - start:.2f} s after {after}. It was due at {due}, and follows {used}"
            self.problems["uses no period" if unused else "starts in time"] = f"{text}. Troubles: {self.troubles}"
        if (delay := run.began - start) > 0 and (start >= due or run.began > due + self.bounds["its due time"]):
            limit = math.ceil(delay * 4) / 4 if delay < 1 else math.ceil(delay)
            self.counts[f"starts after {after}, within {limit:5.2f} s"] += 1


def run_seed(seed):
    """Raises BrokenPromise and SimulationFailed.  Returns how often each thing happened."""
    return run_faults(seed) if seed % 2 else run_calendars(seed)


def run_faults(seed, **choices):
    periodic, propose, read = Periodic(seed, Choices(**choices)), Calls.propose, LogClock.read
    claim, end_run, repair = Schedules.claim, Schedules.end_run, Schedules.repair
    set_calendar = Schedules.set_calendar

    def noting_propose(calls, command, **options):
        periodic.note_command(calls, command)
        return propose(calls, command, **options)

    def noting_read(clock, configuration):
        if time := read(clock, configuration):
            periodic.note_log_time(seconds_of(time))
        return time

    def noting_claim(schedules, command, write):
        periodic.note_claim(command, result := claim(schedules, command, write), schedules._leases.time)
        return result

    def noting_end_run(schedules, command, write):
        periodic.note_end(command, schedules._leases.time)
        end_run(schedules, command, write)

    def noting_repair(schedules, command, write):
        repair(schedules, command, write)
        periodic.requests.add(schedules._leases.time)

    def noting_set_calendar(schedules, command):
        set_calendar(schedules, command)
        if command.term == schedules._leases.term:
            periodic.note_setting(Setting(schedules._leases.time, command.offset, command.rate, command.term))

    with (
        mock.patch.object(Calls, "propose", noting_propose),
        mock.patch.object(LogClock, "read", noting_read),
        mock.patch.multiple(Schedules, claim=noting_claim, end_run=noting_end_run, repair=noting_repair),
        mock.patch.object(Schedules, "set_calendar", noting_set_calendar),
    ):
        testing.run(periodic.run, seed=seed)
    if periodic.problems:
        raise BrokenPromise(periodic.problems)
    return periodic.counts


if __name__ == "__main__":
    sys.exit(main(run_seed, __doc__))
