"""A node holds its data directory for a machine with its own storage, so that no two nodes change that storage (S8).

A successor reads ``applied_index`` as soon as it has the data directory.  Nothing may change the storage after that:
neither a call that a close has abandoned, nor ``node_closed``, which may commit.

House rule: the directory stays locked until the machine's last call has returned.
"""

import threading
from collections.abc import Callable
from contextlib import AbstractContextManager, nullcontext
from typing import TypeVar, TypeVarTuple

import trio

T = TypeVar("T")
Ts = TypeVarTuple("Ts")


class DirectoryHold:
    """This keeps the directory locked during each call of the machine.  Any thread may use it."""

    def __init__(
        self,
        keep_locked: Callable[[], AbstractContextManager[None]] = nullcontext,
        close_machine: Callable[[], object] = bool,
    ) -> None:
        """The default arguments do nothing, which suits a state machine that lives only in memory."""
        self._keep_locked = keep_locked
        self._close_machine = close_machine
        self._closing = threading.Lock()
        """Taken by the one call that closes the machine, and never released."""
        self.is_over = False
        """Has the node stopped waiting for the machine?  A call that still runs then closes it on returning."""

    def call(self, function: Callable[[*Ts], T], /, *args: *Ts) -> T:
        """Call ``function`` with the directory locked.  Raises ``trio.ClosedResourceError`` if the node has closed."""
        with self._keep_locked():  # First: the node releases the directory only after it has set ``is_over``.
            self._require_node()
            try:
                return function(*args)
            finally:
                if self.is_over:
                    self.close_machine()

    def _require_node(self) -> None:
        if self.is_over:
            raise trio.ClosedResourceError("the node was closed before its state machine was called")

    def close_machine(self) -> None:
        """Close the state machine, unless that was done already."""
        if self._closing.acquire(blocking=False):
            self._close_machine()
