"""Pure functions that decide when a schedule runs, and record each run.  ``schedules.py`` keeps the state.

A *claim* is a process's request for a schedule's due run.  An *instant* is a time that a cron expression matches.
"""

from typing import NamedTuple

from trio_raft.store._format import commands_v3 as v3
from trio_raft.store._format.schedules import RUNNING, Run, Schedule


class Decision(NamedTuple):
    """The decision on a process's request to run a schedule now.  A time of 0 stands for none."""

    schedule: Schedule
    """The updated schedule, before any new run is recorded in it."""
    due: float = 0.0
    """The scheduled time of the run that the caller is granted; 0 if it gets none."""
    missed: float = 0.0
    """The first scheduled time that was skipped without a run; 0 if none was."""


def tolerance(period: float) -> float:
    """Return how many seconds late a run may start without shifting later runs.  A later start begins a new period."""
    return min(period / 2, max(1.0, period / 100))


def by_cron(schedule: Schedule, claim: v3.StoreClaimV3, time: float) -> Decision:
    """Decide whether the caller gets a run of a cron schedule, before format 4.

    Only a time that matches the caller's expression is due, and none before ``schedule.next``.  So a new or changed
    expression counts from now.
    """
    owed = schedule.next if schedule.next <= time else 0.0
    if 0 < owed <= claim.instant and claim.instant > claim.last:
        missed = owed if owed < claim.instant else 0.0
        return Decision(schedule, due=claim.instant, missed=missed)
    missed = owed if owed > claim.last else 0.0
    return Decision(schedule._replace(next=claim.following), missed=missed)


def by_calendar(
    schedule: Schedule, claim: v3.StoreClaimV3, time: float, *, has_run: bool, is_changed: bool
) -> Decision:
    """Decide whether the caller gets a run of a cron schedule, in format 4.

    Calendar time may have gone back, so a later run does not prove that ``claim.instant`` has had its run: ``has_run``
    says whether it has.  ``is_changed`` says whether the caller's cron expression is new.
    """
    owed = schedule.next if schedule.next <= time else 0.0
    if 0 < owed <= claim.instant and not has_run:
        missed = owed if owed < claim.instant else 0.0
        return Decision(schedule, due=claim.instant, missed=missed)
    missed = owed if is_changed and owed > claim.last else 0.0
    return Decision(schedule._replace(next=claim.following), missed=missed)


def by_period(schedule: Schedule, claim: v3.StoreClaimV3, time: float, last: float) -> Decision:
    """Decide whether the caller gets a run of a periodic schedule, which is due one period after the last run.

    ``last`` is the last run known to a process, which may be later than the one that a restored store knows.
    """
    base = max(schedule.base, min(last, time))
    due = base + claim.period if base else min(schedule.next, time)
    owed = max(due, schedule.next)
    schedule = schedule._replace(base=base, next=due)
    if time < due - claim.lead:
        return Decision(schedule)
    missed = owed if owed + claim.period <= time else 0.0
    keeps_rhythm = due <= time <= due + tolerance(claim.period)
    return Decision(schedule, due=due if keeps_rhythm else time, missed=missed)


def with_new_run(schedule: Schedule, claim: v3.StoreClaimV3, *, due: float, time: float) -> Schedule:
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


def before_claim(schedule: Schedule) -> Schedule | None:
    """Return the schedule as it was before its last run was claimed; None if that can no longer be undone."""
    if schedule.before is None:
        return None
    base, due, requested, last = schedule.before
    if base and not schedule.cron:
        due = base + schedule.period  # The period may have changed since.
    return schedule._replace(base=base, next=due, requested=requested or schedule.requested, last=last)


def with_outcome(schedule: Schedule, end: v3.StoreEndRunV3, time: float) -> Schedule:
    claimed = schedule.last.started
    # The function may have begun long after its claim.  Neither estimate is too early.
    estimate = min(claimed + end.delay, time - end.seconds)
    started = max(estimate, claimed)
    last = schedule.last._replace(started=started, ended=time, outcome=end.outcome, error=end.error)
    if schedule.period and started > schedule.base + tolerance(schedule.period):
        return schedule._replace(last=last, base=started, next=started + schedule.period)
    return schedule._replace(last=last)


def shifted(schedule: Schedule, seconds: float) -> Schedule:
    """Return the schedule with its times converted to a clock that is ``seconds`` ahead of its own.

    Its last run can then no longer be given back unused.
    """

    def moved(time: float) -> float:
        return time + seconds if time else 0.0

    return schedule._replace(
        base=moved(schedule.base),
        next=moved(schedule.next),
        requested=moved(schedule.requested),
        last=schedule.last._replace(started=moved(schedule.last.started), ended=moved(schedule.last.ended)),
        before=None,
        blocked=moved(schedule.blocked),
    )
