"""The checks of ``calendars``.  They see only what the functions were given, and what was done to the machines.

Times are the true seconds since 1970.  No code of the product takes part.
"""

import math
from collections import Counter
from itertools import pairwise
from typing import NamedTuple

import attrs

from tests.store.schedule_bounds import TIMEOUTS, TTL, bounds_for, instant_after, is_cron

SETTLE_SECONDS = 120.0
"""After a majority's clocks are right again, cron is right within this time."""

RECOUNT_SECONDS = 35.0
"""Log time that is ahead of the clocks does not count an outage of all members.  Cron lags so long after it."""

HOLD_SECONDS = 7.0
"""For which a restored store waits for the processes' last runs."""

ACCURACY = 1.0
"""Seconds by which a calendar that was ever disturbed may differ from the true time."""

SLEW = 0.05
"""The share by which log time may be faster or slower than the true time."""

BOUNDS = bounds_for(TIMEOUTS)
BOUNDS["a restore"] = BOUNDS["an outage"] + HOLD_SECONDS


@attrs.define(eq=False)
class Process:
    host: str
    has_own_leases: bool
    """As in 0.5.0."""
    ended: float = math.inf


@attrs.define(eq=False)
class Call:
    process: Process
    token: str
    lease: str
    due: float | None
    began: float
    ended: float = math.inf


class Trouble(NamedTuple):
    began: float
    ended: float
    kind: str
    """A key of ``BOUNDS``."""
    stops_all: bool = False
    """Was every member down?"""


class Restore(NamedTuple):
    backed_up: float
    lost: float
    started: float


@attrs.define
class Story:
    """Of one seed."""

    rules: dict
    """By the singleton's name: an expression, a period, or None."""
    began: float = 0.0
    ended: float = math.inf
    calls: dict = attrs.field(factory=dict)
    """By name, in the order of their starts."""
    troubles: list = attrs.field(factory=list)
    restores: list = attrs.field(factory=list)
    wrong_times: list = attrs.field(factory=list)
    """The beginning and the end of each time in which a majority's clocks were wrong."""
    glitches: list = attrs.field(factory=list)
    """Likewise, for the times that were too short to have an effect."""
    ended_tokens: set = attrs.field(factory=set)
    """Each after its name."""


class Verdict:
    """``problems`` has one text for each broken promise, and ``counts`` says what was checked."""

    def __init__(self, story):
        self.story = story
        self.problems = {}
        self.counts = Counter()
        for name, rule in story.rules.items():
            calls = story.calls.get(name, [])
            self.judge_holders(name, calls)
            if rule is None:
                self.judge_last_holder(name, calls)
            elif is_cron(rule):
                self.judge_repeats(calls)
                self.judge_dues(rule, calls)
                self.judge_instants(rule, calls)
            else:
                self.judge_periods(rule, calls)

    def fail(self, promise, text):
        story = self.story
        self.problems.setdefault(promise, f"{text}. Wrong clocks: {story.wrong_times}. Troubles: {story.troubles}")

    # ------------------------------------------------------------------------------------ locks

    def judge_holders(self, name, calls):
        for earlier, later in pairwise(calls):
            if later.lease == earlier.lease:
                if later.token != earlier.token:
                    self.fail("tokens rise", f"{earlier} and {later} have one lease and two tokens")
                continue
            if later.token <= earlier.token:
                self.fail("tokens rise", f"{later} follows {earlier}")
            if earlier.process.has_own_leases != later.process.has_own_leases:
                self.counts["handovers between a group and a lease of its own"] += 1
        for place, later in enumerate(calls):
            for earlier in calls[:place]:
                if earlier.ended > later.began and not self.may_overlap(name, earlier, later):
                    self.fail("no overlap", f"{later} begins beside {earlier}")

    def may_overlap(self, name, earlier, later):
        """Only for the rest of a ttl: after ``end_lock``, a restore, or a step of log time (``docs/leases.md``)."""
        if (name, earlier.token) in self.story.ended_tokens:
            return earlier.ended <= later.began + TTL
        losses = [each.lost for each in self.story.restores]
        losses += [each.began for each in self.story.troubles if each.stops_all and self.was_wrong_before(each.ended)]
        return any(earlier.began < time < later.began and earlier.ended <= time + TTL for time in losses)

    def judge_last_holder(self, name, calls):
        if not any(call.ended >= self.story.ended - 5 for call in calls):
            self.fail("resumes", f"nobody runs {name} at the end, after {calls[-1:]}")

    # ------------------------------------------------------------------------------------ cron

    def judge_repeats(self, calls):
        by_due = {}
        for call in calls:
            earlier = by_due.get(call.due)
            if earlier is not None and not self.is_forgotten(earlier, call):
                self.fail("once", f"{call} repeats {earlier}")
            by_due[call.due] = call

    def is_forgotten(self, earlier, later):
        """A restore has lost the earlier run, and its process was gone."""
        restores = [each for each in self.story.restores if each.backed_up - 1 < earlier.began < each.started]
        return any(earlier.process.ended < each.started < later.began for each in restores)

    def judge_dues(self, expression, calls):
        for call in calls:
            if call.due != instant_after(expression, call.due - 1):
                self.fail("due", f"{call} is for no instant of {expression}")
            if not self.is_settled(call.began, call.began):
                self.counts["runs of cron near wrong clocks"] += 1
                continue
            self.counts["runs of cron"] += 1
            if call.due > call.began + self.accuracy_at(call.began):
                self.fail("true time", f"{call} is early")
            if instant_after(expression, call.due) < call.began - ACCURACY:
                self.fail("true time", f"{call} is not for the latest instant")

    def judge_instants(self, expression, calls):
        """Each one starts in time, or is made up after a trouble."""
        instant = self.story.began + 5
        while (instant := instant_after(expression, instant)) < self.story.ended:
            deadline = self.deadline_of(instant)
            if deadline > self.story.ended or not self.is_settled(instant - ACCURACY, deadline):
                continue
            if any(call.due == instant and call.began < instant - ACCURACY for call in calls):
                self.counts["instants that had their run on a wrong clock"] += 1
            elif any(call.due >= instant and instant - ACCURACY <= call.began <= deadline for call in calls):
                is_corrected = any(ended < instant for _, ended in self.story.wrong_times)
                self.counts["instants in time, after a correction" if is_corrected else "instants in time"] += 1
            elif self.may_have_lost_claim(instant, deadline):
                self.counts["instants whose claim a fault may have hit"] += 1
            else:
                near = [call for call in calls if instant - 130 < call.began < instant + 130]
                self.fail("true time", f"{instant} of {expression} has no run by {deadline}, among {near}")

    def is_settled(self, first, last):
        """Must cron follow the true time from the first of these times to the last?"""
        doubts = [(began, ended + SETTLE_SECONDS) for began, ended in self.story.wrong_times]
        outages = [each for each in self.story.troubles if each.stops_all and self.was_wrong_before(each.began)]
        doubts += [(each.began, each.ended + RECOUNT_SECONDS) for each in outages]
        return not any(began <= last and first < ended for began, ended in doubts)

    def was_wrong_before(self, time):
        return any(began < time for began, _ in self.story.wrong_times)

    def was_disturbed_before(self, time):
        return self.was_wrong_before(time) or any(began < time for began, _ in self.story.glitches)

    def accuracy_at(self, time):
        return ACCURACY if self.was_disturbed_before(time) else 0.1

    # ------------------------------------------------------------------------------------ every

    def judge_periods(self, period, calls):
        if not calls:
            self.fail("log time", f"no run with a period of {period}")
            return
        for earlier, later in pairwise(calls):
            self.counts["runs of every"] += 1
            self.judge_gap(period, earlier, later)
            self.judge_next_start(period, earlier, later.began)
        self.judge_next_start(period, calls[-1], self.story.ended)

    def judge_gap(self, period, earlier, later):
        """Log time steps only when all members start, and goes back only in a restore."""
        between = [each for each in self.story.troubles if earlier.began < each.ended and each.began < later.began]
        is_disturbed = self.was_disturbed_before(later.began)
        may_step = is_disturbed and any(each.stops_all for each in between)
        may_go_back = may_step and any(each.kind == "a restore" for each in between)
        if self.is_forgotten(earlier, later) or may_go_back:
            return
        logged = later.due - earlier.due
        if logged < period - 1e-5:
            self.fail("once", f"{earlier} and {later} share a period")
        seconds = later.began - earlier.began
        slack = BOUNDS["its due time"] + (seconds * SLEW if is_disturbed else 0)
        if abs(logged - seconds) > slack and not may_step:
            self.fail("log time", f"{seconds:.2f} s pass from {earlier} to {later}")
        if not is_disturbed and abs(later.due - later.began) > slack:
            self.fail("log time", f"{later} is not for the true time")

    def judge_next_start(self, period, earlier, began):
        since = earlier.began
        longest = period / (1 - SLEW) if self.was_disturbed_before(began) else period
        for trouble in self.story.troubles:
            is_uncounted = trouble.stops_all and self.was_disturbed_before(trouble.ended)
            if is_uncounted and since < trouble.ended and trouble.began <= self.deadline_of(since + longest):
                since = trouble.ended + (BOUNDS[trouble.kind] if trouble.kind == "a restore" else 0)
        deadline = self.deadline_of(since + longest)
        if self.may_have_lost_claim(earlier.began + period * (1 - SLEW), deadline):
            deadline = self.deadline_of(deadline + longest)
        if began > deadline:
            self.fail("log time", f"no run follows {earlier} by {deadline}, but at {began}")

    # ------------------------------------------------------------------------------------ delays

    def deadline_of(self, due):
        deadline = due + BOUNDS["its due time"] + self.accuracy_at(due)
        for trouble in sorted(self.story.troubles):
            if trouble.began <= deadline:
                deadline = max(deadline, trouble.ended + BOUNDS[trouble.kind])
        return deadline

    def may_have_lost_claim(self, due, deadline):
        """A fault has begun just as the run was due, or while it was being made up.  ``schedules`` aims at that."""
        in_the_way = [each for each in self.story.troubles if each.began <= deadline]
        in_the_way = [each for each in in_the_way if each.ended + BOUNDS[each.kind] >= due]
        return len(in_the_way) > 1 or any(abs(each.began - due) <= 2 * ACCURACY for each in in_the_way)
