"""Virtual time in which code takes time: each member has a processor, and all other tasks compute for free.

Sockets may be real, because the loopback interface delivers at once.  The host's speed does not matter.
"""

import math
import random
from collections import deque
from contextvars import ContextVar

import attrs
import trio
from trio._core._run import GLOBAL_RUN_CONTEXT

STEPS_AT_ONCE = 8
"""Of one processor, before the others catch up.  Fewer are more exact, and slower to simulate."""

_current = ContextVar("processor", default=None)


@attrs.define
class Processor:
    """It runs its tasks in turns, as an event loop of its own would."""

    step_seconds: float
    busy_until: float = 0.0
    this_turn: list = attrs.Factory(list)
    next_turn: list = attrs.Factory(list)

    def take_steps(self):
        if not self.this_turn:
            # Trio wakes cancelled tasks in the order of their addresses, which no seed repeats.
            self.this_turn = sorted(self.next_turn, key=lambda task: task._counter)
            random.shuffle(self.this_turn)
            self.next_turn = []
        steps = self.this_turn[:STEPS_AT_ONCE]
        del self.this_turn[:STEPS_AT_ONCE]
        return steps


def spend(seconds):
    """Keep this task's processor busy, if it has one."""
    if processor := _current.get():
        processor.busy_until += seconds


class _RunQueue(deque):
    def append(self, task):
        if processor := task.context.get(_current):
            processor.next_turn.append(task)
        else:
            super().append(task)


class Processors(trio.abc.Clock, trio.abc.Instrument):
    def __init__(self):
        self._now = 0.0
        self._all = []
        self._queue = _RunQueue()
        self._must_poll = True

    def run(self, main, *, within):
        async def limited():
            with trio.fail_after(within):
                await main()

        trio.run(limited, clock=self, instruments=[self])

    def add(self, step_seconds):
        """A processor for this task, and for those that it starts."""
        self._all.append(Processor(step_seconds))
        _current.set(self._all[-1])

    def start_clock(self):
        GLOBAL_RUN_CONTEXT.runner.runq = self._queue  # Trio has no public way to hold a task back.

    def current_time(self):
        processor = _current.get()
        return max(self._now, processor.busy_until) if processor else self._now

    def after_task_step(self, task):
        self._must_poll = True
        if processor := task.context.get(_current):
            processor.busy_until += processor.step_seconds

    def deadline_to_sleep_time(self, deadline):
        """Trio is idle.  What the last steps have sent arrives before any time passes."""
        if not self._must_poll:
            self._advance(deadline)
        self._must_poll = False
        return 0

    def _advance(self, deadline):
        wanted = [each for each in self._all if each.this_turn or each.next_turn]
        for processor in wanted:
            if processor.busy_until <= self._now:
                processor.busy_until = self._now
                self._queue.extend(processor.take_steps())
        due = min([deadline, *(each.busy_until for each in wanted)])
        if due < math.inf:
            self._now = max(self._now, due)
