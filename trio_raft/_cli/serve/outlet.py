"""Standard output and standard error of ``trio-raft serve`` get a queue each, so that no reader can stop the node.

A thread does the writing, because a descriptor that other processes share must stay blocking.  While the reader keeps
up, a write returns when its bytes are out, so even a killed process loses none.  Otherwise they wait in the queue.  If
that is full, they are dropped, and the log later says how many lines they were.

House rule: a write never raises, and waits only for a moment.
"""

import atexit
import io
import os
import select
import sys
import threading
from contextlib import suppress
from typing import Any, TextIO

from trio_raft._cli.console import ignore_sigpipe
from trio_raft._cli.serve.log import logger
from trio_raft._runtime.real_time import real_seconds

QUEUE_BYTES = 4 << 20
"""The capacity of an output queue, in bytes.  While the queue is full, further output is dropped."""

CHUNK_BYTES = 16 << 10
"""The most bytes written in one system call, so that a slow reader is seen to make progress."""

WRITE_SECONDS = 0.02
"""How long a write to standard output or standard error waits for the program that reads it."""

RETRY_SECONDS = 0.05
"""The delay before a failed write is retried.  A named pipe may get a new reader, or disk space may be freed."""

STALL_SECONDS = 1.0
"""At exit, queued output is abandoned if its reader makes no progress for this many seconds."""

EXIT_SECONDS = 10.0
"""The longest time that the process waits at exit for its queued output to be read."""


def queue_standard_streams() -> None:
    """Replace ``sys.stdout`` and ``sys.stderr`` with queued streams, so that a slow reader cannot block the node.

    They are never restored, so the traceback of a fatal error is queued too.  A stream that the program has already
    replaced is left alone.
    """
    ignore_sigpipe()
    errors = None
    if sys.__stderr__ is not None and sys.stderr is sys.__stderr__:
        errors = _Outlet(sys.stderr.fileno(), "the log")
        sys.stderr = _text_stream(errors, like=sys.stderr)
    if sys.__stdout__ is not None and sys.stdout is sys.__stdout__:
        descriptor = sys.stdout.fileno()
        # One destination has one queue, which keeps the order of its lines.
        if errors is not None and os.path.sameopenfile(descriptor, errors.fileno()):
            output = errors
        else:
            output = _Outlet(descriptor, "standard output")
        sys.stdout = _text_stream(output, like=sys.stdout)


def _text_stream(outlet: "_Outlet", *, like: TextIO) -> TextIO:
    buffer: Any = outlet
    return io.TextIOWrapper(buffer, like.encoding, like.errors, line_buffering=True)


class _Outlet(io.RawIOBase):
    """A binary stream that queues output for a thread, which writes it to one file descriptor.  Thread-safe."""

    def __init__(self, descriptor: int, name: str) -> None:
        self.name = name
        self._descriptor = descriptor
        self._process = os.getpid()
        self._changed = threading.Condition()
        self._queue = bytearray()
        """The bytes that are not written yet, including the chunk that is being written."""
        self._dropped = 0
        """The number of dropped lines that have not been reported in the log yet."""
        self._thread = threading.Thread(target=self._run, name=f"trio_raft writes {name}", daemon=True)
        self._thread.start()
        atexit.register(self._drain)

    def writable(self) -> bool:
        return True

    def fileno(self) -> int:
        return self._descriptor

    def isatty(self) -> bool:
        return os.isatty(self._descriptor)

    def write(self, data: Any, /) -> int:
        content = bytes(data)
        if os.getpid() != self._process:  # A forked child has neither the thread nor the node.
            with suppress(OSError), open(self._descriptor, "wb", closefd=False) as direct:
                direct.write(content)
        elif sys.is_finalizing():  # The thread has stopped, perhaps while holding the lock.
            with suppress(OSError, ValueError):
                if not self._queue and select.select([], [self._descriptor], [], 0)[1]:
                    os.write(self._descriptor, content[: select.PIPE_BUF])
        else:
            with self._changed:
                self._add(content)
        return len(content)

    def close(self) -> None:
        """Do nothing: stdout and stderr may share this queue, which must stay open if a program replaces either."""

    def _add(self, content: bytes) -> None:
        if threading.current_thread() is self._thread:
            self._queue += content  # The report of dropped lines.
            return
        is_keeping_up = not self._queue
        if not self._dropped:
            # In a burst, the queue may be full only because the writing thread has not been scheduled yet.
            self._changed.wait_for(self._has_room, WRITE_SECONDS)
        if not self._has_room():
            self._dropped += content.count(b"\n") or 1
            return
        self._queue += content
        self._changed.notify_all()
        if is_keeping_up:
            self._changed.wait_for(lambda: not self._queue, WRITE_SECONDS)

    def _has_room(self) -> bool:
        return len(self._queue) < QUEUE_BYTES

    def _run(self) -> None:
        while True:
            self._write_chunk()
            if self._dropped and len(self._queue) < QUEUE_BYTES // 2:
                self._report(self._dropped)

    def _write_chunk(self) -> None:
        with self._changed:
            self._changed.wait_for(lambda: self._queue)
            # Whole lines if possible, because other processes may write between two chunks.
            end = self._queue.rfind(b"\n", 0, CHUNK_BYTES) + 1
            chunk = self._queue[: end or CHUNK_BYTES]
        try:
            written = os.write(self._descriptor, chunk)
        except OSError:
            threading.Event().wait(RETRY_SECONDS)
            return
        with self._changed:
            del self._queue[:written]
            self._changed.notify_all()

    def _report(self, lines: int) -> None:
        with suppress(Exception):  # A handler may raise anything.
            logger.warning("%d lines of %s were dropped, because nothing read them in time", lines, self.name)
        with self._changed:
            self._dropped -= lines
            self._changed.notify_all()

    def _drain(self) -> None:
        """At exit, wait a limited time until the queued output is written.  A signal ends the wait."""
        if os.getpid() != self._process:
            return
        ends = real_seconds() + EXIT_SECONDS
        with suppress(KeyboardInterrupt):
            for stream in (sys.stdout, sys.stderr):
                with suppress(AttributeError, OSError, ValueError):  # It may be None, or closed.
                    stream.flush()
            with self._changed:
                while (self._queue or self._dropped) and real_seconds() < ends:
                    if not self._changed.wait(STALL_SECONDS):
                        return
