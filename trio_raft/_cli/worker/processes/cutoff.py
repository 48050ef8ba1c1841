"""Ends a child process whose jobs outlast the grace period, or have all exceeded their time limit.

Nothing tells which job has started which program (subprocess).  So the child ends together with all of them:

1. The child gives the parent the commands that report its jobs, and sends none itself any more.
2. The keeper stops the child and its programs, and then kills them.  So none sees another die.
3. The parent sends the commands.  So a job goes back only when its programs are dead.
"""

import os
import threading
from collections.abc import Sequence
from contextlib import suppress
from typing import Any, NoReturn, cast

import attrs
import msgpack
import trio

from trio_raft._cli.worker.log import logger
from trio_raft._cli.worker.processes.limit import POLL_SECONDS, Calls
from trio_raft._cli.worker.processes.reports import Report, Reporter
from trio_raft._cli.worker.settings import Settings
from trio_raft._cli.worker.stop import EXIT_SECONDS, Stop
from trio_raft._errors import RaftError
from trio_raft.store import connect_store
from trio_raft.store._background.supervisor import Supervised
from trio_raft.store._client.calls import RETRY_SECONDS
from trio_raft.store._client.worker_session import LastCommand
from trio_raft.store._format.commands_v2 import StoreReleaseV2
from trio_raft.store._format.commands_v3 import StoreWorkV3
from trio_raft.store._typed.values import from_plain

LEAVE_SECONDS = 4.0
"""Seconds beyond the grace period that a child's worker gets to stop.  It needs 2 s, unless a job blocks it."""
REPORT_SECONDS = 5.0
"""How long the parent process may take to report a killed child's jobs to the store."""

_COMMANDS = {kind.__name__: kind for kind in (StoreWorkV3, StoreReleaseV2)}


class Cutoff:
    """Asks the parent to kill this child process when its jobs outlast the grace period, or all exceed the time limit.

    It is the ``Supervisor`` of the child's workers, and has a thread of its own.
    """

    def __init__(self, settings: Settings, calls: Calls, stop: Stop, reporter: Reporter) -> None:
        self.time_limit = calls.time_limit
        self.workers: list[Supervised] = []
        self._calls = calls
        self._stop = stop
        self._reporter = reporter
        stop.due.add_done_callback(lambda _: reporter.send(Report.STOPPING, settings.grace + LEAVE_SECONDS))
        threading.Thread(target=self._run, name="trio_raft cutoff", daemon=True).start()

    def _run(self) -> None:
        while not self._stop.worker_ended.wait(POLL_SECONDS if self._calls.has_limit else None):
            with suppress(RuntimeError):  # An event loop has just ended.
                self._calls.count_time()
                if self._calls.has_overdue:
                    self.workers[0].token.run_sync_soon(self._cut_if_all_are_overdue)
        if self._calls.running:
            os._exit(self._stop.status)  # These calls have lost their jobs.  Python's exit would wait for them.
        self._reporter.send(Report.STOPPING, EXIT_SECONDS + 1)  # ``Stop`` exits earlier, unless it is blocked.

    def _cut_if_all_are_overdue(self) -> None:
        if all(worker.has_only_overdue_jobs for worker in self.workers) and not self._calls.are_cleaning_up:
            self._cut()

    async def cut(self) -> NoReturn:
        self._calls.cancel_async_calls()
        with trio.CancelScope(shield=True):
            while self._calls.are_cleaning_up:  # noqa: ASYNC110  # They may run in another event loop.
                await trio.sleep(POLL_SECONDS)
        self._cut()

    def _cut(self) -> NoReturn:
        commands = [command for worker in self.workers for command in worker.last_commands()]
        packed: Any = msgpack.packb([(type(each).__name__, attrs.asdict(each)) for each in commands])
        self._reporter.send_whole(Report.CUT, packed.hex())
        while True:
            threading.Event().wait()  # The store's event loop must not go on.


def report_jobs(settings: Settings, pid: int | None, details: str) -> None:
    """Report a killed child's jobs to the store, with the commands in ``details``, the payload of ``Report.CUT``.

    Runs in a thread of the parent, once the child and its subprocesses are dead.
    """
    listed = cast("list[tuple[str, object]]", msgpack.unpackb(bytes.fromhex(details)))
    commands = [from_plain(fields, _COMMANDS[kind], "a command") for kind, fields in listed]
    try:
        trio.run(_send, settings, commands)
    except (RaftError, trio.TooSlowError) as error:
        text = "the jobs of process %s use an attempt when their leases end, because they were not given back: %s"
        logger.warning(text, pid, str(error) or f"the store has not answered within {REPORT_SECONDS:g} s")


async def _send(settings: Settings, commands: Sequence[LastCommand]) -> None:
    with trio.fail_after(REPORT_SECONDS):
        async with connect_store(**settings.connection_arguments()) as store:
            calls = store._calls  # noqa: SLF001  # pyright: ignore[reportPrivateUsage]
            for command in commands:
                while True:
                    with suppress(RaftError):  # Repeating the command does no harm.
                        await calls.propose(command, urgent=True)
                        break
                    await trio.sleep(RETRY_SECONDS)
