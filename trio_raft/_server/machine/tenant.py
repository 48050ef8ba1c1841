"""A state machine from the moment in which a node opens its storage, until ``node_closed`` (``core/tenancy.py``)."""

from collections.abc import Callable
from contextlib import AbstractContextManager
from typing import Any

from trio_raft._calls.database_hooks import Claim, DatabaseHooks
from trio_raft._runtime.environment import Environment, Worker
from trio_raft._server.core.tenancy import Tenancy
from trio_raft._server.machine.claims import release_machine
from trio_raft._server.machine.hooks import hooks_of
from trio_raft._server.machine.lifetime import is_wrong_thread
from trio_raft._types.entry import LogIndex
from trio_raft.abc import StateMachine


class Tenant:
    """The machine of one node."""

    def __init__(
        self,
        machine: StateMachine[Any, Any],
        environment: Environment,
        keep_locked: Callable[[], AbstractContextManager[None]],
        *,
        close_timeout: float,
    ) -> None:
        self._machine = machine
        self._environment = environment
        self._close_timeout = close_timeout
        self.tenancy = Tenancy(keep_locked, self._close)
        self.is_opened = not _may_have_storage(machine)
        """Until then, ``node_closed`` may miss what ``applied_index`` would have opened."""
        self.failure: Exception | None = None
        """What ``node_closed`` has raised."""

    async def open(self, claim: Claim) -> LogIndex | None:
        """Ask for ``applied_index``, once the directory is locked.  Raises what the machine raises."""
        machine: object = self._machine
        self.is_opened = True
        if isinstance(machine, DatabaseHooks):
            await self._in_thread(machine._raft_claim, claim)  # noqa: SLF001
        index = await self._ask_applied_index()
        if index is not None:
            release_machine(self._machine)
        return index

    async def _ask_applied_index(self) -> LogIndex | None:
        if not self._machine.runs_in_thread:
            return self._machine.applied_index()
        try:
            index: LogIndex | None = await self._in_thread(self._machine.applied_index)
        except Exception as error:
            if not is_wrong_thread(error):
                raise
            # Earlier releases asked on the event loop, so a machine may use a connection from ``__init__`` for this.
            return self._machine.applied_index()
        return index

    async def end(self) -> None:
        """Call ``node_closed``, also if cancelled.  Waits for the machine's thread for ``close_timeout`` at most.

        Idempotent.  Never raises: see ``failure``.
        """
        if self.tenancy.is_over:
            return
        try:
            if not self._machine.runs_in_thread:
                self.tenancy.close_machine()
            elif hooks_of(self._machine).node_closed:
                with self._environment.clock.move_on_after(self._close_timeout) as scope:
                    scope.shield = True
                    await self._in_thread(self.tenancy.close_machine)
        except Exception as error:
            self.failure = error
        finally:
            self.tenancy.is_over = True

    async def _in_thread(self, function: Callable[..., Any], *arguments: object) -> Any:
        return await self._environment.run_blocking(Worker.MACHINE, self.tenancy.call, function, *arguments)

    def _close(self) -> None:
        machine: object = self._machine
        try:
            if hooks_of(self._machine).node_closed:
                self._machine.node_closed()
        finally:
            if isinstance(machine, DatabaseHooks):
                machine._raft_close()  # noqa: SLF001  # An override may not have called ours.


def _may_have_storage(machine: StateMachine[Any, Any]) -> bool:
    return getattr(machine.applied_index, "__func__", None) is not vars(StateMachine)["applied_index"]
