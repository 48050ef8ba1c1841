"""What a child and its keeper tell the parent: lines of a word and its details, through one pipe."""

import os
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
    """The number of a call, and the id of its job."""
    ENDED = "ended"
    """The number of a call that has ended, or whose time limit the child has noticed itself."""
    STOPPING = "stopping"
    """The seconds within which it will exit, or report this again."""


class Reporter:
    """The child's end.  Any thread may use it."""

    def __init__(self, descriptor: int) -> None:
        self._descriptor = descriptor
        self._process = os.getpid()
        os.set_inheritable(descriptor, False)

    def send(self, report: Report, details: object = "") -> None:
        if os.getpid() != self._process:
            return  # A job has forked.
        line = f"{report} {one_line(str(details), longest=LONGEST_DETAILS)}\n"
        with suppress(BrokenPipeError):  # The parent is dead, so the keeper is about to kill this process.
            os.write(self._descriptor, line.encode())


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
