"""One child process, seen by the controller.

A child is in one of these conditions. Only ``run``, ``pause``, ``resume``, ``kill`` and ``stop`` change it::

    STOPPED ──run──▸ STARTING ──ready──▸ RUNNING ◂──resume── PAUSED
       ▴                                    │  └────pause──────▴
       └────────────── the process ends ────┴── (kill, stop, or by itself)

A node that the cluster has removed ends by itself and is REMOVED: it is never started again.

House rule: a child may stop answering at any moment. So every request has a timeout, and all open requests fail at
once when the child is paused or ends.
"""

import enum
import itertools
import os
import signal
import subprocess
import sys
from collections.abc import Callable
from pathlib import Path
from typing import Any

import attrs
import trio

from .node import REMOVED_STATUS
from .processes import Channel, Message, last_line, open_child

STOP_SECONDS = 5.0
"""How long ``pause`` waits for all threads to stop. One may be inside a write to a slow disk."""

CLOSE_SECONDS = 10.0
"""How long ``stop`` waits for the end of the process before it kills it."""

POLL_SECONDS = 0.002


class NoAnswer(Exception):
    """The child did not answer: it was paused, it ended, or it took too long. The outcome is unknown."""


class DidNotStart(Exception):
    """A child ended, or the timeout passed, before it was ready."""


class Condition(enum.Enum):
    """The state of the process in the operating system."""

    STOPPED = "stopped"
    STARTING = "starting"
    RUNNING = "running"
    PAUSED = "paused"
    REMOVED = "removed"


@attrs.frozen(kw_only=True)
class Receiving:
    """A snapshot that a node is receiving."""

    index: int
    done: int
    """Bytes received so far."""
    total: int
    """Bytes."""
    bytes_per_second: float
    seconds_left: float | None


@attrs.frozen(kw_only=True)
class Status:
    """The last status that a node sent."""

    role: str
    term: int
    leader: str | None
    commit_index: int
    last_applied: int
    entries_applied: int
    """Entries that this process applied one by one; entries that a snapshot covered do not count."""
    why_no_leader: str
    members: dict[str, str]
    """The members of the cluster, each with its role: ``voter``, ``joining`` or ``learner``."""
    lags: dict[str, int]
    """On a leader: the number of entries that each follower still lacks, as far as the leader knows."""
    contact_ages: dict[str, float | None]
    """On a leader: seconds since each follower last answered."""
    first_index: int
    """The first entry in the log; a snapshot covers the entries before it."""
    last_index: int
    """The last entry in the log; ``first_index - 1`` if the log is empty."""
    snapshot_index: int
    """The last entry that the newest snapshot covers; 0 if there is no snapshot."""
    snapshots_taken: int
    """Since this process started."""
    snapshots_installed: int
    """Since this process started."""
    receiving: Receiving | None
    restoring: bool
    """Is the state being restored from a snapshot?"""

    @classmethod
    def read(cls, message: Message) -> "Status":
        """Read a status message."""
        receiving = message["receiving"]
        details: Message = {**message, "receiving": Receiving(**receiving) if receiving else None}
        return cls(**details)


@attrs.define(eq=False)
class _Request:
    finished: trio.Event = attrs.field(factory=trio.Event)
    parts: list[list[Any]] = attrs.field(factory=list)
    answer: Message | None = None
    problem: str = ""


class Child:
    """The process of one node. It can be started again after it ended."""

    module = f"{__package__}.node"
    """The program that the process runs."""

    def __init__(
        self,
        name: str,
        arguments: list[str],
        *,
        log: Path,
        on_change: Callable[[], None],
        on_event: Callable[[str], None],
    ) -> None:
        self.name = name
        self.log = log
        self.condition = Condition.STOPPED
        self.status: Status | None = None
        self.heard_at = 0.0
        """When the last message arrived, on Trio's clock."""
        self.crashes = 0
        """How often the process ended without ``kill`` or ``stop``, although the node was a member."""
        self.ended_by_itself = False
        """Did the last process do that?"""
        self._removed = False
        """Has the cluster removed this node?"""
        self._snapshots_before = (0, 0)
        """Snapshots taken and installed by the earlier processes of this node."""
        self._arguments = arguments
        self._on_change = on_change
        self._on_event = on_event
        self._killed = False
        self._process: trio.Process | None = None
        self._channel: Channel | None = None
        self._requests: dict[int, _Request] = {}
        self._numbers = itertools.count(1)
        self._ended = trio.Event()

    async def run(self, *, task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED) -> None:
        """Start the process and read its messages until it ends. ``task_status.started`` means that the node listens.

        Raises DidNotStart if the process ends before that. When this returns or raises, the process has ended.
        """
        command = [sys.executable, "-P", "-m", self.module, *self._arguments]
        self._killed = self.ended_by_itself = False
        self._ended = trio.Event()
        self._set_condition(Condition.STARTING)
        try:
            async with open_child(command, log=self.log, env=_environment()) as (process, channel):
                self._process, self._channel = process, channel
                async for message in channel:
                    if "ready" in message:
                        self._set_condition(Condition.RUNNING)
                        task_status.started()
                    self._receive(message)
            was_ready = self.condition is not Condition.STARTING
            told = process.returncode == REMOVED_STATUS
            self._removed |= told
        finally:
            self._end()
        if not was_ready:
            raise DidNotStart(f"{self.name} did not start: {self.last_log_line()}")
        if told:
            self._on_event(f"{self.name} has ended, because it was removed")
        elif not self._killed:
            self.crashes += 1
            self.ended_by_itself = True
            self._on_event(f"{self.name} ended by itself, status {process.returncode}: {self.last_log_line()}")

    @property
    def process_id(self) -> int:
        """The system's number of the running process. Raises NoAnswer if there is none."""
        if self._process is None:
            raise NoAnswer(f"{self.name} is {self.condition.value}")
        return self._process.pid

    async def ask(self, message: Message, *, timeout_seconds: float) -> tuple[Message, list[list[Any]]]:
        """Send a request. Returns the answer, and the rows of all parts that came before it. Raises NoAnswer."""
        if self.condition is not Condition.RUNNING or self._channel is None:
            raise NoAnswer(f"{self.name} is {self.condition.value}")
        number = next(self._numbers)
        request = self._requests[number] = _Request()
        try:
            with trio.move_on_after(timeout_seconds):
                await self._channel.send({"id": number, **message})
                await request.finished.wait()
        except (trio.BrokenResourceError, trio.ClosedResourceError):
            # ClosedResourceError: the process ended and ``run`` closed the pipe while this message waited to be sent.
            raise NoAnswer(f"{self.name} ended") from None
        finally:
            del self._requests[number]
        if request.answer is None:
            raise NoAnswer(request.problem or f"{self.name} did not answer within {timeout_seconds:.1f} s")
        return request.answer, request.parts

    async def pause(self) -> None:
        """Stop the process with SIGSTOP; its connections stay open. Returns when all its threads have stopped.

        The wait matters if this program is killed: a stopped process cannot notice the end of its input. The system
        then ends it with SIGHUP, but only if all its threads have stopped. A thread inside a write stops after it.
        """
        self._signal(signal.SIGSTOP)
        self._set_condition(Condition.PAUSED)
        self._fail_requests(f"{self.name} was paused")
        with trio.move_on_after(STOP_SECONDS):
            # Trio can wait only for the end of a process, so this polls.
            while self._process is not None and not _has_stopped(self._process.pid):  # noqa: ASYNC110
                await trio.sleep(POLL_SECONDS)

    def resume(self) -> None:
        """Continue the process with SIGCONT."""
        self._signal(signal.SIGCONT)
        self._set_condition(Condition.RUNNING)

    async def kill(self) -> None:
        """End the process with SIGKILL, and wait until it has ended."""
        self._killed = True
        self._signal(signal.SIGKILL)
        # No new requests from now on. Answers that are already in the pipe are still read.
        self._set_condition(Condition.STOPPED)
        await self._ended.wait()

    async def stop(self) -> None:
        """Let the node close by itself, as at the end of a program, and wait until its process has ended."""
        self._killed = True
        self._set_condition(Condition.STOPPED)
        if self._channel is not None:
            with trio.move_on_after(CLOSE_SECONDS) as timeout:
                await self._channel.stream.send_eof()
                await self._ended.wait()
            if timeout.cancelled_caught:
                await self.kill()

    def note_removed(self) -> None:
        """The cluster has removed this node. If its process runs, it will notice that and end."""
        self._removed = True
        if self.condition is Condition.STOPPED:
            self._set_condition(Condition.REMOVED)

    def snapshots(self) -> tuple[int, int]:
        """How many snapshots this node took, and how many it installed, in all its processes.

        Those of the last moments before a kill may be missing.
        """
        taken, installed = self._snapshots_before
        if self.status is not None:
            taken, installed = taken + self.status.snapshots_taken, installed + self.status.snapshots_installed
        return taken, installed

    def last_log_line(self) -> str:
        """The last line of the child's log."""
        return last_line(self.log)

    def _receive(self, message: Message) -> None:
        self.heard_at = trio.current_time()
        if "id" in message:
            request = self._requests.get(message["id"])
            if request is None:
                return  # it timed out
            if "part" in message:
                request.parts.extend(message["part"])
            else:
                request.answer = message
                request.finished.set()
        elif "status" in message:
            self.status = Status.read(message["status"])
            self._on_change()
        elif "event" in message:
            self._on_event(message["event"])

    def _signal(self, number: signal.Signals) -> None:
        if self._process is not None:
            self._process.send_signal(number)

    def _set_condition(self, condition: Condition) -> None:
        self.condition = condition
        self._on_change()

    def _end(self) -> None:
        self._snapshots_before = self.snapshots()
        self._process = self._channel = self.status = None
        self._set_condition(Condition.REMOVED if self._removed else Condition.STOPPED)
        self._fail_requests(f"{self.name} ended")
        self._ended.set()

    def _fail_requests(self, problem: str) -> None:
        for request in self._requests.values():
            request.problem = problem
            request.finished.set()


def _has_stopped(pid: int) -> bool:
    """Has this child process stopped or ended?"""
    if not hasattr(os, "waitid"):  # macOS before Python 3.13.
        state = subprocess.run(["ps", "-o", "stat=", "-p", str(pid)], capture_output=True, check=False).stdout
        return state.strip()[:1] in (b"T", b"Z", b"")
    try:
        # WNOWAIT leaves the status for Trio, which waits for the end of the process.
        return os.waitid(os.P_PID, pid, os.WSTOPPED | os.WNOHANG | os.WNOWAIT) is not None
    except ChildProcessError:
        return True


def _environment() -> dict[str, str]:
    """The controller's environment, with this package's directory first in PYTHONPATH."""
    here = str(Path(__file__).resolve().parent.parent)
    return {**os.environ, "PYTHONPATH": os.pathsep.join(filter(None, [here, os.environ.get("PYTHONPATH")]))}
