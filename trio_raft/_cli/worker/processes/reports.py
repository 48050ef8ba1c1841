"""The pipe through which a child process and its keeper (``keeper.py``) report to the parent.

Each report is one line: a keyword, and then its details.
"""

import os
import threading
from contextlib import suppress
from enum import StrEnum

from trio_raft._errors import one_line

MAX_DETAILS_CHARS = 10_000
"""The most characters of detail text that ``Reporter.send`` puts into one report."""
PIPE_BYTES = 1 << 20
"""How many bytes the parent reads from the pipe at once.  No pipe holds more."""


class Report(StrEnum):
    # From the keeper:
    STARTED = "started"
    """The child has started.  The report carries its process id."""
    EXITED = "exited"
    """The child has exited.  The report carries its status, as in ``subprocess.Popen.returncode``."""
    # From the child:
    IMPORTED = "imported"
    REFUSED = "refused"
    """The child cannot work, and another child would fail in the same way.  The report carries the reason."""
    BEGAN = "began"
    """The child has begun a job.  The report carries the job's lease id and the job's id."""
    ENDED = "ended"
    """A job has ended, or the child has noticed that it exceeded its time limit.  The report carries its lease id."""
    STOPPING = "stopping"
    """The child is stopping.  The report carries the seconds within which it will exit, or report this again."""
    CUT = "cut"
    """The child waits to be killed.  The report carries the store commands that the parent must send for its jobs."""


class Reporter:
    """Sends reports from a child process to the parent, through a pipe.  Any thread may use it."""

    def __init__(self, descriptor: int) -> None:
        self._descriptor = descriptor
        self._process = os.getpid()
        self._writing = threading.Lock()
        os.set_inheritable(descriptor, False)

    def send(self, report: Report, details: object = "") -> None:
        self.send_whole(report, one_line(str(details), longest=MAX_DETAILS_CHARS))

    def send_whole(self, report: Report, details: str) -> None:
        if os.getpid() != self._process:
            return  # A job has forked.
        rest = f"{report} {details}\n".encode()
        with self._writing, suppress(BrokenPipeError):  # The parent is dead, so the keeper will kill this process.
            while rest:
                rest = rest[os.write(self._descriptor, rest) :]


class Listener:
    """Reads the reports of one child process from a pipe, in the parent."""

    def __init__(self, descriptor: int) -> None:
        self._descriptor = descriptor
        self._unfinished_line = b""
        os.set_blocking(descriptor, False)

    def receive(self) -> list[tuple[str, str]]:
        """Return each report that has arrived, as (keyword, details).  Never waits."""
        try:
            data = os.read(self._descriptor, PIPE_BYTES)
        except BlockingIOError:
            return []
        *lines, self._unfinished_line = (self._unfinished_line + data).split(b"\n")
        parts = (line.decode(errors="replace").partition(" ") for line in lines)
        return [(word, details) for word, _, details in parts]

    def close(self) -> None:
        os.close(self._descriptor)
