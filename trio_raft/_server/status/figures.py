"""This module collects the machine's gauges, or *figures* (``StateMachine.status_figures``), and finds their problems.

A machine on the event loop is asked whenever somebody wants its figures.  One in a thread is asked once a second, and
for each status report; ``Node.statistics`` cannot wait for it.

House rule: whatever the hook does, the node goes on.  Nothing of its exceptions is shown but their class and place,
because their text may quote the program's data.
"""

import logging
import math
import re
import traceback
from collections.abc import Callable, Iterable, Iterator
from contextlib import suppress
from itertools import islice
from pathlib import PurePath
from typing import Any

import attrs
import trio

from trio_raft._errors import one_line
from trio_raft._runtime.decimals import with_copied_decimals
from trio_raft._server.machine.host import MachineHost
from trio_raft._server.raft.core.server import Server
from trio_raft._types.figure import MAX_SHARES, NEARLY_FULL, Figure, amount_text, percent_text, words_of
from trio_raft._types.messages import Problem, ServerId

MAX_FIGURES = 32
MAX_TEXT_CHARS = 300

MAX_NAMESPACE_CHARS = 63
MAX_FIGURES_WITH_SHARES = 5
"""The most gauges that keep their breakdown by namespace, so that a status report fits into a message."""

POLL_SECONDS = 1.0

TURN_SECONDS = 0.1
"""How many seconds a status report waits for the state machine's thread, before it uses the previous gauges."""

QUICK_SECONDS, REST = 0.005, 20
"""After a ``status_figures`` call slower than ``QUICK_SECONDS``, the next waits ``REST`` times that call's duration."""

LONG_REST = 1000
"""The backoff of ``status_figures``, as a multiple of its duration, after it blocked the event loop twice in a row.

A single slow call may only mean that the whole process was suspended.
"""

QUIET_SECONDS = 60.0
"""How many seconds a problem must be absent before it is logged again, as a value may swing around its limit."""

_NAME = re.compile(r"[a-z][a-z0-9_]{0,63}")

logger = logging.getLogger("trio_raft.node")


class Figures:
    """Collects a state machine's gauges from ``status_figures``, backing off if it is slow, to protect the node."""

    def __init__(self, server: Server, hook: Callable[[float], Iterable[object]]) -> None:
        self.failure = ""
        """Why gauges are missing from the last call of ``status_figures``; empty if none are."""
        self._server = server
        self._hook = hook
        self._clock = server.environment.clock
        self._last: tuple[Figure, ...] = ()
        self._rests_until = -math.inf
        self._blocked_for = 0.0
        """The seconds for which the last call of ``status_figures`` blocked the event loop; 0 if it did not."""
        self._is_wanted = trio.Event()
        self._has_looked = trio.Event()

    def current(self) -> tuple[Figure, ...]:
        """Return the state machine's gauges without waiting; the cached ones if it cannot be asked right now."""
        if not self._has_state():
            return ()
        if self._server.machine_thread is None and self._is_rested():
            self._server.stalls.begin()
            self._note(*with_copied_decimals(self._call, self._log_time()))
        return self._last

    async def fresh(self) -> tuple[Figure, ...]:
        """Return the state machine's gauges, waiting at most ``TURN_SECONDS`` for its thread to refresh them."""
        if self._server.machine_thread is not None:
            # ``run`` makes the call, so that a slow one is measured although nobody waits for its end.
            self._is_wanted.set()
            with self._clock.move_on_after(TURN_SECONDS):
                await self._has_looked.wait()
        return self.current()

    async def run(self) -> None:
        """Poll the state machine's gauges.  Only the leader logs new problems, as a follower's state may be stale."""
        seen: dict[tuple[str, str], float] = {}
        while True:
            await self._ask_thread()
            figures = self.current()
            now = self._clock.now()
            seen = {key: at for key, at in seen.items() if now - at < QUIET_SECONDS}
            for figure in figures if self._server.leadership is not None else ():
                for problem in problems_of([figure], self._server.host):
                    if (figure.name, problem.code) not in seen:
                        self._log(logging.ERROR if problem.degrades else logging.WARNING, problem.text, problem.remedy)
                    seen[figure.name, problem.code] = seen[figure.name, "nearly_full"] = now
            self._has_looked.set()
            self._has_looked = trio.Event()
            self._is_wanted = trio.Event()
            with self._clock.move_on_after(POLL_SECONDS):
                await self._is_wanted.wait()

    async def _ask_thread(self) -> None:
        if (thread := self._server.machine_thread) is not None and self._is_rested():
            async with thread.turn:
                if self._has_state():
                    self._note(*await thread.run("status_figures", with_copied_decimals, self._call, self._log_time()))

    def _has_state(self) -> bool:
        """May the state machine's gauges be reported now?

        Not if the node is closed, quarantined or restoring a snapshot.  Nor while a new leader replays its log, because
        alerts rely on the leader's gauges.
        """
        server = self._server
        state = self._server.state
        if server.closed or server.snapshots.restore_due or server.standing.quarantined_for:
            return False
        return server.leadership is None or state.log.term_at(state.last_applied) == state.current_term

    def _is_rested(self) -> bool:
        return self._clock.now() >= self._rests_until

    def _log_time(self) -> float:
        """Estimate the cluster's log time.  This reads Trio's clock, so the machine's thread cannot call it."""
        return sum(self._server.log_clock.last_known()) or self._clock.wall_time()

    def _call(self, time: float) -> tuple[tuple[Figure, ...], str, float]:
        """Call ``status_figures``, and return the gauges, a text about any failure, and the seconds taken.

        Runs in the thread in which the state machine is called.
        """
        found: dict[str, Figure] = {}
        failure = ""
        began = self._clock.stopwatch()
        try:
            for place, item in enumerate(self._hook(time), start=1):
                if place > MAX_FIGURES + len(self._server.host.uncounted_figures.intersection(found)):
                    failure = f"gave more than {MAX_FIGURES} figures"
                    break
                if (figure := _checked(item)) is None or figure.name in found:
                    failure = (
                        f"gave an item, number {place}, that is no Figure with a valid, new name and a finite value"
                    )
                elif figure.shares and sum(1 for each in found.values() if each.shares) == MAX_FIGURES_WITH_SHARES:
                    found[figure.name] = attrs.evolve(figure, shares=())
                else:
                    found[figure.name] = figure
        except (Exception, SystemExit) as error:
            *_, (frame, line) = traceback.walk_tb(error.__traceback__)
            failure = f"raised {type(error).__name__} ({PurePath(frame.f_code.co_filename).name}, line {line})"
        return tuple(found.values()), failure, self._clock.stopwatch() - began

    def _note(self, figures: tuple[Figure, ...], failure: str, seconds: float) -> None:
        server = self._server
        if seconds > QUICK_SECONDS:
            self._rests_until = self._clock.now() + REST * seconds
        blocks = server.machine_thread is None and seconds > server.config.timeouts.loop_blocked_threshold
        if blocks:
            server.note_blocked("status_figures", seconds)
        if blocks and self._blocked_for:
            rest = LONG_REST * min(seconds, self._blocked_for)
            self._rests_until = self._clock.now() + rest
            figures = ()
            failure = f"blocked the event loop twice in a row, and is not called for {rest:.0f} s"
        self._last = figures
        self._blocked_for = seconds if blocks else 0.0
        self.failure = failure and f"status_figures {failure}"

    def _log(self, level: int, text: str, remedy: str) -> None:
        node_id = self._server.node_id
        with suppress(Exception):  # A handler may raise anything.
            logger.log(level, "%s", one_line(f"{node_id}: {text}. {remedy}"), extra={"node_id": node_id})


def _checked(item: Any) -> Figure | None:
    """A sanitised copy of the gauge ``item`` that is safe to send and show; None if it is no valid ``Figure``."""
    with suppress(Exception):
        if isinstance(item, Figure) and _NAME.fullmatch(item.name):
            value = item.value
            limit = None if item.limit == math.inf else item.limit
            if math.isfinite(value) and (limit is None or math.isfinite(limit)):
                is_full = bool(item.is_full) or (limit is not None and bool(value >= limit))
                limit = None if limit is None else float(limit)
                name = _text(item.name)
                shares = tuple(_checked_share(*each) for each in islice(item.shares, MAX_SHARES))
                return Figure(name, float(value), _text(item.meaning), limit, is_full, _text(item.remedy), shares)
    return None


def _checked_share(namespace: str, amount: float) -> tuple[str, float]:
    if not math.isfinite(amount):
        raise ValueError("a share must be finite")
    return _text(namespace)[:MAX_NAMESPACE_CHARS], float(amount)


def _text(text: str) -> str:
    """Cut ``text`` to one short line, and return it as a plain ``str`` even if it was a subclass."""
    return "".join([*one_line(text, longest=MAX_TEXT_CHARS)[: MAX_TEXT_CHARS + 1]])


def problems_of(figures: Iterable[Figure], host: MachineHost) -> Iterator[Problem]:
    """Yield the problems that the gauges show.  They name no member, because every member has the same state."""
    for each in figures:
        what = words_of(each.name)
        amount = amount_text(each.name, each.value)
        remedy = each.remedy or "Remove something from the state, or raise the limit"
        if each.limit is not None:
            amount += f" of {amount_text(each.name, each.limit)}"
        if each.is_full:
            text = f"{what} is full ({amount}): what needs more room is refused"
            yield Problem("full", ServerId(""), text + _largest_user(each), remedy)
        elif each.limit is not None and each.value >= NEARLY_FULL * each.limit:
            text = f"{what} is at {percent_text(each.value, each.limit)} of the limit ({amount})"
            yield Problem("nearly_full", ServerId(""), text + _largest_user(each), remedy, degrades=False)
        elif problem := host.problem_in(each):
            yield problem


def _largest_user(figure: Figure) -> str:
    """A sentence, to append to a problem's text, that names the namespace with the largest share of ``figure``."""
    if not figure.shares:
        return ""
    namespace, amount = figure.shares[0]
    if not namespace:
        return f". The largest part, {amount_text(figure.name, amount)}, is in no known namespace"
    return f". The namespace {namespace!r} uses most: {amount_text(figure.name, amount)}"
