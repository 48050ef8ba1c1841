"""This module tells a server which namespaces an operator has blocked, so that it can refuse their clients.

The machine does not know who has sent a command.  So the member enforces a block (``_server/requests/roster.py``).
"""

import logging
from collections.abc import Callable, Set
from contextlib import suppress

from trio_raft._errors import one_line
from trio_raft.store._machine.apply import PlainStore

LOGGED_NAMES = 10
"""The most namespaces to name in one log line.  A snapshot may block thousands at once."""

logger = logging.getLogger("trio_raft.node")


class Blocks:
    """Tracks on one member which namespaces the store has blocked, and logs each change."""

    def __init__(self, store: PlainStore, node_id: str, last_applied: Callable[[], int]) -> None:
        self._store = store
        self._node_id = node_id
        self._last_applied = last_applied
        self._blocked = frozenset[str]()
        """The blocked namespaces as of the last applied entry.  The state machine's own set may be half restored."""
        self.note_applied()

    def is_blocked(self, namespace: str) -> bool:
        return namespace in self._blocked

    def note_applied(self) -> None:
        before = self._blocked
        self._blocked = self._store._state.namespaces.blocked
        if self._blocked is not before:
            self._log("blocks", self._blocked - before)
            self._log("no longer blocks", before - self._blocked)

    def _log(self, verb: str, namespaces: Set[str]) -> None:
        """Log a change of the blocked namespaces, with the entry's index, since a starting member replays old ones."""
        if not namespaces:
            return
        names = ", ".join(repr(each) for each in sorted(namespaces)[:LOGGED_NAMES])
        if len(namespaces) > LOGGED_NAMES:
            names += f" and {len(namespaces) - LOGGED_NAMES:,} more"
        noun = "namespace" if len(namespaces) == 1 else "namespaces"
        line = f"{self._node_id}: {verb} the {noun} {names}, as of entry {self._last_applied()}"
        with suppress(Exception):  # A logging handler may raise anything.
            logger.info("%s", one_line(line), extra={"node_id": self._node_id})
