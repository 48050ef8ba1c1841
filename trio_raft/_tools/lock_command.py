"""``trio-raft lock NAME -- COMMAND``: run a command while holding a lock.

House rule: the command's group has ended before the lock is released.  Standard output belongs to the command.
"""

import argparse
import math
import os
import signal
import sys
from collections.abc import AsyncIterator

import trio

from trio_raft._errors import ConfigurationError, RaftError
from trio_raft._tools.connection import Unavailable, connect
from trio_raft._tools.console import prepare_signals, say
from trio_raft._tools.process_group import open_group, signal_group
from trio_raft._tools.value_texts import printable
from trio_raft.store import Conflict, InvalidArgument, LeaseLost, Lock

LOST, NOT_FREE, FAILED, CANNOT_RUN, NOT_FOUND = range(123, 128)

CHECK_SECONDS = 0.1
LONGEST_GRACE = 5.0


def run(options: argparse.Namespace) -> int:
    if not hasattr(os, "killpg"):
        raise ConfigurationError("", "lock needs Linux or macOS, where it can end a command with its children")
    if not options.words:
        raise ConfigurationError("", "the command is missing: lock NAME -- COMMAND [ARGUMENT…]")
    prepare_signals()
    return trio.run(_Run(options).main)


def _failed(status: int, problem: str) -> int:
    say(f"error: {printable(problem)}", stream=sys.stderr)
    return status


class _Run:
    def __init__(self, options: argparse.Namespace) -> None:
        self._options = options
        self._process: trio.Process | None = None
        self._status = FAILED

    async def main(self) -> int:
        numbers = signal.SIGTERM, signal.SIGINT, signal.SIGHUP, signal.SIGQUIT, signal.SIGTSTP
        # What nohup has made this process ignore, the command must inherit.
        heeded = [each for each in numbers if each != signal.SIGHUP or signal.getsignal(each) != signal.SIG_IGN]
        with trio.open_signal_receiver(*heeded) as signals:
            async with trio.open_nursery() as nursery:
                nursery.start_soon(self._forward, signals, nursery.cancel_scope)
                self._status = await self._outcome()
                nursery.cancel_scope.cancel()
        return self._status

    async def _forward(self, signals: AsyncIterator[int], everything: trio.CancelScope) -> None:
        async for number in signals:
            if number == signal.SIGTSTP:
                continue  # Ctrl-Z would stop the renewals, but not the command.
            if self._process is None:
                self._status = 128 + number
                everything.cancel()
            elif self._process.returncode is None:
                signal_group(self._process, number)

    async def _outcome(self) -> int:
        try:
            return await self._with_lock()
        except LeaseLost as error:
            return _failed(LOST, f"the lock {self._options.name!r} was lost, so the command was ended: {error}")
        except Conflict as error:
            return _failed(NOT_FREE, str(error))
        except RaftError as error:
            return _failed(2 if isinstance(error, ConfigurationError | InvalidArgument) else FAILED, str(error))

    async def _with_lock(self) -> int:
        options = self._options
        async with connect(options) as connection:
            store = connection.store
            seconds = connection.timeout if options.no_wait else options.wait_timeout or math.inf
            with trio.move_on_after(seconds) as waiting:
                async with store.lock(
                    options.name, ttl=options.ttl, limit=options.limit, wait=not options.no_wait
                ) as lock:
                    waiting.deadline = math.inf
                    return await self._command(lock)
            if options.no_wait or store.why_not_connected:
                raise Unavailable(seconds, store.why_not_connected)
            raise Conflict(f"the lock {options.name!r} was not granted within {seconds:g} s")

    async def _command(self, lock: Lock) -> int:
        words: list[str] = self._options.words
        # The holder gives up 0.1 * ttl + 0.5 s before the store does.  The other half is left for errors of clocks.
        grace = min((0.1 * lock.ttl + 0.5) / 2, LONGEST_GRACE)
        try:
            async with open_group(words, {**os.environ, "TRIO_RAFT_TOKEN": lock.token}, grace=grace) as process:
                self._process = process
                while (status := process.returncode) is None:
                    lock.check()  # Trio's clock, which cancels the block, stands still while the machine sleeps.
                    with trio.move_on_after(CHECK_SECONDS):
                        await process.wait()
        except OSError as error:
            status = NOT_FOUND if isinstance(error, FileNotFoundError) else CANNOT_RUN
            return _failed(status, f"cannot run {words[0]!r}: {error.strerror}")
        return 128 - status if status < 0 else status
