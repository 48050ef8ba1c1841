"""Asking the cluster for store format 4, or telling it the store's namespace, in the background.

Only a call that a full store refuses waits for the request, and a failure is not reported.  There is no timer: the next
job or write asks again.
"""

import math
from collections.abc import Awaitable, Callable
from typing import Any

import trio

from trio_raft import NoLeader, OutcomeUnknown
from trio_raft.store._format import commands_v4 as v4

REFUSED_SECONDS = 60.0
"""Seconds before the request for format 4, or to register a namespace, is repeated after the cluster refuses it."""


class FormatSwitch:
    """Sends one setup command in the background, on demand: the upgrade to format 4, or a namespace's registration."""

    def __init__(self, nursery: trio.Nursery, propose: Callable[[Any], Awaitable[Any]], command: v4.NewCommand) -> None:
        self._nursery = nursery
        self._propose = propose
        self._command = command
        self._not_before = -math.inf
        """The earliest time to send the command again.  Infinite while it is in flight, and once it has succeeded."""
        self.under_way: trio.Event | None = None
        """An event that is set when the request in flight ends; None if no request is in flight."""

    def ask(self) -> None:
        """Send the setup command in the background, if it is due.  Call this before each call that it prepares for."""
        if self._not_before == math.inf:
            return
        if trio.current_time() < self._not_before or self._nursery.cancel_scope.cancel_called:
            return
        self._not_before = math.inf
        self.under_way = trio.Event()
        self._nursery.start_soon(self._switch, self.under_way)

    def is_due(self) -> bool:
        """Whether the setup command is in flight, or ``ask`` would send it now."""
        return self.under_way is not None or trio.current_time() >= self._not_before

    def forget(self) -> None:
        """Let ``ask`` send its command again: the cluster was restored, perhaps from a backup in an earlier format."""
        self._not_before = -math.inf

    async def _switch(self, ended: trio.Event) -> None:
        try:
            await self._propose(self._command)
        except (NoLeader, OutcomeUnknown):
            self._not_before = -math.inf
        except Exception:  # A ``check`` may raise anything.
            self._not_before = trio.current_time() + REFUSED_SECONDS
        finally:
            self.under_way = None
            ended.set()
