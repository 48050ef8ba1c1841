"""How the worker's process ends.

House rule: the status is 0 only after a signal, and once a stop has begun, nothing in a job can keep the process alive.
"""

import logging
import os
import queue
import signal
import threading
from concurrent.futures import Future  # noqa: TID251

from trio_raft._cli.console import ignore_sigpipe
from trio_raft._cli.worker.log import logger

SIGNALS = (signal.SIGINT, signal.SIGTERM)

STOP_SECONDS = 10.0
"""Seconds beyond the grace period that the worker gets to stop.  It needs 2 s, unless a job blocks the event loop."""
EXIT_SECONDS = 5.0
"""Seconds that the process gets to disconnect and exit after the worker stops.  Python would wait for hung threads."""


class Stop:
    """Handles SIGINT and SIGTERM for a worker process, and forces its exit if it does not stop in time.

    Until ``watch`` is called, the signals raise KeyboardInterrupt, so that they end a slow import.  ``name`` is for the
    log.  A second signal ends the process at once, unless ``counts_signals`` is false.
    """

    def __init__(self, name: str = "the worker", *, counts_signals: bool = True) -> None:
        self.name = name
        self._counts_signals = counts_signals
        self.due: Future[None] = Future()
        self.status = 1
        self.worker_ended = threading.Event()
        self._requests: queue.SimpleQueue[tuple[int, str]] = queue.SimpleQueue()  # A signal's handler may use it.
        self._is_watching = False
        self._was_signalled = False
        self._has_failed = False
        self._forking = threading.local()
        self._take_signals()
        if hasattr(os, "register_at_fork"):
            os.register_at_fork(before=self._block, after_in_parent=self._unblock, after_in_child=self._reset_child)

    def watch(self, grace: float) -> None:
        self._take_signals()  # The user's module may have set handlers.
        threading.Thread(target=self._enforce, args=(grace,), name="trio_raft stop", daemon=True).start()  # noqa: TID251
        self._is_watching = True

    def ignore_signals(self) -> None:
        """Ignore SIGINT and SIGTERM from now on, in a process that is about to exit without calling ``watch``.

        Only for use with ``counts_signals=False``.
        """
        self._was_signalled = True

    def request(self, status: int, reason: str) -> None:
        """Ask the worker to stop with the exit status ``status``.  Thread-safe.  Only the first request counts."""
        self._requests.put((status, reason))

    def fail(self, error: BaseException) -> None:
        """Log that the worker has ended with ``error``, and stop the process with the exit status 1."""
        if not self._has_failed:
            self._has_failed = True
            self.status = 1
            logger.error("%s has failed", self.name, exc_info=(type(error), error, error.__traceback__))
            self.request(1, "it has failed")
            self.worker_ended.set()

    def _enforce(self, grace: float) -> None:
        status, reason = self._requests.get()
        self.status = 1 if self._has_failed else status
        self.due.set_result(None)
        logger.log(logging.ERROR if self.status else logging.INFO, "%s is stopping: %s", self.name, reason)
        if not self.worker_ended.wait(min(grace + STOP_SECONDS, threading.TIMEOUT_MAX)):
            logger.error("%s exits without giving its jobs back, because a job blocks the event loop", self.name)
            os._exit(1)
        threading.Event().wait(EXIT_SECONDS)
        logger.warning("%s exits without waiting for the threads and tasks that still run", self.name)
        os._exit(self.status)

    # ------------------------------------------------------------------------------------ signals

    def _take_signals(self) -> None:
        ignore_sigpipe()
        for number in SIGNALS:
            signal.signal(number, self._on_signal)

    def _on_signal(self, number: int, _frame: object) -> None:
        if self._was_signalled and not self._counts_signals:
            return
        if self._was_signalled:
            os._exit(128 + number)  # Not by the default action, which a container's first process does not have.
        self._was_signalled = True
        if not self._is_watching:
            raise KeyboardInterrupt
        self.request(0, signal.Signals(number).name)

    # ------------------------------------------------------------------------------------ a job's forks

    def _block(self) -> None:
        """Block the stop signals before a fork, or the child would lose one that came before it reset the handlers."""
        self._forking.mask = signal.pthread_sigmask(signal.SIG_BLOCK, SIGNALS)

    def _unblock(self) -> None:
        signal.pthread_sigmask(signal.SIG_SETMASK, self._forking.mask)

    def _reset_child(self) -> None:
        signal.set_wakeup_fd(-1)
        for number in SIGNALS:
            if signal.getsignal(number) == self._on_signal:
                signal.signal(number, signal.default_int_handler if number == signal.SIGINT else signal.SIG_DFL)
        self._unblock()
