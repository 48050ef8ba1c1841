"""Schedules: when periodic work has last started, and when it is due.

A period runs on log time, and cron on calendar time (``calendar.py``), so no caller's clock counts.  The machine
evaluates no cron expression, because members may have different time zone databases: the caller names the matching
times, or *instants*, and the machine gives each to one caller.  A *claim* is a caller's request for the due run.

The states of a schedule::

    state       ``is_due``    it ends when                                    then
    waiting     no            ``next`` comes, or an operator asks for a run   due, and ``when_due`` answers
    due         yes           a claim gets the run                            waiting, with a new last run

A claim by period also gets the run up to ``lead`` seconds early.  A run is *held back*, and its schedule goes on
waiting, while the calendar is in doubt, and for ``RESTORE_SECONDS`` after a restore.  The states of the last run::

    state       ``outcome``           it ends when                            then
    running     RUNNING               its caller reports an outcome           ended
                                      its caller gives it back, as UNUSED     all is as it was ``before`` the claim
                                      its lease ends                          lost
    lost        RUNNING, shown LOST   its caller reports after all            as above
    ended       the reported one      the next claim gets a run               running

House rule: schedules and their keys do not depend on the quota.  The job that frees a full store must run.
"""

import math
from collections.abc import Callable, Collection, Iterable
from contextlib import suppress
from typing import Any

import msgpack

from trio_raft import NotYet
from trio_raft.store._errors import Conflict, LeaseLost, StoreFull
from trio_raft.store._format import commands_v3 as v3
from trio_raft.store._format import commands_v4 as v4
from trio_raft.store._format.commands_v1 import MAX_TTL_SECONDS, STAMP, Answer
from trio_raft.store._format.commands_v3 import STARTED
from trio_raft.store._format.namespaces import namespace_of
from trio_raft.store._format.outcomes import JobOutcome
from trio_raft.store._format.run_history import RunHistory, Span
from trio_raft.store._format.schedules import RUNNING, SHORT_PERIOD, Claim, Run, Schedule
from trio_raft.store._machine import run_rules
from trio_raft.store._machine.agenda import Agenda
from trio_raft.store._machine.calendar import Calendar
from trio_raft.store._machine.keys import TICKS_PER_SECOND, Keys, Staged, tick_at
from trio_raft.store._machine.leases import LOCK, Leases
from trio_raft.store._machine.tally import Tally

MAX_SCHEDULES = 20_000

RESTORE_SECONDS = 7.0
"""Seconds for which runs are delayed after a restore, so that all processes can report their last runs.

The delay begins when the first process reaches the restored store.
"""

_SMALL_CORRECTION = 60.0
"""Calendar corrections below this many seconds adjust no schedule, since they pass at most one cron time."""

_TOPIC = "schedule"
_FAILURES = JobOutcome.FAILED, JobOutcome.CANCELLED, JobOutcome.LOST

Write = Callable[[Staged], None]


class Schedules:
    """The store's table of periodic and cron schedules, which gives each due run to one caller.

    The methods' ``write`` callback changes keys, as one revision.
    """

    def __init__(
        self, keys: Keys, leases: Leases, notify: Callable[[tuple[str, str]], None], note_due: Callable[[str], None]
    ) -> None:
        """``note_due`` tells the holder of a schedule's lock that a run is due."""
        self._keys = keys
        self._leases = leases
        self._notify = notify
        self._note_due = note_due
        self.by_name: dict[str, Schedule] = {}
        # Format 4 adds:
        self.calendar = Calendar()
        self.histories: dict[str, RunHistory] = {}
        """The past runs of each cron schedule, by name.  After a restore, it may have names that ``by_name`` lacks."""
        self.told_starts: dict[str, float] = {}
        """Each periodic schedule's last run, as processes reported it after a restore.  Kept until its next claim."""
        self._is_restored = False
        """Whether the store was restored from a backup, and no process with a schedule has reached it since."""
        self._held_until = 0.0
        """The log time until which runs are delayed after a restore from a backup."""
        # The remaining attributes are derived from those above.
        self.tally = Tally()
        self.failed = 0
        """The number of schedules whose last run has failed."""
        self.next_expiry = math.inf
        """The log time at which the next waiting schedule becomes due."""
        self._by_period = Agenda()
        self._by_cron = Agenda()

    @property
    def date(self) -> float:
        """The current calendar time: log time corrected to the members' wall clocks.  Cron follows it."""
        return self.calendar.date_at(self._leases.time)

    @property
    def has_cron(self) -> bool:
        return len(self._by_cron) > 0

    def time_of(self, rule: Schedule | v3.StoreClaimV3) -> float:
        """Return the current time on the clock that ``rule`` follows: calendar time for cron, otherwise log time."""
        return self.date if rule.cron else self._leases.time

    def is_full(self) -> bool:
        """Whether the store has ``MAX_SCHEDULES`` and none can be evicted, so that only the reserve is left."""
        return len(self.by_name) >= MAX_SCHEDULES and self._forgettable() is None

    def overdue(self, time: float) -> int:
        return self._by_period.count_overdue(time) + self._by_cron.count_overdue(self.calendar.date_at(time))

    def when_due(self, name: str) -> Answer:
        schedule = self.by_name.get(name)
        if schedule is None:
            return [msgpack.packb(self._leases.time)]
        if not schedule.is_due:
            raise NotYet((_TOPIC, name))
        return [msgpack.packb(self.time_of(schedule))]

    def last_run(self, schedule: Schedule) -> Run:
        """Return the schedule's last run, marked LOST if it has lost its lock without reporting an outcome.

        A run whose process has died reports nothing.
        """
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
        """Raise LeaseLost if the claim's lease lacks the schedule's lock, or StoreFull if a new schedule cannot fit."""
        if claim.lease and all(each.id != claim.lease for each in self._leases.holders(claim.name)):
            raise LeaseLost("the lease has ended")
        if claim.name not in self.by_name and not self._has_room_for(claim.name):
            raise StoreFull(f"the store has {MAX_SCHEDULES} schedules. Remove some with trio-raft schedule remove")

    def _has_room_for(self, name: str) -> bool:
        if not self.is_full():
            return True
        total = len(self.by_name)
        has_reserves = self._leases.rules.has_reserves
        return has_reserves and self.tally.admits(namespace_of(name), 1, total=total, limit=MAX_SCHEDULES)

    def claim(self, claim: v3.StoreClaimV3, write: Write) -> Claim:
        """Set the schedule to the caller's period or cron expression, and give the caller the due run, if any."""
        self._look_at_term()
        self._begin_hold()
        time = self.time_of(claim)
        if claim.cron and not claim.instant <= time < claim.following:
            return Claim(time)
        old = self._for_claim(claim)
        last = self.last_run(old)
        lost = 0.0 if last == old.last else last.started
        schedule = old._replace(cron=claim.cron, period=claim.period, lead=claim.lead, last=last)
        schedule, due, missed = self._decide(schedule, claim, is_changed=claim.cron != old.cron)
        if (due or schedule.requested) and claim.lease and self._is_held_back(schedule):
            self.put(schedule)
            return Claim(time, next=time + max(self._held_until - self._leases.time, 1.0), lost=lost)
        if due and claim.cron and self._leases.rules.follows_calendar:
            self._record(claim.name, [Span(due, due, claim.following)])
        if schedule.requested and not due:
            # An operator who has mended the cause of a failure wants the work of that run.
            repeats_instant = bool(claim.cron) and claim.cron == old.cron and last.outcome in _FAILURES
            due = schedule.base if repeats_instant else time
        if due:
            schedule = run_rules.with_new_run(schedule, claim, due=due, time=time)
        if due or schedule.period != old.period:
            self._write_key(schedule, write)
        self.put(schedule)
        return Claim(time, due, schedule.next, missed, lost)

    def _for_claim(self, claim: v3.StoreClaimV3) -> Schedule:
        """Return the schedule that ``claim`` names, or a new one, with its times on the clock that the claim uses."""
        old = self.by_name.get(claim.name)
        is_new_expression = bool(claim.cron) and (old is None or old.cron != claim.cron)
        if is_new_expression and self._leases.rules.follows_calendar:
            self.histories[claim.name] = self._history(claim.name)._replace(since=self._leases.time)
        if old is None:
            if is_new_expression and self._leases.rules.follows_calendar:
                # Not a real run: this span marks when runs start to be owed, in case the calendar is set back.
                self._record(claim.name, [Span(self.date, self.date, claim.following)])
            return self._new(claim)
        if old.cron and not claim.cron:
            # The calendar may have gone back since the last run.  A period must not count from the future.
            old = old._replace(base=min(old.base, self.date))
        if seconds := self.time_of(claim) - self.time_of(old):
            return run_rules.shifted(old, seconds)
        return old

    def _decide(self, schedule: Schedule, claim: v3.StoreClaimV3, *, is_changed: bool) -> run_rules.Decision:
        time = self.time_of(claim)
        if not self._leases.rules.follows_calendar:
            if claim.cron:
                return run_rules.by_cron(schedule, claim, time)
            return run_rules.by_period(schedule, claim, time, claim.last)
        told = self.told_starts.pop(claim.name, 0.0)
        if claim.cron:
            history = self._history(claim.name).without_far_future(time, self._leases.time)
            history = history.with_recalled(claim.instant, claim.following, self._leases.time)
            self.histories[claim.name] = history
            has_run = history.has_run(claim.instant, self._leases.time) or claim.instant <= claim.last <= time
            return run_rules.by_calendar(schedule, claim, time, has_run=has_run, is_changed=is_changed)
        # Log time may have been far ahead before a restore.  The caller would repeat such a start until it has come.
        last = claim.last if claim.last <= time + claim.period else 0.0
        return run_rules.by_period(schedule, claim, time, max(last, told))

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
            new = self._give_back(schedule)
        elif schedule.before is not None or schedule.last.outcome == RUNNING:
            # A run is the last one again when the shell gives back a later claim.  It still owes its outcome.
            new = run_rules.with_outcome(schedule, end, self.time_of(schedule))
        else:
            new = None
        if new is None:
            return
        if new.base != schedule.base:
            self._write_key(new, write)
        self.put(new._replace(before=None))

    def _give_back(self, schedule: Schedule) -> Schedule | None:
        new = run_rules.before_claim(schedule)
        # A run that repeats a failed one has the same base.
        if new is not None and new.base != schedule.base and schedule.name in self.histories:
            self.histories[schedule.name] = self.histories[schedule.name].without(schedule.base)
        return new

    def repair(self, repair: v3.StoreRepairScheduleV3, write: Write) -> None:
        """Apply an operator's command to run a schedule now, or to remove it.  Raises Conflict."""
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
        self._look_at_term()
        for agenda in self._by_period, self._by_cron:
            while agenda.waiting:
                _, name = agenda.waiting[0]
                if not self._is_due(self.by_name[name]):
                    break
                self.put(self.by_name[name])

    # ------------------------------------------------------------------------------------ the calendar

    def set_calendar(self, command: v4.StoreCalendarV4) -> None:
        if command.term != self._leases.term:
            return
        before = self.date
        self.calendar = Calendar(command.offset, command.rate, set_at=self._leases.time, term=command.term)
        self._note_next_expiry()
        if abs(self.date - before) < _SMALL_CORRECTION:
            return
        correct = self._set_back if self.date < before else self._set_forward
        for _, name in list(self._by_cron.by_overdue):
            schedule = self.by_name[name]
            corrected = correct(schedule)
            if schedule.last.outcome == RUNNING:  # The run's duration must not include the correction.
                started = schedule.last.started + self.date - before
                corrected = corrected._replace(last=schedule.last._replace(started=started))
            if corrected != schedule:
                self.put(corrected)

    def _set_back(self, schedule: Schedule) -> Schedule:
        """Return a cron schedule adjusted for a calendar that was set back.

        Earlier cron times may lack their run.  Only the holder of its lock can compute them, so the schedule is due.
        """
        history = self._history(schedule.name)
        self.histories[schedule.name] = history
        first_owed = min(schedule.next, history.first_owed(self.date))
        return schedule._replace(next=first_owed, requested=min(schedule.requested, self.date))

    def _set_forward(self, schedule: Schedule) -> Schedule:
        """Return a cron schedule adjusted for a calendar that was set forward.

        A cron time that the jump skips counts as missed, unless it was before the schedule had its expression.
        """
        since = self._history(schedule.name).since
        if not since:
            return schedule
        return schedule._replace(next=max(schedule.next, since + self.calendar.offset))

    def _look_at_term(self) -> None:
        self.calendar = self.calendar.in_term(self._leases.term, self._leases.time)
        self._note_next_expiry()

    def _history(self, name: str) -> RunHistory:
        if name in self.histories:
            return self.histories[name]
        schedule = self.by_name.get(name)
        if schedule is None or not (schedule.cron and schedule.base):
            return RunHistory()
        # Format 3 knew only the last run.
        return RunHistory(spans=(Span(0.0, schedule.base, max(schedule.base, schedule.next)),))

    def _record(self, name: str, spans: Iterable[Span]) -> None:
        self.histories[name] = self._history(name).with_spans(spans)

    # ------------------------------------------------------------------------------------ after a restore

    def note_restored(self) -> None:
        self._is_restored = True

    def note_last_runs(self, runs: list[v4.LastRunsV4]) -> None:
        self._begin_hold()
        for each in runs:
            has_room = len(self.histories) + len(self.told_starts) < 2 * MAX_SCHEDULES
            if not has_room and each.name not in self.by_name:
                continue
            if each.spans:
                self._record(each.name, [Span(*span) for span in each.spans])
            if each.started:
                self.told_starts[each.name] = max(each.started, self.told_starts.get(each.name, 0.0))
            self._end_met_request(each)

    def _end_met_request(self, runs: v4.LastRunsV4) -> None:
        """Drop an operator's request for a run, restored from a backup, if ``runs`` shows a run made since then."""
        schedule = self.by_name.get(runs.name)
        latest = max([runs.started, *(last for _, last, _ in runs.spans)])
        if schedule is not None and 0 < schedule.requested <= latest:
            self.put(schedule._replace(requested=0.0))

    def _begin_hold(self) -> None:
        if self._is_restored:
            self._is_restored = False
            self._held_until = self._leases.time + RESTORE_SECONDS
            self._note_next_expiry()

    def _is_held_back(self, schedule: Schedule) -> bool:
        return self._leases.time < self._held_until or (bool(schedule.cron) and self.calendar.is_in_doubt)

    # ------------------------------------------------------------------------------------ the keys of 0.4.0

    def note_keys(self, staged: Staged) -> None:
        """Update the schedules whose ``STARTED`` keys are written, which is how release 0.4.0 records runs.

        A put of such a key starts a run, and a delete ends the period.
        """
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
        time = self.time_of(old)
        due = old.next if old.cron else time + period
        self.put(Schedule(old.name, old.cron, old.period, old.lead, base=time, next=due, last=Run(started=time)))

    def _write_key(self, schedule: Schedule, write: Write) -> None:
        """Write or delete the ``STARTED`` key by which clients of release 0.4.0 see a schedule's current period.

        The caller must then ``put`` the schedule, to overwrite what ``note_keys`` makes of this write.
        """
        if schedule.cron:
            return
        key = STARTED + schedule.name
        ends = schedule.next - schedule.lead
        if ends > self._leases.time:
            write({key: (msgpack.packb(schedule.period), tick_at(ends))})
        elif self._keys.get(key) is not None:
            write({key: None})

    def _new(self, claim: v3.StoreClaimV3) -> Schedule:
        if len(self.by_name) >= MAX_SCHEDULES and (name := self._forgettable()) is not None:
            self._remove(name)
        base = self._start_by_key(claim)
        if base and claim.cron:
            base = self.calendar.date_at(base)
        due = claim.following if claim.cron else self._leases.time
        return Schedule(claim.name, claim.cron, claim.period, claim.lead, base, due, last=Run(started=base))

    def _start_by_key(self, claim: v3.StoreClaimV3) -> float:
        """Return when a client of release 0.4.0 began the current period, judging by its ``STARTED`` key; or 0."""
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
        is_due = self._is_due(schedule)
        self._list(schedule._replace(is_due=is_due))
        if not is_due:
            return
        self._notify((_TOPIC, schedule.name))
        has_timer = 0 < schedule.period <= SHORT_PERIOD and not schedule.lead
        if not has_timer:
            self._note_due(schedule.name)

    def _is_due(self, schedule: Schedule) -> bool:
        return schedule.due <= self.time_of(schedule) and not self._is_held_back(schedule)

    def restore(self, schedules: Iterable[Schedule]) -> None:
        for schedule in schedules:
            self._list(schedule)

    def capture(self) -> dict[str, Collection[Any]]:
        """Return the snapshot sections that format 4 adds for schedules: the calendar, and records of past runs."""
        return {
            "calendar": [(self.calendar, self._is_restored, self._held_until)],
            "run histories": self.histories.copy(),
            "told starts": self.told_starts.copy(),
        }

    def restore_calendar(self, item: Any) -> None:
        fields, self._is_restored, self._held_until = item
        self.calendar = Calendar(*fields)
        self._note_next_expiry()

    def _request(self, schedule: Schedule) -> None:
        self.put(schedule._replace(requested=schedule.requested or self.time_of(schedule)))

    def _forgettable(self) -> str | None:
        """Return the name of a schedule that can be evicted, if any: its period has ended, and nobody runs it.

        Its next run would start at the same time without the stored schedule.
        """
        if len(self._by_period.waiting) == len(self._by_period):
            return None  # No periodic schedule is due.
        for _, name in self._by_period.by_overdue:
            if self.by_name[name].is_due and not self._leases.holders(name):
                return name
        return None

    def _remove(self, name: str) -> None:
        self._unlist(name)
        del self.by_name[name]
        self.histories.pop(name, None)
        self.told_starts.pop(name, None)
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
        self._agenda_of(schedule).add(schedule)
        self._note_next_expiry()

    def _unlist(self, name: str) -> None:
        old = self.by_name.get(name)
        if old is None:
            return
        if old.last.outcome in _FAILURES:
            self.failed -= 1
        self._agenda_of(old).remove(old)

    def _agenda_of(self, schedule: Schedule) -> Agenda:
        return self._by_cron if schedule.cron else self._by_period

    def _note_next_expiry(self) -> None:
        by_cron = math.inf if self.calendar.is_in_doubt else self.calendar.log_time_of(self._by_cron.first_due)
        self.next_expiry = max(min(self._by_period.first_due, by_cron), self._held_until)


def _period_in(value: bytes) -> float:
    """Decode the period from the value of a schedule's ``STARTED`` key; 0 if the key holds something else."""
    with suppress(Exception):
        period = msgpack.unpackb(value[:9])  # No msgpack number is longer.
        if isinstance(period, int | float) and 0 < period <= MAX_TTL_SECONDS:
            return float(period)
    return 0.0
