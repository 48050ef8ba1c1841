"""Opens a machine's storage at a node's start, and calls ``node_closed`` at its end (``directory_hold.py``)."""

from collections.abc import Callable
from contextlib import AbstractContextManager
from typing import Any

from trio_raft._errors import ConfigurationError, is_wrong_thread
from trio_raft._runtime.environment import Environment, Worker, woke_late
from trio_raft._server.machine.claims import release_machine
from trio_raft._server.machine.directory_hold import DirectoryHold
from trio_raft._server.machine.hooks import hooks_of
from trio_raft._server.machine.host import MachineHost
from trio_raft._server.machine.lifetime import problem_of
from trio_raft._server.machine.stored_data import Claim
from trio_raft._types.entry import LogIndex
from trio_raft.abc import StateMachine


class MachineOpener:
    """This opens and closes the machine of one node, in the right thread and only once."""

    def __init__(
        self,
        host: MachineHost,
        environment: Environment,
        keep_locked: Callable[[], AbstractContextManager[None]],
        *,
        close_timeout: float,
    ) -> None:
        self._host = host
        self._machine = host.machine
        self._environment = environment
        self._close_timeout = close_timeout
        self.directory_hold = DirectoryHold(keep_locked, self._close)
        self.is_opened = not _may_have_storage(host.machine)
        """Was the machine's storage opened, if it has one?  Before that, ``node_closed`` may find it missing."""
        self.failure: Exception | None = None
        """What ``node_closed`` has raised."""

    async def open(self, claim: Claim) -> LogIndex | None:
        """Open the machine once the directory is locked, and return its ``applied_index``.  Raises what it raises."""
        self.is_opened = True
        if self._host.storage is not None:
            await self._host.storage.claim(claim, self._in_thread)
        index = await self._ask_applied_index()
        if index is not None:
            release_machine(self._host)
        return index

    async def _ask_applied_index(self) -> LogIndex | None:
        ask = self._machine.applied_index
        try:
            index: LogIndex | None = await self._in_thread(ask) if self._machine.runs_in_thread else ask()
        except Exception as error:
            if is_wrong_thread(error):
                raise ConfigurationError("", f"applied_index has raised {problem_of(error)}") from error
            raise
        return index

    async def end(self, is_busy: bool = False) -> None:
        """Call ``node_closed``, also if cancelled.  Waits for the machine's thread for ``close_timeout`` at most.

        ``is_busy``: the close has spent that time on the thread already, so this waits only a moment.
        Idempotent.  Never raises: see ``failure``.
        """
        if self.directory_hold.is_over:
            return
        try:
            if not self._machine.runs_in_thread:
                self.directory_hold.close_machine()
            elif hooks_of(self._machine).node_closed:
                await self._close_in_thread(is_busy=is_busy)
        except Exception as error:
            self.failure = error
        finally:
            self.directory_hold.is_over = True

    async def _close_in_thread(self, *, is_busy: bool) -> None:
        """After a pause of the process, this tries once more: a call that is cancelled before it begins never runs."""
        clock = self._environment.clock
        moment = self._close_timeout / 8
        usual = moment if is_busy else self._close_timeout
        for seconds in usual, moment:
            due = clock.now() + seconds
            with clock.move_on_at(due) as scope:
                scope.shield = True
                await self._in_thread(self.directory_hold.close_machine)
                return
            if not woke_late(clock, due, interval=moment):
                return

    async def _in_thread(self, function: Callable[..., Any], *arguments: object) -> Any:
        return await self._environment.run_blocking(Worker.MACHINE, self.directory_hold.call, function, *arguments)

    def _close(self) -> None:
        try:
            if hooks_of(self._machine).node_closed:
                self._machine.node_closed()
        finally:
            if self._host.storage is not None:
                self._host.storage.close()


def _may_have_storage(machine: StateMachine[Any, Any]) -> bool:
    return getattr(machine.applied_index, "__func__", None) is not vars(StateMachine)["applied_index"]
