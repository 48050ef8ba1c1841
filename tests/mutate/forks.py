"""Runs tests in forks of the process that has collected them, so that a fault or a hang ends with its fork."""

import multiprocessing
import os
import signal
import tempfile
from contextlib import suppress
from multiprocessing.connection import wait
from pathlib import Path

CONTEXT = multiprocessing.get_context("fork")


def in_forks(work, jobs, *, processes, config):
    """Yield each job with all that the generator ``work(job)`` yielded before it ended or its fork died."""
    running = {}
    jobs = iter(jobs)
    try:
        while True:
            while len(running) < processes and (job := next(jobs, None)) is not None:
                fork = Fork(work, job, config)
                running[fork.receiver] = fork
            if not running:
                return
            # A child of a dead fork may hold the pipe open, so this also looks at the process.
            wait(running, timeout=1)
            for fork in [each for each in running.values() if not each.receive()]:
                running.pop(fork.receiver).close()
                yield fork.job, fork.results
    finally:
        for fork in running.values():
            fork.close()


class Fork:
    def __init__(self, work, job, config):
        self.job = job
        self.results = []
        self.receiver, sender = CONTEXT.Pipe(duplex=False)
        self._directory = tempfile.TemporaryDirectory(ignore_cleanup_errors=True)
        self._process = CONTEXT.Process(target=self._run, args=(work, sender, config))
        self._process.start()
        sender.close()

    def _run(self, work, sender, config):
        os.setpgid(0, 0)
        config._tmp_path_factory._basetemp = Path(self._directory.name)
        # Otherwise all forks would capture their output in one file, and print their progress.
        capture = config.pluginmanager.getplugin("capturemanager")
        capture.stop_global_capturing()
        os.dup2(os.open(os.devnull, os.O_WRONLY), 1)
        capture.start_global_capturing()
        capture.suspend_global_capture()
        for result in work(self.job):
            sender.send(result)
        os._exit(0)  # A failed test may have left a thread.

    def receive(self):
        """Take the results that have arrived.  Returns whether more can come."""
        is_alive = self._process.is_alive()
        try:
            while self.receiver.poll():
                self.results.append(self.receiver.recv())
        except EOFError:
            return False
        return is_alive

    def close(self):
        with suppress(ProcessLookupError):
            os.killpg(self._process.pid, signal.SIGKILL)
        self._process.join()
        self.receiver.close()
        self._directory.cleanup()


def passes(test, following, *, cpu_seconds):
    """Run a test.  If it spins for that CPU time, or waits for much longer, a signal ends the process."""
    signal.setitimer(signal.ITIMER_PROF, cpu_seconds)
    signal.setitimer(signal.ITIMER_REAL, 20 + 2 * cpu_seconds)
    failures = test.session.testsfailed
    test.config.hook.pytest_runtest_protocol(item=test, nextitem=following)
    return test.session.testsfailed == failures
