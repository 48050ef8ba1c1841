"""The calls of a child, and the moment in its stop at which their programs are killed.

Nothing tells which call has started a program.  So all programs are killed together, when no call has a right to go on.

========  =========================================================================  ==========
state     event                                                                      next state
========  =========================================================================  ==========
working   a signal, or a call exceeds the time limit                                 stopping
stopping  calls are left: all are overdue, or the grace or the worker has ended      cutting
cutting   no program is left, or ``SWEEP_SECONDS`` have passed                       cut
========  =========================================================================  ==========

From ``cutting`` on, a call's result does not count, and no program may start.  One that C code starts all the same
is killed by the keeper, when the child has ended.
"""

import itertools
import os
import signal
import sys
import threading
import time

from trio_raft._cli.worker.processes.keeper import can_list_processes, kill_descendants
from trio_raft._cli.worker.processes.reports import Report, Reporter
from trio_raft._cli.worker.stop import EXIT_SECONDS, Stop

POLL_SECONDS = 0.02
SETTLE_SECONDS = 0.25
"""After a stop is due, the store's worker may still begin a call for so long."""
SWEEP_SECONDS = 0.5
"""For killed programs to go.  One may wait for a disk, but it runs no more of its code."""
CUT_SECONDS = 1.0
"""After the grace period, the store's worker waits so long for the cut.  Then it gives the jobs back."""
LEAVE_SECONDS = CUT_SECONDS + 3.0
"""After the grace period, until the store's worker has ended.  That needs 2 s, unless a job blocks it."""
EXIT_AFTER_CUT_SECONDS = 1.0
"""Python's exit would wait for the threads of jobs that other processes are repeating by now."""

_STARTS_OF_PROGRAMS = frozenset(("subprocess.Popen", "os.system", "os.posix_spawn", "os.fork", "os.forkpty"))
"""Python's audit events."""


class Cutoff:
    """It has a thread of its own, so it also works while a job blocks the event loop."""

    def __init__(self, stop: Stop, reporter: Reporter, *, grace: float, keeper: int) -> None:
        self._stop = stop
        self._reporter = reporter
        self._grace = grace
        self._keeper = keeper
        self._numbers = itertools.count()
        self._running: set[int] = set()
        self._overdue: set[int] = set()
        self.has_begun = False
        """True in the states ``cutting`` and ``cut``."""
        self.is_complete = False
        """True in the state ``cut``."""
        stop.due.add_done_callback(self._note_stop)
        threading.Thread(target=self._run, name="trio_raft cutoff", daemon=True).start()

    def begin_call(self, job_id: str) -> int:
        """Returns the call's number."""
        number = next(self._numbers)
        self._running.add(number)
        self._reporter.send(Report.BEGAN, f"{number} {job_id}")
        return number

    def note_overdue(self, number: int, reason: str) -> None:
        self._running.discard(number)
        self._overdue.add(number)
        self._stop.request(0, reason)
        self._reporter.send(Report.ENDED, number)

    def end_call(self, number: int) -> None:
        self._running.discard(number)
        self._reporter.send(Report.ENDED, number)

    def _note_stop(self, _: object) -> None:
        self._reporter.send(Report.STOPPING, self._grace + LEAVE_SECONDS)

    def _run(self) -> None:
        self._stop.due.result()
        began = time.monotonic()
        while not self._is_due(time.monotonic() - began):
            if self._stop.worker_ended.is_set() and not self._running and not self._overdue:
                self._reporter.send(Report.STOPPING, EXIT_SECONDS + 1)  # ``Stop`` comes first, unless it is blocked.
                return
            time.sleep(POLL_SECONDS)
        self._cut()
        self._stop.worker_ended.wait()  # ``Stop`` bounds this.
        self._reporter.send(Report.STOPPING, EXIT_AFTER_CUT_SECONDS)

    def _is_due(self, seconds_stopping: float) -> bool:
        if self._stop.worker_ended.is_set():
            return bool(self._running or self._overdue)  # Their jobs were taken away.
        if self._running:
            return seconds_stopping >= self._grace
        return bool(self._overdue) and seconds_stopping >= SETTLE_SECONDS

    def _cut(self) -> None:
        self.has_begun = True
        sys.addaudithook(_refuse_programs)
        if not can_list_processes():
            os.killpg(0, signal.SIGTERM)  # This process is in the group too, so SIGKILL must wait for its exit.
        deadline = time.monotonic() + SWEEP_SECONDS
        while kill_descendants(self._keeper) and time.monotonic() < deadline:
            time.sleep(POLL_SECONDS)
        self.is_complete = True


def _refuse_programs(event: str, _arguments: object) -> None:
    """A job may start its program again when that is killed, and would then work beside its own retry."""
    if event in _STARTS_OF_PROGRAMS:
        raise RuntimeError("this process of trio-raft worker is being ended, so it starts no program")
