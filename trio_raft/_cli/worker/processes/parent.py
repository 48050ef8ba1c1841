"""The parent process: starts, replaces and stops the worker's children.  It imports no user code, and takes no job.

==========================================  ================================  ================
event                                       what the parent does              exit status
==========================================  ================================  ================
a child has stopped, or was killed by it    replaces it
a child has died after its import           replaces it, after a pause
a child has died in its import, or refused  stops the others                  2
a replacement has done so                   stops the others                  1
the system cannot start a child             stops the others                  1
SIGTERM or SIGINT                           stops all                         0
a second of those                           kills all                         130 or 143
SIGHUP, SIGUSR1 or SIGUSR2                  passes it on to all
a child has died of such a signal           kills the others                  128 + its number
==========================================  ================================  ================
"""

import signal
import time

import attrs

from trio_raft._cli.console import ignore_sigpipe, say_error
from trio_raft._cli.worker.log import logger
from trio_raft._cli.worker.processes.watched import Phase, WatchedChild
from trio_raft._cli.worker.settings import Settings
from trio_raft._cli.worker.stop import SIGNALS

POLL_SECONDS = 0.05
"""The interval at which the parent polls its children.  It polls so that a busy child does not wake it for each job."""
SIGNAL_SECONDS = 0.25
"""How much earlier than the parent a child may get a signal that is sent to all processes of a service."""
FIRST_PAUSE = 0.1
MAX_BACKOFF_SECONDS = 5.0
"""The longest backoff before a dead child process is replaced, in seconds.

The backoff doubles with each death, and is reset once a child has worked for this long.
"""


@attrs.define
class _Place:
    """A slot for one child process and its later replacements, with the backoff between them."""

    child: WatchedChild | None = None
    pause: float = 0.0
    start_at: float = 0.0
    has_had_child: bool = False

    @property
    def status_after_refusal(self) -> int:
        """The worker's exit status if the child cannot start: 2 for the first child, and 1 for a replacement.

        2 tells a service manager that a restart is useless.  But if an earlier child ran, the arguments were right.
        """
        return 1 if self.has_had_child else 2


class Parent:
    """Starts the worker's child processes, replaces them, and stops them.  Creating it installs signal handlers."""

    def __init__(self, settings: Settings, processes: int) -> None:
        self._settings = settings
        self._places = [_Place() for _ in range(processes)]
        self._status: int | None = None
        """The worker's exit status.  None until it begins to stop."""
        self._signals: list[int] = []
        ignore_sigpipe()
        for each in SIGNALS:
            signal.signal(each, lambda number, _frame: self._signals.append(number))
        self._signals_to_pass: list[int] = []
        for each in signal.SIGHUP, signal.SIGUSR1, signal.SIGUSR2:
            if signal.getsignal(each) != signal.SIG_IGN:  # As under nohup.  The children then ignore it too.
                signal.signal(each, lambda number, _frame: self._signals_to_pass.append(number))

    def run(self) -> int:
        """Supervise the children until the worker is stopped and all have ended, and return the exit status."""
        while self._status is None or self._children():
            self._heed_signals()
            for place in self._places:
                self._look_at(place)
            self._pass_signals_on()
            time.sleep(POLL_SECONDS)
        if self._status == 0:
            logger.info("the worker has stopped")
        return self._status

    def _children(self) -> list[WatchedChild]:
        return [place.child for place in self._places if place.child is not None]

    def _heed_signals(self) -> None:
        if len(self._signals) > 1:
            self._kill(self._signals[1])
        elif self._signals and self._status is None:
            logger.info("the worker is stopping: %s", signal.Signals(self._signals[0]).name)
            self._stop(0)

    def _pass_signals_on(self) -> None:
        while self._signals_to_pass:
            number = self._signals_to_pass.pop(0)
            for child in self._children():
                child.pass_on(number)

    def _kill(self, signal_number: int) -> None:
        self._status = 128 + signal_number
        for child in self._children():
            child.kill()

    def _stop(self, status: int) -> None:
        self._status = status
        for child in self._children():
            child.stop()

    def _fail(self, status: int, cause: str) -> None:
        """Print ``cause``, and stop all children.  Only the first cause is printed: the others are usually the same."""
        if self._status is None:
            say_error("Failure", cause, as_json=False)
            self._stop(status)

    def _look_at(self, place: _Place) -> None:
        if (child := place.child) is not None:
            child.look()
            if child.refusal:
                self._fail(place.status_after_refusal, child.refusal)
            if child.state is Phase.ENDED:
                place.child = None
                self._note_end(place, child)
                place.has_had_child = True
        elif self._status is None and time.monotonic() >= place.start_at:
            try:
                place.child = WatchedChild(self._settings)
            except OSError as error:
                self._fail(1, f"cannot start a process: {error}")

    def _note_end(self, place: _Place, child: WatchedChild) -> None:
        if child.refusal or not child.has_died:
            return
        if child.imported_at is None:
            self._note_death_in_import(place, child)
            return
        if (number := child.fatal_signal()) is not None:
            text = "the worker ends at once, because process %s has no handler for %s%s"
            logger.error(text, child.pid, signal.Signals(number).name, child.about_jobs())
            self._kill(number)
            return
        if time.monotonic() >= child.imported_at + MAX_BACKOFF_SECONDS:
            place.pause = 0.0  # It worked for a while.
        place.pause = min(max(2 * place.pause, FIRST_PAUSE), MAX_BACKOFF_SECONDS)
        place.start_at = time.monotonic() + place.pause
        sequel = f", and is replaced in {place.pause:g} s" if self._status is None else ""
        logger.error("process %s %s%s%s", child.pid, child.about_end(), sequel, child.about_jobs())

    def _note_death_in_import(self, place: _Place, child: WatchedChild) -> None:
        if self._status is None:
            time.sleep(SIGNAL_SECONDS)
            self._heed_signals()
            module = self._settings.function.partition(":")[0]
            self._fail(place.status_after_refusal, f"cannot import {module}: the process {child.about_end()}")
