"""One child, as its parent sees it.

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
"""A child that has not noticed a time limit after so long is blocked."""
MOST_JOBS_SHOWN = 20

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
    """It starts at once, or raises OSError.  No method waits."""

    def __init__(self, settings: Settings) -> None:
        self._settings = settings
        self.state = Phase.IMPORTING
        self.pid: int | None = None
        self.status: int | None = None
        """As in ``subprocess``.  It stays None if the keeper was killed."""
        self.imported_at: float | None = None
        self.refusal = ""
        """Why it cannot work, if it has said so."""
        self.has_died = False
        """Has it ended, although neither it nor the parent meant it to?"""
        self._calls: dict[str, _Call] = {}
        """By lease, oldest first."""
        self._held_signals: set[int] = set()
        """To pass on when the module has had its chance to set handlers."""
        self._passed_signals: set[int] = set()
        self._deadline = math.inf
        """For leaving STOPPING or KILLED."""
        self._reporting: threading.Thread | None = None
        """Made when it is cut off, and started when its programs are dead."""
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
        """Let its jobs finish for the grace period."""
        if self.state in (Phase.IMPORTING, Phase.WORKING):
            self._expect_exit(self._settings.grace + LEAVE_SECONDS if self.state is Phase.WORKING else LEAVE_SECONDS)
            self._send(signal.SIGTERM)

    def pass_on(self, number: int) -> None:
        """A signal that means something only to the user's module."""
        if self.imported_at is None:
            self._held_signals.add(number)
        elif self.state in (Phase.WORKING, Phase.STOPPING):
            self._passed_signals.add(number)
            self._send(number)

    def fatal_signal(self) -> int | None:
        """The one that was passed on, if it has died of that."""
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
        """Take in its reports, and go to the next state if that is due."""
        if self.state is Phase.REPORTING and self._reporting is not None and not self._reporting.is_alive():
            self.state = Phase.ENDED
        if self.state in (Phase.REPORTING, Phase.ENDED):
            return
        # Both before the reports, so that no decision misses one.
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
        """Follows a sentence."""
        if not self._calls:
            return ""
        ids = [call.job_id for call in self._calls.values()]
        more = ", ..." if len(ids) > MOST_JOBS_SHOWN else ""
        return f". Its jobs use an attempt when their leases end: {', '.join(ids[:MOST_JOBS_SHOWN])}{more}"


def _command(settings: Settings, reports: int) -> list[str]:
    # Such as -O and -W.  multiprocessing passes them on in the same way.
    flags: list[str] = subprocess._args_from_interpreter_flags()  # type: ignore[attr-defined]  # noqa: SLF001
    facts = attrs.asdict(settings), [str(each) for each in sys.path], sys.argv
    return [sys.executable, *flags, "-P", "-c", _CHILD, *map(json.dumps, facts), str(reports)]
