"""The states of one child process, as its parent tracks them.  In the table, "it" is the child.

=========  ==================================================================  ==========
state      event                                                               next state
=========  ==================================================================  ==========
IMPORTING  it reports that the function is imported                            WORKING
WORKING    it reports that it stops, or the parent tells it to                 STOPPING
WORKING,   a call is beyond the time limit, and the child has not noticed it   KILLED
STOPPING
STOPPING   it has not exited in time                                           KILLED
any        it reports that it is cut off                                       KILLED
any        its keeper has exited, or has not in time after the kill            ENDED
KILLED     likewise, after it was cut off                                      REPORTING
REPORTING  the store has its jobs or does not answer, or ``kill`` is called    ENDED
=========  ==================================================================  ==========

A child that is told to stop during its import also goes to STOPPING.
"""

import json
import math
import os
import signal
import subprocess
import sys
import threading
import time
from contextlib import suppress
from enum import Enum, auto
from typing import IO, NamedTuple, cast

import attrs

from trio_raft._cli.store.process_group import start_helper
from trio_raft._cli.worker.log import logger
from trio_raft._cli.worker.processes import keeper
from trio_raft._cli.worker.processes.cutoff import LEAVE_SECONDS, report_jobs
from trio_raft._cli.worker.processes.reports import Listener, Report
from trio_raft._cli.worker.settings import Settings

NOTICE_SECONDS = 2.0
"""Seconds that a child gets to notice that a job exceeded its time limit.  Then it counts as blocked, and is killed."""
MAX_JOBS_SHOWN = 20

# With the parent's path and arguments, the child imports what a worker without children would.
_CHILD = """
import json, sys
_, settings, path, arguments, reports = sys.argv
sys.path[:], sys.argv[:] = json.loads(path), json.loads(arguments)
from trio_raft._cli.worker.processes.child import main
sys.exit(main(json.loads(settings), reports=int(reports)))
"""


class Phase(Enum):
    IMPORTING = auto()
    WORKING = auto()
    STOPPING = auto()
    KILLED = auto()
    REPORTING = auto()
    ENDED = auto()


class _Call(NamedTuple):
    job_id: str
    began: float


class WatchedChild:
    """The parent's handle on one child process.  Creating it starts the child, or raises OSError.  No method waits."""

    def __init__(self, settings: Settings) -> None:
        self._settings = settings
        self.state = Phase.IMPORTING
        self.pid: int | None = None
        self.status: int | None = None
        """The child's return code, once known.  It stays None if the keeper process, which reports it, was killed."""
        self.imported_at: float | None = None
        self.refusal = ""
        """The reason why the child cannot work, if it has reported one."""
        self.has_died = False
        """Whether the child has ended unexpectedly: it neither stopped cleanly nor was killed by the parent."""
        self._calls: dict[str, _Call] = {}
        """The jobs that the child is running, by lease id, oldest first."""
        self._held_signals: set[int] = set()
        """Signals to forward once the child has imported the user's module, which may set handlers for them."""
        self._passed_signals: set[int] = set()
        self._deadline = math.inf
        """The monotonic time by which the child must have exited, in the states STOPPING and KILLED."""
        self._reporting: threading.Thread | None = None
        """The thread that reports the jobs of a child that asked to be killed.  Starts once its processes are dead."""
        reading, writing = os.pipe()
        try:
            self._keeper = start_helper([keeper.__file__, str(writing), *_command(settings, writing)], [writing])
        except OSError:
            os.close(reading)
            raise
        finally:
            os.close(writing)
        self._to_keeper = cast("IO[bytes]", self._keeper.stdin)
        self._listener = Listener(reading)

    def stop(self) -> None:
        """Ask the child to stop.  Its running jobs get the grace period to finish."""
        if self.state in (Phase.IMPORTING, Phase.WORKING):
            self._expect_exit(self._settings.grace + LEAVE_SECONDS if self.state is Phase.WORKING else LEAVE_SECONDS)
            self._send(signal.SIGTERM)

    def pass_on(self, number: int) -> None:
        """Forward a signal that is meant for the user's module to the child, once that module is imported."""
        if self.imported_at is None:
            self._held_signals.add(number)
        elif self.state in (Phase.WORKING, Phase.STOPPING):
            self._passed_signals.add(number)
            self._send(number)

    def fatal_signal(self) -> int | None:
        """Return the signal that killed the child, if it is one that the parent forwarded; otherwise None."""
        if self.status is not None and -self.status in self._passed_signals:
            return -self.status
        return None

    def _send(self, number: int) -> None:
        with suppress(BrokenPipeError):
            self._to_keeper.write(bytes([number]))

    def kill(self) -> None:
        if self.state is Phase.REPORTING:
            self.state = Phase.ENDED
        elif self.state not in (Phase.KILLED, Phase.ENDED):
            self.state = Phase.KILLED
            self._deadline = time.monotonic() + 2 * keeper.END_SECONDS
            self._to_keeper.close()

    def look(self) -> None:
        """Read the child's reports, check its deadlines, and move to the next state if that is due."""
        if self.state is Phase.REPORTING and self._reporting is not None and not self._reporting.is_alive():
            self.state = Phase.ENDED
        if self.state in (Phase.REPORTING, Phase.ENDED):
            return
        # Read the clock and poll the keeper before reading the reports, so that no decision misses a report.
        now = time.monotonic()
        has_exited = self._keeper.poll() is not None
        for word, details in self._listener.receive():
            with suppress(ValueError):  # A kill has cut a line.
                self._take_in(Report(word), details)

        if has_exited or (self.state is Phase.KILLED and now >= self._deadline):
            self._end()
        elif self.state is Phase.STOPPING and now >= self._deadline:
            logger.warning("process %s is killed, because it has not stopped in time%s", self.pid, self.about_jobs())
            self.kill()
        elif self.state is not Phase.KILLED and self._has_missed_time_limit(now):
            text = "process %s is killed, because a job blocks it beyond the time limit of %g s%s"
            logger.error(text, self.pid, self._settings.time_limit, self.about_jobs())
            self.kill()

    def _take_in(self, report: Report, details: str) -> None:
        match report:
            case Report.STARTED:
                self.pid = int(details)
            case Report.EXITED:
                self.status = int(details)
            case Report.IMPORTED:
                self.imported_at = time.monotonic()
                if self.state is Phase.IMPORTING:
                    self.state = Phase.WORKING
                for held in self._held_signals:
                    self.pass_on(held)
            case Report.REFUSED:
                self.refusal = details
            case Report.BEGAN:
                lease, job_id = details.split(" ", 1)
                self._calls[lease] = _Call(job_id, time.monotonic())
            case Report.ENDED:
                self._calls.pop(details, None)
            case Report.STOPPING:
                if self.state is not Phase.KILLED:
                    self._expect_exit(float(details))
            case Report.CUT:
                arguments = self._settings, self.pid, details
                self._reporting = threading.Thread(target=report_jobs, args=arguments, daemon=True)
                self.kill()

    def _expect_exit(self, seconds: float) -> None:
        self.state = Phase.STOPPING
        self._deadline = time.monotonic() + seconds

    def _has_missed_time_limit(self, now: float) -> bool:
        oldest = next(iter(self._calls.values()), None)
        if oldest is None or self._settings.time_limit is None:
            return False
        return now >= oldest.began + self._settings.time_limit + NOTICE_SECONDS

    def _end(self) -> None:
        has_stopped = self.state is Phase.STOPPING and (self.status == 0 or self.imported_at is None)
        self.has_died = not has_stopped and self.state is not Phase.KILLED
        self.state = Phase.ENDED
        if self.status is None and self.pid is not None:
            keeper.signal_group(self.pid, signal.SIGKILL)
        if self._reporting is not None:
            self.state = Phase.REPORTING
            self._reporting.start()
        self._to_keeper.close()
        self._listener.close()

    # ------------------------------------------------------------------------------------ for the log

    def about_end(self) -> str:
        if self.status is None:
            return "has lost the process that kept it"
        if self.status >= 0:
            return f"has exited with status {self.status}"
        return f"was killed by signal {-self.status} ({signal.strsignal(-self.status)})"

    def about_jobs(self) -> str:
        """Return a sentence that lists the child's running jobs, to append to a log message; "" if there are none."""
        if not self._calls:
            return ""
        ids = [call.job_id for call in self._calls.values()]
        more = ", ..." if len(ids) > MAX_JOBS_SHOWN else ""
        return f". Its jobs use an attempt when their leases end: {', '.join(ids[:MAX_JOBS_SHOWN])}{more}"


def _command(settings: Settings, reports: int) -> list[str]:
    # The interpreter's flags, such as -O and -W.  multiprocessing passes them on in the same way.
    flags: list[str] = subprocess._args_from_interpreter_flags()  # type: ignore[attr-defined]  # noqa: SLF001
    facts = attrs.asdict(settings), [str(each) for each in sys.path], sys.argv
    return [sys.executable, *flags, "-P", "-c", _CHILD, *map(json.dumps, facts), str(reports)]
