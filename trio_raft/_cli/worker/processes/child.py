"""A child process of ``worker --processes``: an ordinary worker, except that ``limit.py`` enforces the time limit."""

import gc
import math
import os
import sys
from typing import Any

import attrs

from trio_raft._cli.console import escape_as_json
from trio_raft._cli.worker.function import Function, load_function
from trio_raft._cli.worker.processes.cutoff import Cutoff
from trio_raft._cli.worker.processes.limit import Calls
from trio_raft._cli.worker.processes.reports import Report, Reporter
from trio_raft._cli.worker.settings import Settings, start_output
from trio_raft._cli.worker.stop import Stop
from trio_raft._cli.worker.styles import Work, work_until_stopped
from trio_raft._errors import RaftError
from trio_raft._recovery.as_json import error_line
from trio_raft.store._background.supervisor import supervisors


def main(fields: dict[str, Any], *, reports: int) -> int:
    """Run the worker in this child process, and return the exit status.

    ``fields`` are those of ``Settings``.  ``reports`` is the file descriptor of the pipe to the parent.
    """
    reporter = Reporter(reports)
    try:
        return _work(Settings(**fields), reporter)
    except RaftError as error:
        reporter.send(Report.REFUSED, error_line(error))
        return 2
    finally:
        gc.freeze()  # This makes the exit quicker.


def _work(settings: Settings, reporter: Reporter) -> int:
    try:
        # A service manager's signal comes twice: directly, and from the parent.
        stop = Stop(f"process {os.getpid()}", counts_signals=False)
        escape_as_json(sys.stdout)
        start_output(settings.log_format, settings.log_level)
        function = _load(settings, stop)
        stop.watch(settings.grace)
    except KeyboardInterrupt:
        return 0
    reporter.send(Report.IMPORTED)

    calls = Calls(settings.time_limit or math.inf, stop, reporter)
    supervisors.update(dict.fromkeys(settings.queues, Cutoff(settings, calls, stop, reporter)))
    manner = f"{function.style}, concurrency {settings.concurrency}, {stop.name}"
    # At a time limit, the store's worker would give a job back while its programs still run.
    return work_until_stopped(Work(attrs.evolve(settings, time_limit=None), calls.watched(function), stop, manner))


def _load(settings: Settings, stop: Stop) -> Function:
    try:
        return load_function(settings.function, style=settings.run_in, value_type=settings.value_type)
    except RaftError:
        stop.ignore_signals()  # The parent answers a refusal with SIGTERM, which would print a traceback.
        raise
