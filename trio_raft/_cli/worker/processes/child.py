"""A child process: a worker as without ``--processes``, except that ``limit`` enforces the time limit."""

import gc
import math
import os
import sys
from typing import Any

import attrs

from trio_raft._cli.console import escape_as_json
from trio_raft._cli.worker.function import Function, load_function
from trio_raft._cli.worker.processes.cutoff import CUT_SECONDS, Cutoff
from trio_raft._cli.worker.processes.limit import limited
from trio_raft._cli.worker.processes.reports import Report, Reporter
from trio_raft._cli.worker.settings import Settings, start_output
from trio_raft._cli.worker.stop import Stop
from trio_raft._cli.worker.styles import Work, work_until_stopped
from trio_raft._errors import RaftError
from trio_raft._recovery.as_json import error_line
from trio_raft.store._background.outer_limits import StatedLimits, outer_limits
from trio_raft.store._format.commands_v1 import LONGEST_TTL


def main(fields: dict[str, Any], *, reports: int, keeper: int) -> int:
    """Returns the exit status.  ``fields``: of ``Settings``; ``reports``: a descriptor; ``keeper``: a process id."""
    reporter = Reporter(reports)
    try:
        return _work(Settings(**fields), reporter, keeper)
    except RaftError as error:
        reporter.send(Report.REFUSED, error_line(error))
        return 2
    finally:
        gc.freeze()  # The exit is quicker so.


def _work(settings: Settings, reporter: Reporter, keeper: int) -> int:
    try:
        # A service manager's signal comes twice: from it, and from the parent.
        stop = Stop(f"process {os.getpid()}", counts_signals=False)
        escape_as_json(sys.stdout)
        start_output(settings.log_format, settings.log_level)
        function = _load(settings, stop)
        stop.watch(settings.grace)
    except KeyboardInterrupt:
        return 0
    reporter.send(Report.IMPORTED)

    cutoff = Cutoff(stop, reporter, grace=settings.grace, keeper=keeper)
    manner = f"{function.style}, concurrency {settings.concurrency}, {stop.name}"
    # The store's worker would give a job back while its programs still run.
    for_store = attrs.evolve(settings, time_limit=None, grace=min(settings.grace + CUT_SECONDS, LONGEST_TTL))
    for queue in settings.queues:
        outer_limits[queue] = StatedLimits(settings.grace, settings.time_limit or math.inf)
    return work_until_stopped(Work(for_store, limited(function, settings.time_limit, cutoff), stop, manner))


def _load(settings: Settings, stop: Stop) -> Function:
    try:
        return load_function(settings.function, style=settings.run_in, value_type=settings.value_type)
    except RaftError:
        stop.ignore_signals()  # The parent answers a refusal with SIGTERM, which would print a traceback.
        raise
