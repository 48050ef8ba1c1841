"""Child processes that exchange JSON objects with their parent, one per line, over standard input and output.

The benchmarks and the tests start their children with this module, too. What the messages mean is up to each user.

House rule: a message to a child is shorter than ``PIPE_BUF`` (4 KiB). The system writes such a message completely or
not at all. So a send that is cancelled, because the child is stopped, never leaves half a line in the pipe.
"""

import json
import os
import subprocess
import sys
from collections import deque
from collections.abc import AsyncIterator, Mapping, Sequence
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Any, Self

import trio

Message = dict[str, Any]


class Channel:
    """Messages in both directions. Several tasks may send at once; one task iterates until the other side closes."""

    def __init__(self, stream: trio.abc.HalfCloseableStream) -> None:
        self.stream = stream
        self._sending = trio.StrictFIFOLock()
        self._lines: deque[bytes] = deque()
        self._unfinished = b""

    async def send(self, message: Message) -> None:
        """Send one message. Raises ``trio.BrokenResourceError`` if the other side has closed."""
        async with self._sending:
            await self.stream.send_all(json.dumps(message, separators=(",", ":")).encode() + b"\n")

    def __aiter__(self) -> Self:
        return self

    async def __anext__(self) -> Message:
        while not self._lines:
            chunk = await self.stream.receive_some()
            if not chunk:
                raise StopAsyncIteration  # An unfinished line is dropped: its writer was killed.
            *lines, self._unfinished = (self._unfinished + chunk).split(b"\n")
            self._lines.extend(lines)
        message: Message = json.loads(self._lines.popleft())
        return message


@asynccontextmanager
async def open_child(
    command: Sequence[str], *, log: Path, env: Mapping[str, str] | None = None
) -> AsyncIterator[tuple[trio.Process, Channel]]:
    """Run a process for the length of a block, then kill it. Its standard error is appended to the log."""
    with log.open("ab") as errors:
        # Its own process group, so that Ctrl-C in the terminal reaches only the parent.
        process = await trio.lowlevel.open_process(
            command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, stderr=errors, env=env, process_group=0
        )
    if process.stdio is None:
        raise AssertionError("the process was opened with pipes for its input and output")
    try:
        yield process, Channel(process.stdio)
    finally:
        # SIGKILL ends a stopped process too, so this is quick.
        with trio.CancelScope(shield=True):
            process.kill()
            await process.wait()
            await process.stdio.aclose()


def channel_to_parent() -> Channel:
    """The child's end of the channel."""
    # Duplicates, because the streams close their descriptors, and the interpreter needs its own until the end.
    outgoing, incoming = (trio.lowlevel.FdStream(os.dup(file.fileno())) for file in (sys.stdout, sys.stdin))
    return Channel(trio.StapledStream(outgoing, incoming))


def last_line(log: Path) -> str:
    """The last line of a child's log, which usually says why the child ended."""
    lines = log.read_text(errors="replace").splitlines() if log.exists() else []
    # The traceback of an exception group is drawn in a frame, whose last lines say nothing.
    texts = [line.lstrip(" |") for line in lines if line.strip(" |+-")]
    return texts[-1] if texts else "it left no message"
