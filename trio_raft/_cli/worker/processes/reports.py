"""What a child and its keeper tell the parent: lines of a word and its details, through one pipe."""

import os
import threading
from contextlib import suppress
from enum import StrEnum

from trio_raft._errors import one_line

LONGEST_DETAILS = 10_000
"""Characters."""
PIPE_BYTES = 1 << 20
"""No pipe holds more."""


class Report(StrEnum):
    # From the keeper:
    STARTED = "started"
    """The child's process id."""
    EXITED = "exited"
    """The child's status, as in ``subprocess``."""
    # From the child:
    IMPORTED = "imported"
    REFUSED = "refused"
    """Why it cannot work.  Another child would fail in the same way."""
    BEGAN = "began"
    """The lease of a call, and the id of its job."""
    ENDED = "ended"
    """The lease of a call that has ended, or whose time limit the child has noticed itself."""
    STOPPING = "stopping"
    """The seconds within which it will exit, or report this again."""
    CUT = "cut"
    """The commands that report its jobs.  It waits to be killed."""


class Reporter:
    """The child's end.  Any thread may use it."""

    def __init__(self, descriptor: int) -> None:
        self._descriptor = descriptor
        self._process = os.getpid()
        self._writing = threading.Lock()
        os.set_inheritable(descriptor, False)

    def send(self, report: Report, details: object = "") -> None:
        self.send_whole(report, one_line(str(details), longest=LONGEST_DETAILS))

    def send_whole(self, report: Report, details: str) -> None:
        if os.getpid() != self._process:
            return  # A job has forked.
        rest = f"{report} {details}\n".encode()
        with self._writing, suppress(BrokenPipeError):  # The parent is dead, so the keeper will kill this process.
            while rest:
                rest = rest[os.write(self._descriptor, rest) :]


class Listener:
    """The parent's end."""

    def __init__(self, descriptor: int) -> None:
        self._descriptor = descriptor
        self._unfinished_line = b""
        os.set_blocking(descriptor, False)

    def receive(self) -> list[tuple[str, str]]:
        """The word and the details of all that has arrived.  It never waits."""
        try:
            data = os.read(self._descriptor, PIPE_BYTES)
        except BlockingIOError:
            return []
        *lines, self._unfinished_line = (self._unfinished_line + data).split(b"\n")
        parts = (line.decode(errors="replace").partition(" ") for line in lines)
        return [(word, details) for word, _, details in parts]

    def close(self) -> None:
        os.close(self._descriptor)
