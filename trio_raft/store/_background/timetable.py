"""When a singleton's runs are due.  The store decides that (``_machine/schedules.py``); this asks it, and reports back.

    state       is left by                                for
    waiting     the time of the next run, or a request    claiming
    claiming    an answer with a run                      running
                an answer without one                     waiting
                an error that leaves the claim in doubt   reporting
    running     the end of the run                        reporting
    reporting   the store's answer to the report          waiting

A *claim* is a command that asks the store for the run that is due.  House rule: each claim that may have got a run is
reported, however long an outage lasts, and before the next claim.
"""

import math
from collections.abc import Callable
from contextlib import suppress
from datetime import UTC, datetime, tzinfo
from functools import partial

import trio

from trio_raft._types.dates import utc_of
from trio_raft.store._background.cron import Cron
from trio_raft.store._background.process import this_process
from trio_raft.store._client.leases import Lock
from trio_raft.store._client.lock_group import Place
from trio_raft.store._client.renewal import HeldLeases
from trio_raft.store._client.schedules import Attempt
from trio_raft.store._client.values import pack, unpack
from trio_raft.store._errors import InvalidArgument
from trio_raft.store._format import commands_v3 as v3
from trio_raft.store._format import commands_v4 as v4
from trio_raft.store._format.outcomes import JobOutcome
from trio_raft.store._format.run_history import WEEK
from trio_raft.store._format.schedules import SHORT_PERIOD, Claim
from trio_raft.store._log import logger

MIN_WAIT_SECONDS = 0.01
"""The least wait, in seconds, after asking the store for a run too early.  The cluster's clock moves in steps."""

REPORT_SECONDS = 0.5
"""How long to wait for the store to accept a run's outcome.  After that, the report goes on in the background."""

QUIET_SECONDS = 60.0
"""The least time between two warnings of one kind.  With a short period, each run may be late."""

EARLY_SECONDS = 30.0
"""If a cron run is due this much sooner than the store had announced, the members' clocks were set forward."""

Rule = float | Cron
"""A singleton's schedule: a period in seconds, or a cron expression."""


def rule_of(period: float | None, cron: str | None, zone: str | tzinfo | None) -> Rule | None:
    """Return the schedule that a singleton's arguments give, or None.  Raises TypeError and InvalidArgument."""
    if cron is None:
        if zone is not None:
            raise InvalidArgument("zone applies only to cron. For a time of day, pass cron in place of every")
        return period
    if period is not None:
        raise InvalidArgument("a singleton has either every or cron: pass one of them")
    return Cron(cron, zone)


class Timetable:
    """Asks the store when one singleton's runs are due, claims them for this process, and reports their outcomes."""

    def __init__(self, holding: HeldLeases, name: str, rule: Rule, title: str) -> None:
        """``name`` is the singleton's name in the store, and ``title`` begins each log message."""
        self._calls = holding.calls
        self._last_runs = holding.last_runs
        self._name = name
        self.rule = rule
        self._title = title
        self._claim = Claim(time=0.0)
        """The store's answer to the last request for a due run."""
        self._claim_received = 0.0
        """When the store's answer to the last request for a run arrived, on Trio's clock."""
        self._time = 0.0
        """The current time as the store last reported it, on the clock that this schedule uses; or 0."""
        self._place: Place | None = None
        """The singleton's entry in a group of locks that share one lease; None if its lock has its own lease."""
        self._awaited = 0.0
        """The time of the next cron run, as the store announced it since this process got the lock; or 0."""
        self._last_due = 0.0
        """The scheduled time of the last run that began in this process."""
        self._undo_start: Callable[[], object] | None = None
        """Undoes ``note_start`` if the run never begins.  Set from just before a run until it is reported."""
        self._attempt = Attempt(self._calls, name)
        self._reported: trio.Event | None = None
        self._warned_at: dict[str, float] = {}
        """When each kind of warning was last logged, on Trio's clock."""

    @property
    def next_at(self) -> float:
        """When the next run is due, on Trio's clock."""
        return self._claim_received + self._claim.next - self._claim.time

    @property
    def next_text(self) -> str:
        return self._text(self._claim.next)

    def take_over(self, place: Place | None) -> None:
        """Reset the timetable for a process that has just acquired the singleton's lock."""
        self._place = place
        self._awaited = 0.0
        if place is not None:
            self._time = place.group.date

    async def wait(self) -> None:
        """Wait until a run may be due, so that it is worth calling ``claim`` again."""
        if not self._claim.next:
            return
        if isinstance(self.rule, float) and self.rule <= SHORT_PERIOD:
            pause = 0.0 if self._claim.due else MIN_WAIT_SECONDS
            await trio.sleep_until(max(self.next_at, self._claim_received + pause))
            return
        if self._place is not None:
            await self._place.has_news.wait()  # So one query waits for all schedules of the group.
        # This also shows that the store answers.  A process that is stopped in an outage cannot give a claim back.
        [time] = await self._calls.query(v3.StoreDueV3(self._name))
        self._time = unpack(time)

    async def wait_for_report(self) -> None:
        if self._reported is not None:
            await self._reported.wait()

    async def claim(self, lock: Lock) -> datetime | None:
        """Ask the store for the run that is due, which this process must then start.

        Returns the run's scheduled time, or None if the store grants no run.  The caller must call ``report``
        afterwards, even after an error or a cancel.
        """
        self._attempt = Attempt(self._calls, self._name)
        if self._place is not None:
            self._place.has_news = trio.Event()
        command = self._claim_command(lock)
        is_early = trio.current_time() < self.next_at - EARLY_SECONDS
        claim = await self._attempt.claim(command)
        self._claim = claim
        self._claim_received = trio.current_time()
        self._time = claim.time
        self._forget_future_run(claim.time)
        if command.cron and claim.next:
            self._note_instant(command, claim, is_early=is_early)
        if claim.lost:
            text = "%s: the run that started at %s was cut off, because its process died or lost the lock. %s"
            logger.warning(text, self._title, self._text(claim.lost), self._outlook())
        if claim.missed:
            self.warn("missed", f"it has missed a run at {self._text(claim.missed)}, and any since. {self._outlook()}")
        return self._date(claim.due) if claim.due else None

    def _forget_future_run(self, time: float) -> None:
        """Correct the remembered time of the last run if the store's clock, now at ``time``, has gone back.

        A restore sets back log time, which periods use.  A correction sets back the wall clock, which cron uses.
        """
        if not isinstance(self.rule, Cron):
            self._last_due = min(self._last_due, time)
        elif self._last_due > time + WEEK:
            self._last_due = 0.0

    def _note_instant(self, command: v3.StoreClaimV3, claim: Claim, *, is_early: bool) -> None:
        is_final = claim.next == command.following  # Otherwise the store holds the run back.
        if is_final and not claim.due and not is_early and command.instant == self._awaited > 0:
            text = f"it skips {self._text(command.instant)}, which had its run before the members' clocks were set back"
            self.warn("skipped", text)
        self._awaited = claim.next if is_final else 0.0

    def note_start(self) -> None:
        """Record locally that a run is about to begin, in case the store is restored from backup during the run."""
        due = self._claim.due
        if isinstance(self.rule, Cron):
            runs = self._last_runs.with_instant(self._name, due, self._claim.next)
        else:
            runs = v4.LastRunsV4(self._name, started=due, spans=[])
        before = self._last_runs.replace(self._name, runs)
        self._undo_start = partial(self._last_runs.replace, self._name, before)

    def _claim_command(self, lock: Lock) -> v3.StoreClaimV3:
        holder = pack(this_process(), "holder")
        command = partial(v3.StoreClaimV3, self._name, lock.lease_id, self._attempt.id, holder, last=self._last_due)
        if not isinstance(self.rule, Cron):
            return command(period=self.rule)
        if not self._time:
            return command(cron=self.rule.text, instant=0.0, following=0.0)  # The answer tells the time.
        instant, following = self.rule.around(self._time)
        return command(cron=self.rule.text, instant=instant, following=following)

    async def report(self, outcome: JobOutcome, error: str, began: float | None) -> None:
        """Send the claimed run's outcome to the store in the background, and wait briefly, even if cancelled."""

        async def run(attempt: Attempt, reported: trio.Event) -> None:
            try:
                with suppress(trio.ClosedResourceError):
                    await attempt.report(outcome, error, began)
            finally:
                reported.set()

        if began is not None:
            self._last_due = self._claim.due
        elif self._undo_start is not None:
            self._undo_start()
        self._undo_start = None
        if self._attempt.may_have_run and not self._calls.nursery.cancel_scope.cancel_called:
            self._attempt.may_have_run = False
            self._reported = trio.Event()
            self._calls.nursery.start_soon(run, self._attempt, self._reported)
            with trio.move_on_after(REPORT_SECONDS, shield=True):
                await self._reported.wait()

    def warn(self, kind: str, text: str) -> None:
        """Log a warning about a late or skipped run, at most once per ``QUIET_SECONDS`` for each ``kind``."""
        if trio.current_time() >= self._warned_at.get(kind, -math.inf) + QUIET_SECONDS:
            self._warned_at[kind] = trio.current_time()
            logger.warning("%s: %s", self._title, text)

    def _outlook(self) -> str:
        if self._claim.due:
            return f"The run for {self._text(self._claim.due)} starts now"
        return f"The next run is due at {self.next_text}"

    def _date(self, time: float) -> datetime:
        zone = self.rule.zone if isinstance(self.rule, Cron) else UTC
        return utc_of(time).astimezone(zone)

    def _text(self, time: float) -> str:
        return self._date(time).isoformat(" ", "seconds")
