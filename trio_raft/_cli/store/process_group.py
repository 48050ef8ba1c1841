"""Runs a subprocess that is killed, with its children, when a ``with`` block ends or this process dies."""

import os
import signal
import subprocess
import sys
from collections.abc import AsyncIterator, Mapping, Sequence
from contextlib import asynccontextmanager
from typing import IO, cast

import trio

POLL_SECONDS = 0.01
REAP_SECONDS = 1.0

# The guard's input ends when this process dies, even by SIGKILL.  Linux's PR_SET_PDEATHSIG would miss the children.
_GUARD = """
import os, signal, sys
try:
    os.killpg(int(sys.stdin.read()), signal.SIGKILL)
except (ValueError, OSError):
    pass
"""


@asynccontextmanager
async def open_group(
    command: Sequence[str], environment: Mapping[str, str], *, grace: float
) -> AsyncIterator[trio.Process]:
    """Run a command in a new session.  At the end its group gets SIGTERM, and ``grace`` seconds later SIGKILL.

    Raises OSError if the command cannot start.
    """
    with start_helper(["-c", _GUARD]) as guard:
        to_guard = cast("IO[bytes]", guard.stdin)
        try:
            # A session, because a mere process group would be stopped when it reads from the terminal.
            process = await trio.lowlevel.open_process(
                command,
                env=environment,
                start_new_session=True,
                close_fds=False,
                # The child itself sends its pid to the guard, so that the command never runs unguarded.
                preexec_fn=lambda: to_guard.write(b"%d" % os.getpid()),
            )
            try:
                yield process
            finally:
                await _end(process, grace)
        finally:
            guard.kill()


def signal_group(process: trio.Process, number: int) -> bool:
    """Send a signal to the process group of ``process``.  False if it has no process left that this user may signal."""
    try:
        os.killpg(process.pid, number)
    except (ProcessLookupError, PermissionError):
        return False
    return True


def start_helper(arguments: Sequence[str], descriptors: Sequence[int] = ()) -> "subprocess.Popen[bytes]":
    """Start a bare Python that outlasts this process.  Its input is a pipe, which ends when this process dies."""
    command = [sys.executable, "-I", "-S", *arguments]
    # The helper inherits the mask, so it survives a signal that is sent to all processes of a service.
    mask = signal.pthread_sigmask(signal.SIG_BLOCK, signal.valid_signals())
    try:
        return subprocess.Popen(command, stdin=subprocess.PIPE, bufsize=0, pass_fds=descriptors, start_new_session=True)
    finally:
        signal.pthread_sigmask(signal.SIG_SETMASK, mask)


async def _end(process: trio.Process, grace: float) -> None:
    with trio.move_on_after(grace, shield=True):
        signal_group(process, signal.SIGTERM)
        await process.wait()
        while signal_group(process, 0):  # noqa: ASYNC110  # Only children can be waited for.
            await trio.sleep(POLL_SECONDS)
        return
    signal_group(process, signal.SIGKILL)
    with trio.move_on_after(REAP_SECONDS, shield=True):
        await process.wait()
