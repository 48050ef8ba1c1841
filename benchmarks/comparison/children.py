"""A child process that answers one request at a time.

House rule: a child may stop answering or end at any moment, so every request has a timeout.
"""

import json
import shlex
import subprocess
import sys
from collections.abc import AsyncIterator, Iterator, Sequence
from contextlib import AsyncExitStack, asynccontextmanager, contextmanager, suppress
from pathlib import Path

import attrs
import trio

from cluster_demo.processes import Channel, Message, last_line, open_child

Answer = Message


class BenchmarkFailed(Exception):
    """A process did not start or did not answer, or the leader changed. The measurement is not valid."""


@contextmanager
def deadline(seconds: float, what: str) -> Iterator[None]:
    """Raise BenchmarkFailed if the block takes longer. ``what`` completes "waited for"."""
    with trio.move_on_after(seconds) as scope:
        yield
    if scope.cancelled_caught:
        raise BenchmarkFailed(f"waited {seconds:g} s in vain for {what}")


@attrs.frozen
class Child:
    """One child process."""

    name: str
    command: Sequence[str]
    process: trio.Process
    _channel: Channel
    _log: Path

    async def ask(self, *, within: float, **request: object) -> Answer:
        """Send one request and return the answer. Raises BenchmarkFailed."""
        with trio.move_on_after(within) as timeout, suppress(trio.BrokenResourceError, StopAsyncIteration):
            await self._channel.send(request)
            try:
                answer = await anext(self._channel)
            except json.JSONDecodeError as error:
                raise BenchmarkFailed(f"{self.name} printed {error.doc[:80]!r}, which is no JSON") from None
            if "error" in answer:
                raise BenchmarkFailed(f"{self.name}: {answer['error']}")
            return answer
        if timeout.cancelled_caught:
            raise BenchmarkFailed(f"{self.name} did not answer {request['do']!r} within {within:g} s")
        raise BenchmarkFailed(self.last_words())

    def last_words(self) -> str:
        """Why the process has ended, according to its log."""
        return f"{self.name} ended: {last_line(self._log)}"


@asynccontextmanager
async def run_child(name: str, command: Sequence[str], log: Path) -> AsyncIterator[Child]:
    """Run a process for the length of a block, then kill it. Its standard error replaces the log."""
    await trio.Path(log).unlink(missing_ok=True)
    async with AsyncExitStack() as running:
        try:
            process, channel = await running.enter_async_context(open_child(command, log=log))
        except OSError as error:
            raise BenchmarkFailed(f"{name} did not start: {error}") from None
        yield Child(name, command, process, channel, log)


async def output_of(command: Sequence[str], *, within: float) -> str:
    """Run a program to its end, and return what it has printed. Raises BenchmarkFailed."""
    with deadline(within, f"the end of {shlex.join(command)}"):
        try:
            ended = await trio.run_process(command, capture_stdout=True)
        except (OSError, subprocess.CalledProcessError) as error:
            raise BenchmarkFailed(f"{shlex.join(command)} failed: {error}") from None
    return ended.stdout.decode(errors="replace")


def progress(text: str) -> None:
    """Print a line of progress to standard error."""
    print(text, file=sys.stderr, flush=True)
