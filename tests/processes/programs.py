"""Runs the example programs and the benchmarks as a user does, and checks that they leave no process behind.

House rule: every wait is for a condition, with a long timeout, because the machine may be slow. A test never fails
because something took some time.
"""

import json
import os
import signal
import subprocess
import sys
from collections.abc import AsyncIterator, Callable, Sequence
from contextlib import asynccontextmanager, suppress
from pathlib import Path
from typing import Any

import attrs
import trio

ROOT = Path(__file__).resolve().parents[2]
CLUSTER = ROOT / "examples" / "cluster.py"
LOSING_CLUSTER = ROOT / "tests" / "processes" / "losing_cluster.py"
COUNTER = ROOT / "examples" / "counter.py"
LEASES = ROOT / "examples" / "leases.py"
LOCKS = ROOT / "examples" / "lock_service.py"
THROUGHPUT = ROOT / "benchmarks" / "throughput.py"
COMPARE = ROOT / "benchmarks" / "compare.py"

TIMEOUT_SECONDS = 60.0
"""The timeout of every wait."""

POLL_SECONDS = 0.05

STEADY_SECONDS = 3
"""The heartbeat timeout for a test that counts on its leader: a busy machine then causes or delays no election."""

STEADY_FLAGS = tuple(f"--timeouts-{name}-timeout={STEADY_SECONDS}s" for name in ("heartbeat", "election"))
"""The same for ``trio-raft serve``."""

COMMAND_POLL_SECONDS = 0.5
"""The pause in a wait that starts a program for each look."""

OWN_SESSION = {"start_new_session": True}
"""Linux may divide the CPU among sessions first.  In that of pytest, a server shares one part with all other tests."""


@attrs.frozen
class Ended:
    """The exit status and the output of a program."""

    status: int
    output: str
    errors: str

    @property
    def last_json(self) -> Any:
        """The last line of the output, decoded."""
        return json.loads(self.output.splitlines()[-1])


async def run_program(program: Path, *arguments: str, temporary: Path | None = None) -> Ended:
    """Run a program to its end. ``temporary`` is the directory for its temporary files."""
    with trio.fail_after(TIMEOUT_SECONDS):
        done = await trio.run_process(
            [sys.executable, str(program), *arguments],
            capture_stdout=True,
            capture_stderr=True,
            check=False,
            env=environment() | ({"TMPDIR": str(temporary)} if temporary else {}),
        )
    return Ended(done.returncode, done.stdout.decode(), done.stderr.decode())


class RunningProgram:
    """A running program and its output so far."""

    def __init__(self, process: trio.Process) -> None:
        self.process = process
        self.output = ""

    async def wait_for_output(self, wanted: str) -> None:
        """Wait until the program has printed this text."""
        await self.wait_until(lambda output: wanted in output)

    async def wait_until(self, satisfied: Callable[[str], bool]) -> None:
        """Wait until the output satisfies a condition."""
        assert self.process.stdout is not None
        with trio.fail_after(TIMEOUT_SECONDS):
            while not satisfied(self.output):
                received = await self.process.stdout.receive_some()
                assert received, f"the program ended before its output satisfied the condition: {self.output}"
                self.output += received.decode()

    async def end_with(self, number: signal.Signals) -> int:
        """Send a signal and return the exit status."""
        self.process.send_signal(number)
        with trio.fail_after(TIMEOUT_SECONDS):
            return await self.process.wait()


@asynccontextmanager
async def start_program(
    program: Path,
    *arguments: str,
    with_errors: bool = False,
    before: Sequence[str] = (),
    directory: Path | None = None,
) -> AsyncIterator[RunningProgram]:
    """Run a program in its own session, as a terminal does, for the length of a block.

    ``before``: another command, which runs this one.  ``directory``: the working directory, also for temporary files.
    """
    process = await trio.lowlevel.open_process(
        [*before, sys.executable, str(program), *arguments],
        stdin=subprocess.DEVNULL,
        stdout=subprocess.PIPE,
        stderr=subprocess.STDOUT if with_errors else None,
        cwd=directory,
        env=environment() | ({"TMPDIR": str(directory)} if directory else {}),
        start_new_session=True,
    )
    assert process.stdout is not None
    try:
        yield RunningProgram(process)
    finally:
        with trio.CancelScope(shield=True):
            process.kill()
            await process.wait()
            await process.stdout.aclose()


async def wait_until_no_process_names(words: Path) -> None:
    """Wait until no process names this path. After the timeout, kill these processes and fail."""
    with trio.move_on_after(TIMEOUT_SECONDS):
        while processes_naming(words):  # noqa: ASYNC110  # only a parent is told of the end
            await trio.sleep(POLL_SECONDS)
    left = processes_naming(words)
    for process in left:
        os.kill(process, signal.SIGKILL)
    assert left == []


def processes_naming(words: Path) -> list[int]:
    """The processes, except this one, with this path on their command line or in the name of their log.

    The path must belong to one test.  After a warm start, only the log shows it.
    """
    found = []
    for entry in Path("/proc").iterdir():
        if entry.name.isdecimal() and int(entry.name) != os.getpid():
            try:
                names = (entry / "cmdline").read_bytes()
                with suppress(PermissionError):
                    names += os.readlink(os.fsencode(entry / "fd" / "2"))
            except OSError:
                continue  # it has ended
            if str(words).encode() in names:
                found.append(int(entry.name))
    return found


def environment() -> dict[str, str]:
    """This process's environment, with the package of this checkout first."""
    return {**os.environ, "PYTHONPATH": str(ROOT), "PYTHONWARNINGS": "error"}
