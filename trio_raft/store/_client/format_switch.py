"""Asking the cluster for store format 4, or telling it the store's namespace, in the background.

Only a call that a full store refuses waits for it, and a failure is not reported.  There is no timer: the next job or
write asks again.
"""

import math
from collections.abc import Awaitable, Callable
from typing import Any

import trio

from trio_raft import NoLeader, OutcomeUnknown
from trio_raft.store._format import commands_v4 as v4

REFUSED_SECONDS = 60.0
"""After a refusal, the store does not ask for so long."""


class FormatSwitch:
    """See the top of this module."""

    def __init__(self, nursery: trio.Nursery, propose: Callable[[Any], Awaitable[Any]], command: v4.NewCommand) -> None:
        self._nursery = nursery
        self._propose = propose
        self._command = command
        self._not_before = -math.inf
        """When to ask again.  Never, while a request is under way, and once one has succeeded."""
        self.under_way: trio.Event | None = None
        """The end of the present request."""

    def ask(self) -> None:
        """Call this before each call that the command is for."""
        if self._not_before == math.inf:
            return
        if trio.current_time() < self._not_before or self._nursery.cancel_scope.cancel_called:
            return
        self._not_before = math.inf
        self.under_way = trio.Event()
        self._nursery.start_soon(self._switch, self.under_way)

    def is_due(self) -> bool:
        """Is a request under way, or would ``ask`` make one?"""
        return self.under_way is not None or trio.current_time() >= self._not_before

    def forget(self) -> None:
        """The cluster was restored, perhaps from a backup in an earlier format."""
        self._not_before = -math.inf

    async def _switch(self, ended: trio.Event) -> None:
        try:
            await self._propose(self._command)
        except (NoLeader, OutcomeUnknown):
            self._not_before = -math.inf
        except Exception:  # Above all, a member runs an earlier version.  A ``check`` may raise anything.
            self._not_before = trio.current_time() + REFUSED_SECONDS
        finally:
            self.under_way = None
            ended.set()
