"""Schedules: when periodic work has last started, and when it is due.

The machine decides by log time alone, so no caller's clock counts.  It evaluates no cron expression, because members
may have different databases of zones: the caller names the instants, and the machine gives each to one caller.

House rule: schedules and their keys do not depend on the quota.  The job that frees a full store must run.
"""

import math
from collections.abc import Callable, Iterable
from contextlib import suppress

import msgpack
from sortedcontainers import SortedList

from trio_raft import NotYet
from trio_raft.store._errors import Conflict, LeaseLost, StoreFull
from trio_raft.store._format import commands_v3 as v3
from trio_raft.store._format.commands_v1 import LONGEST_TTL, STAMP, Answer
from trio_raft.store._format.commands_v3 import STARTED
from trio_raft.store._format.outcomes import Outcome
from trio_raft.store._format.schedules import RUNNING, Claim, Run, Schedule
from trio_raft.store._machine.keys import TICKS_PER_SECOND, Keys, Staged, tick_at
from trio_raft.store._machine.leases import LOCK, Leases

MOST_SCHEDULES = 20_000

_TOPIC = "schedule"
_FAILURES = Outcome.FAILED, Outcome.CANCELLED, Outcome.LOST

Write = Callable[[Staged], None]


def tolerance(period: float) -> float:
    """A run that starts at most so late keeps the rhythm.  A later one begins a new period."""
    return min(period / 2, max(1.0, period / 100))


class Schedules:
    """See the top of this module.  ``write`` changes keys, as one revision."""

    def __init__(self, keys: Keys, leases: Leases, notify: Callable[[tuple[str, str]], None]) -> None:
        self.by_name: dict[str, Schedule] = {}
        # The rest follows from the above.
        self.failed = 0
        self.next_expiry = math.inf
        self._keys, self._leases, self._notify = keys, leases, notify
        self._waiting, self._by_overdue = SortedList[tuple[float, str]](), SortedList[tuple[float, str]]()
        """Those that are not due, by the time at which they will be; and all, by the time at which they are overdue."""

    def overdue(self, time: float) -> int:
        return self._by_overdue.bisect_left((time, ""))

    def when_due(self, name: str) -> Answer:
        if (schedule := self.by_name.get(name)) is not None and not schedule.is_due:
            raise NotYet((_TOPIC, name))
        return [msgpack.packb(self._leases.time)]

    def last_run(self, schedule: Schedule) -> Run:
        """A run whose process has died reports nothing.  The shell claims before it has a lease."""
        last, leases = schedule.last, self._leases
        is_alive = last.lease in leases.by_id if last.lease else (LOCK, schedule.name) in leases.lines
        return last._replace(outcome=int(Outcome.LOST)) if last.outcome == RUNNING and not is_alive else last

    # ------------------------------------------------------------------------------------ runs

    def check(self, claim: v3.StoreClaimV3) -> None:
        """Raises LeaseLost and StoreFull."""
        if claim.lease and all(each.id != claim.lease for each in self._leases.holders(claim.name)):
            raise LeaseLost("the lease has ended")
        if claim.name not in self.by_name and len(self.by_name) >= MOST_SCHEDULES and self._forgettable() is None:
            raise StoreFull(f"the store has {MOST_SCHEDULES} schedules. Remove some with trio-raft schedule remove")

    def claim(self, claim: v3.StoreClaimV3, write: Write) -> Claim:
        """Take the caller's rule, and give it the run that is due, if one is."""
        time, lost = self._leases.time, 0.0
        if claim.cron and not claim.instant <= time < claim.following:
            return Claim(time)
        old = self.by_name.get(claim.name) or self._new(claim)
        if self.last_run(old) != old.last:
            old, lost = old._replace(last=self.last_run(old)), old.last.started
        schedule = old._replace(cron=claim.cron, period=claim.period, lead=claim.lead)
        schedule, due, missed = (_by_cron if claim.cron else _by_period)(schedule, claim, time)
        if schedule.requested and not due:
            # An operator who has mended the cause of a failure wants the work of that run.
            due = schedule.base if old.cron == claim.cron != "" and old.last.outcome in _FAILURES else time
        if due:
            schedule = schedule._replace(
                base=due,
                next=claim.following if claim.cron else due + claim.period,
                requested=0.0,
                last=Run(claim.run, claim.lease, claim.holder, time, 0.0, RUNNING),
                before=(schedule.base, schedule.next, schedule.requested, schedule.last),
                blocked=(schedule.blocked or time) * (not claim.lease and schedule.last.outcome == RUNNING),
            )
        if due or schedule.period != old.period:
            self._write_key(schedule, write)
        self.put(schedule)
        return Claim(time, due, schedule.next, missed, lost)

    def end_run(self, end: v3.StoreEndRunV3, write: Write) -> None:
        schedule, time = self.by_name.get(end.name), self._leases.time
        if schedule is not None and schedule.blocked and end.outcome != Outcome.UNUSED:
            self.put(schedule := schedule._replace(blocked=0.0))
        if schedule is None or schedule.last.id != end.run:
            return
        # A run is the last one again when the shell gives back a later claim.  It still owes its outcome.
        if schedule.before is None and (end.outcome == Outcome.UNUSED or schedule.last.outcome != RUNNING):
            return
        if schedule.before is not None and end.outcome == Outcome.UNUSED:
            base, due, requested, last = schedule.before
            due = due if schedule.cron or not base else base + schedule.period
            new = schedule._replace(base=base, next=due, requested=requested or schedule.requested, last=last)
        else:
            # The function may have begun long after its claim.  Neither estimate is too early.
            started = max(min(schedule.last.started + end.delay, time - end.seconds), schedule.last.started)
            last = schedule.last._replace(started=started, ended=time, outcome=end.outcome, error=end.error)
            new = schedule._replace(last=last)
            if schedule.period and started > schedule.base + tolerance(schedule.period):
                new = new._replace(base=started, next=started + schedule.period)
        if new.base != schedule.base:
            self._write_key(new, write)
        self.put(new._replace(before=None))

    def repair(self, repair: v3.StoreRepairScheduleV3, write: Write) -> None:
        """Raises Conflict."""
        if (schedule := self.by_name.get(name := repair.name)) is None:
            raise Conflict(f"there is no schedule {name!r}")
        if not repair.remove:
            self._request(schedule)
        elif self._leases.holders(name):
            raise Conflict(f"a process still runs the schedule {name!r}, and would create it again. Stop that first")
        else:
            self._remove(name)
            if self._keys.get(STARTED + name) is not None:
                write({STARTED + name: None})

    def expire(self) -> None:
        while self.next_expiry <= self._leases.time:
            self.put(self.by_name[self._waiting[0][1]])

    # ------------------------------------------------------------------------------------ the keys of 0.4.0

    def note_keys(self, staged: Staged) -> None:
        """To put a schedule's key is to start a run, as 0.4.0 does.  To delete it is to end the period."""
        for key, new in staged.items():
            if key.startswith(STARTED) and (schedule := self.by_name.get(key.removeprefix(STARTED))) is not None:
                time = self._leases.time
                if new is not None:
                    due = schedule.next if schedule.cron else time + (_period_in(new[0]) or schedule.period)
                    self.put(Schedule(*schedule[:4], base=time, next=due, last=Run(started=time)))
                elif not schedule.cron and self._keys.get(key) is not None:
                    self._request(schedule)

    def _write_key(self, schedule: Schedule, write: Write) -> None:
        """A ``put`` of the schedule must follow, which replaces what ``note_keys`` makes of this."""
        key, ends = STARTED + schedule.name, schedule.next - schedule.lead
        if schedule.cron:
            return
        if ends > self._leases.time:
            write({key: (msgpack.packb(schedule.period), tick_at(ends))})
        elif self._keys.get(key) is not None:
            write({key: None})

    def _new(self, claim: v3.StoreClaimV3) -> Schedule:
        """With the period that 0.4.0 has begun, if there is one."""
        if len(self.by_name) >= MOST_SCHEDULES and (name := self._forgettable()) is not None:
            self._remove(name)
        key, time, base = STARTED + claim.name, self._leases.time, 0.0
        if (record := self._keys.get_plain(key)) and isinstance(tick := self._keys.owners.get(key), int):
            share = 1 - claim.lead / claim.period if claim.period else 1
            base = max(min(tick / TICKS_PER_SECOND - share * _period_in(record[STAMP.size :]), time), 0.0)
        due = claim.following if claim.cron else time
        return Schedule(claim.name, claim.cron, claim.period, claim.lead, base, due, last=Run(started=base))

    # ------------------------------------------------------------------------------------ the table

    def put(self, schedule: Schedule) -> None:
        self._list(schedule._replace(is_due=(is_due := schedule.due <= self._leases.time)))
        if is_due:
            self._notify((_TOPIC, schedule.name))

    def restore(self, schedules: Iterable[Schedule]) -> None:
        for schedule in schedules:
            self._list(schedule)

    def _list(self, schedule: Schedule) -> None:
        self._unlist(schedule.name)
        self.by_name[schedule.name] = schedule
        self.failed += schedule.last.outcome in _FAILURES
        self._by_overdue.add((schedule.overdue, schedule.name))
        if not schedule.is_due:
            self._waiting.add((schedule.due, schedule.name))
        self.next_expiry = self._waiting[0][0] if self._waiting else math.inf

    def _request(self, schedule: Schedule) -> None:
        self.put(schedule._replace(requested=schedule.requested or self._leases.time))

    def _forgettable(self) -> str | None:
        """One whose period has ended, and that nobody runs.  Its next start would be the same without it."""
        due = (each for _, name in self._by_overdue if (each := self.by_name[name]).is_due and each.period)
        return next((each.name for each in due if not self._leases.holders(each.name)), None)

    def _remove(self, name: str) -> None:
        self._unlist(name)
        del self.by_name[name]
        self._notify((_TOPIC, name))
        self.next_expiry = self._waiting[0][0] if self._waiting else math.inf

    def _unlist(self, name: str) -> None:
        if (old := self.by_name.get(name)) is not None:
            self.failed -= old.last.outcome in _FAILURES
            self._by_overdue.remove((old.overdue, name))
            if not old.is_due:
                self._waiting.remove((old.due, name))


def _by_cron(schedule: Schedule, claim: v3.StoreClaimV3, time: float) -> tuple[Schedule, float, float]:
    """The schedule before a run, the instant that is due, and the first that is missed.

    Only an instant of the caller's expression is due, and none from before the one that the schedule has waited for.
    So a new or changed expression counts from now.
    """
    owed = schedule.next if schedule.next <= time else 0.0
    if 0 < owed <= claim.instant and claim.instant > claim.last:
        return schedule, claim.instant, owed * (owed < claim.instant)
    return schedule._replace(next=claim.following), 0.0, owed * (owed > claim.last)


def _by_period(schedule: Schedule, claim: v3.StoreClaimV3, time: float) -> tuple[Schedule, float, float]:
    """Likewise."""
    base = max(schedule.base, min(claim.last, time))
    due = base + claim.period if base else min(schedule.next, time)
    missed = max(due, schedule.next)
    schedule = schedule._replace(base=base, next=due)
    if time < due - claim.lead:
        return schedule, 0.0, 0.0
    keeps_rhythm = due <= time <= due + tolerance(claim.period)
    return schedule, due if keeps_rhythm else time, missed * (missed + claim.period <= time)


def _period_in(value: bytes) -> float:
    """Of a schedule's key; 0 if somebody has put something else there."""
    with suppress(Exception):
        period = msgpack.unpackb(value[:9])  # No number is longer.
        if isinstance(period, int | float) and 0 < period <= LONGEST_TTL:
            return float(period)
    return 0.0
