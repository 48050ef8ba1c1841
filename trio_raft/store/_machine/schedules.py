"""Schedules: when periodic work has last started, and when it is due.

The machine decides by log time alone, so no caller's clock counts.  It evaluates no cron expression, because members
may have different databases of zones: the caller names the instants, and the machine gives each to one caller.

The states of a schedule::

    state       ``is_due``    it ends when                                    then
    waiting     no            ``next`` comes, or an operator asks for a run   due, and ``when_due`` answers
    due         yes           a claim gets the run                            waiting, with a new last run

A claim by period also gets the run up to ``lead`` seconds early.  The states of the last run::

    state       ``outcome``           it ends when                            then
    running     RUNNING               its caller reports an outcome           ended
                                      its caller gives it back, as UNUSED     all is as it was ``before`` the claim
                                      its lease ends                          lost
    lost        RUNNING, shown LOST   its caller reports after all            as above
    ended       the reported one      the next claim gets a run               running

House rule: schedules and their keys do not depend on the quota.  The job that frees a full store must run.
"""

import math
from collections.abc import Callable, Iterable
from contextlib import suppress
from typing import NamedTuple

import msgpack
from sortedcontainers import SortedList

from trio_raft import NotYet
from trio_raft.store._errors import Conflict, LeaseLost, StoreFull
from trio_raft.store._format import commands_v3 as v3
from trio_raft.store._format.commands_v1 import LONGEST_TTL, STAMP, Answer
from trio_raft.store._format.commands_v3 import STARTED
from trio_raft.store._format.namespaces import namespace_of
from trio_raft.store._format.outcomes import JobOutcome
from trio_raft.store._format.schedules import RUNNING, Claim, Run, Schedule
from trio_raft.store._machine.keys import TICKS_PER_SECOND, Keys, Staged, tick_at
from trio_raft.store._machine.leases import LOCK, Leases
from trio_raft.store._machine.tally import Tally

MOST_SCHEDULES = 20_000

_TOPIC = "schedule"
_FAILURES = JobOutcome.FAILED, JobOutcome.CANCELLED, JobOutcome.LOST

Write = Callable[[Staged], None]


class _Decision(NamedTuple):
    """About a claim.  A time of 0 stands for none."""

    schedule: Schedule
    """As it is before a run."""
    due: float = 0.0
    """What the caller's run is for."""
    missed: float = 0.0
    """The first instant that gets no run of its own."""


def tolerance(period: float) -> float:
    """A run that starts at most so late keeps the rhythm.  A later one begins a new period."""
    return min(period / 2, max(1.0, period / 100))


class Schedules:
    """See the top of this module.  ``write`` changes keys, as one revision."""

    def __init__(self, keys: Keys, leases: Leases, notify: Callable[[tuple[str, str]], None]) -> None:
        self._keys = keys
        self._leases = leases
        self._notify = notify
        self.by_name: dict[str, Schedule] = {}
        # The rest follows from the above.
        self.tally = Tally()
        self.failed = 0
        """Schedules whose last run has failed."""
        self.next_expiry = math.inf
        """When the first of those that wait is due."""
        self._waiting = SortedList[tuple[float, str]]()
        """The names of those that are not due, each after the time at which it will be."""
        self._by_overdue = SortedList[tuple[float, str]]()
        """All names, each after the time at which it is overdue."""

    def is_full(self) -> bool:
        """Is only the reserve left?"""
        return len(self.by_name) >= MOST_SCHEDULES and self._forgettable() is None

    def overdue(self, time: float) -> int:
        return self._by_overdue.bisect_left((time, ""))

    def when_due(self, name: str) -> Answer:
        schedule = self.by_name.get(name)
        if schedule is not None and not schedule.is_due:
            raise NotYet((_TOPIC, name))
        return [msgpack.packb(self._leases.time)]

    def last_run(self, schedule: Schedule) -> Run:
        """A run whose process has died reports nothing."""
        last = schedule.last
        if last.lease:
            is_alive = last.lease in self._leases.by_id
        else:  # The shell claims before it has a lease.
            is_alive = (LOCK, schedule.name) in self._leases.lines
        if last.outcome == RUNNING and not is_alive:
            return last._replace(outcome=int(JobOutcome.LOST))
        return last

    # ------------------------------------------------------------------------------------ runs

    def check(self, claim: v3.StoreClaimV3) -> None:
        """Raises LeaseLost and StoreFull."""
        if claim.lease and all(each.id != claim.lease for each in self._leases.holders(claim.name)):
            raise LeaseLost("the lease has ended")
        if claim.name not in self.by_name and not self._has_room_for(claim.name):
            raise StoreFull(f"the store has {MOST_SCHEDULES} schedules. Remove some with trio-raft schedule remove")

    def _has_room_for(self, name: str) -> bool:
        if not self.is_full():
            return True
        total = len(self.by_name)
        return self._leases.format >= 4 and self.tally.admits(namespace_of(name), 1, total=total, limit=MOST_SCHEDULES)

    def claim(self, claim: v3.StoreClaimV3, write: Write) -> Claim:
        """Take the caller's rule, and give it the run that is due, if one is."""
        time = self._leases.time
        if claim.cron and not claim.instant <= time < claim.following:
            return Claim(time)
        old = self.by_name.get(claim.name) or self._new(claim)
        last = self.last_run(old)
        lost = 0.0 if last == old.last else last.started
        schedule = old._replace(cron=claim.cron, period=claim.period, lead=claim.lead, last=last)
        decide = _by_cron if claim.cron else _by_period
        schedule, due, missed = decide(schedule, claim, time)
        if schedule.requested and not due:
            # An operator who has mended the cause of a failure wants the work of that run.
            repeats_instant = bool(claim.cron) and claim.cron == old.cron and last.outcome in _FAILURES
            due = schedule.base if repeats_instant else time
        if due:
            schedule = _with_new_run(schedule, claim, due=due, time=time)
        if due or schedule.period != old.period:
            self._write_key(schedule, write)
        self.put(schedule)
        return Claim(time, due, schedule.next, missed, lost)

    def end_run(self, end: v3.StoreEndRunV3, write: Write) -> None:
        schedule = self.by_name.get(end.name)
        if schedule is None:
            return
        is_given_back = end.outcome == JobOutcome.UNUSED
        if schedule.blocked and not is_given_back:
            schedule = schedule._replace(blocked=0.0)
            self.put(schedule)
        if schedule.last.id != end.run:
            return
        if is_given_back:
            new = _before_claim(schedule)
        elif schedule.before is not None or schedule.last.outcome == RUNNING:
            # A run is the last one again when the shell gives back a later claim.  It still owes its outcome.
            new = _with_outcome(schedule, end, self._leases.time)
        else:
            new = None
        if new is None:
            return
        if new.base != schedule.base:
            self._write_key(new, write)
        self.put(new._replace(before=None))

    def repair(self, repair: v3.StoreRepairScheduleV3, write: Write) -> None:
        """Raises Conflict."""
        name = repair.name
        schedule = self.by_name.get(name)
        if schedule is None:
            raise Conflict(f"there is no schedule {name!r}")
        if not repair.remove:
            self._request(schedule)
            return
        if self._leases.holders(name):
            raise Conflict(f"a process still runs the schedule {name!r}, and would create it again. Stop that first")
        self._remove(name)
        if self._keys.get(STARTED + name) is not None:
            write({STARTED + name: None})

    def expire(self) -> None:
        while self.next_expiry <= self._leases.time:
            _, name = self._waiting[0]
            self.put(self.by_name[name])

    # ------------------------------------------------------------------------------------ the keys of 0.4.0

    def note_keys(self, staged: Staged) -> None:
        """To put a schedule's key is to start a run, as 0.4.0 does.  To delete it is to end the period."""
        for key, new in staged.items():
            if not key.startswith(STARTED):
                continue
            schedule = self.by_name.get(key.removeprefix(STARTED))
            if schedule is None:
                continue
            if new is not None:
                value, _ = new
                self._note_start(schedule, period=_period_in(value) or schedule.period)
            elif not schedule.cron and self._keys.get(key) is not None:
                self._request(schedule)

    def _note_start(self, old: Schedule, period: float) -> None:
        time = self._leases.time
        due = old.next if old.cron else time + period
        self.put(Schedule(old.name, old.cron, old.period, old.lead, base=time, next=due, last=Run(started=time)))

    def _write_key(self, schedule: Schedule, write: Write) -> None:
        """A ``put`` of the schedule must follow, which replaces what ``note_keys`` makes of this."""
        if schedule.cron:
            return
        key = STARTED + schedule.name
        ends = schedule.next - schedule.lead
        if ends > self._leases.time:
            write({key: (msgpack.packb(schedule.period), tick_at(ends))})
        elif self._keys.get(key) is not None:
            write({key: None})

    def _new(self, claim: v3.StoreClaimV3) -> Schedule:
        if len(self.by_name) >= MOST_SCHEDULES and (name := self._forgettable()) is not None:
            self._remove(name)
        base = self._start_by_key(claim)
        due = claim.following if claim.cron else self._leases.time
        return Schedule(claim.name, claim.cron, claim.period, claim.lead, base, due, last=Run(started=base))

    def _start_by_key(self, claim: v3.StoreClaimV3) -> float:
        """When 0.4.0 has begun the present period; 0 if it has not."""
        key = STARTED + claim.name
        record = self._keys.get_plain(key)
        tick = self._keys.owners.get(key)
        if not record or not isinstance(tick, int):
            return 0.0
        # The key's ttl was its period, less the lead.
        share = 1 - claim.lead / claim.period if claim.period else 1
        ttl = share * _period_in(record[STAMP.size :])
        started = tick / TICKS_PER_SECOND - ttl
        return max(min(started, self._leases.time), 0.0)

    # ------------------------------------------------------------------------------------ the table

    def put(self, schedule: Schedule) -> None:
        is_due = schedule.due <= self._leases.time
        self._list(schedule._replace(is_due=is_due))
        if is_due:
            self._notify((_TOPIC, schedule.name))

    def restore(self, schedules: Iterable[Schedule]) -> None:
        for schedule in schedules:
            self._list(schedule)

    def _request(self, schedule: Schedule) -> None:
        self.put(schedule._replace(requested=schedule.requested or self._leases.time))

    def _forgettable(self) -> str | None:
        """One whose period has ended, and that nobody runs.  Its next start would be the same without it."""
        if len(self._waiting) == len(self.by_name):
            return None  # None is due.
        for _, name in self._by_overdue:
            schedule = self.by_name[name]
            if schedule.is_due and schedule.period and not self._leases.holders(name):
                return name
        return None

    def _remove(self, name: str) -> None:
        self._unlist(name)
        del self.by_name[name]
        self.tally.add_name(name, -1)
        self._notify((_TOPIC, name))
        self._note_next_expiry()

    def _list(self, schedule: Schedule) -> None:
        if schedule.name not in self.by_name:
            self.tally.add_name(schedule.name, 1)
        self._unlist(schedule.name)
        self.by_name[schedule.name] = schedule
        if schedule.last.outcome in _FAILURES:
            self.failed += 1
        self._by_overdue.add((schedule.overdue, schedule.name))
        if not schedule.is_due:
            self._waiting.add((schedule.due, schedule.name))
        self._note_next_expiry()

    def _unlist(self, name: str) -> None:
        old = self.by_name.get(name)
        if old is None:
            return
        if old.last.outcome in _FAILURES:
            self.failed -= 1
        self._by_overdue.remove((old.overdue, name))
        if not old.is_due:
            self._waiting.remove((old.due, name))

    def _note_next_expiry(self) -> None:
        if self._waiting:
            self.next_expiry, _ = self._waiting[0]
        else:
            self.next_expiry = math.inf


# ---------------------------------------------------------------------------------------------- decisions


def _by_cron(schedule: Schedule, claim: v3.StoreClaimV3, time: float) -> _Decision:
    """Only an instant of the caller's expression is due, and none from before the one that the schedule has waited for.

    So a new or changed expression counts from now.
    """
    owed = schedule.next if schedule.next <= time else 0.0
    if 0 < owed <= claim.instant and claim.instant > claim.last:
        missed = owed if owed < claim.instant else 0.0
        return _Decision(schedule, due=claim.instant, missed=missed)
    missed = owed if owed > claim.last else 0.0
    return _Decision(schedule._replace(next=claim.following), missed=missed)


def _by_period(schedule: Schedule, claim: v3.StoreClaimV3, time: float) -> _Decision:
    """A run is due one period after the last.  The caller may know a later one than a restored store does."""
    base = max(schedule.base, min(claim.last, time))
    due = base + claim.period if base else min(schedule.next, time)
    owed = max(due, schedule.next)
    schedule = schedule._replace(base=base, next=due)
    if time < due - claim.lead:
        return _Decision(schedule)
    missed = owed if owed + claim.period <= time else 0.0
    keeps_rhythm = due <= time <= due + tolerance(claim.period)
    return _Decision(schedule, due=due if keeps_rhythm else time, missed=missed)


def _with_new_run(schedule: Schedule, claim: v3.StoreClaimV3, *, due: float, time: float) -> Schedule:
    blocked = 0.0
    if not claim.lease and schedule.last.outcome == RUNNING:  # The shell will wait for that run's lock.
        blocked = schedule.blocked or time
    return schedule._replace(
        base=due,
        next=claim.following if claim.cron else due + claim.period,
        requested=0.0,
        last=Run(claim.run, claim.lease, claim.holder, started=time, outcome=RUNNING),
        before=(schedule.base, schedule.next, schedule.requested, schedule.last),
        blocked=blocked,
    )


def _before_claim(schedule: Schedule) -> Schedule | None:
    """None if the last claim can no longer be given back."""
    if schedule.before is None:
        return None
    base, due, requested, last = schedule.before
    if base and not schedule.cron:
        due = base + schedule.period  # The period may have changed since.
    return schedule._replace(base=base, next=due, requested=requested or schedule.requested, last=last)


def _with_outcome(schedule: Schedule, end: v3.StoreEndRunV3, time: float) -> Schedule:
    claimed = schedule.last.started
    # The function may have begun long after its claim.  Neither estimate is too early.
    estimate = min(claimed + end.delay, time - end.seconds)
    started = max(estimate, claimed)
    last = schedule.last._replace(started=started, ended=time, outcome=end.outcome, error=end.error)
    if schedule.period and started > schedule.base + tolerance(schedule.period):
        return schedule._replace(last=last, base=started, next=started + schedule.period)
    return schedule._replace(last=last)


def _period_in(value: bytes) -> float:
    """Of a schedule's key; 0 if somebody has put something else there."""
    with suppress(Exception):
        period = msgpack.unpackb(value[:9])  # No number is longer.
        if isinstance(period, int | float) and 0 < period <= LONGEST_TTL:
            return float(period)
    return 0.0
