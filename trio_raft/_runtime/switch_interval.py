"""Python's switch interval, while nodes are open.

Each system call gives up the GIL.  Beside a thread that computes, getting it back takes the switch interval, which is
5 ms by default, and a write makes more than ten such calls.

House rule: the interval belongs to the whole process.  One that the program has chosen stays, whenever it was chosen.
"""

import math
import os
import sys
import threading
from collections.abc import Iterator
from contextlib import contextmanager

PYTHONS_DEFAULT = 0.005


class _Interval:
    def __init__(self) -> None:
        self._lock = threading.Lock()
        self._wishes: dict[object, float] = {}
        """The GIL switch interval that each open node has asked for, in seconds."""
        self._last_set = PYTHONS_DEFAULT

    @contextmanager
    def at_most(self, seconds: float) -> Iterator[None]:
        """Lower Python's GIL switch interval to at most ``seconds`` during the block.  0 changes nothing."""
        node = object()
        try:
            with self._lock:
                self._wishes[node] = seconds or PYTHONS_DEFAULT
                self._adjust()
            yield
        finally:
            with self._lock:
                self._wishes.pop(node, None)
                self._adjust()

    def forget_nodes(self) -> None:
        """Reset the switch interval in a forked child, which has no nodes, and replace the lock, which may be held."""
        self._lock = threading.Lock()
        self._wishes.clear()
        self._adjust()

    def _adjust(self) -> None:
        current = sys.getswitchinterval()
        if math.isclose(current, PYTHONS_DEFAULT) or current == self._last_set:
            sys.setswitchinterval(min([PYTHONS_DEFAULT, *self._wishes.values()]))
            self._last_set = sys.getswitchinterval()  # Python rounds it.
        if not self._wishes:
            self._last_set = PYTHONS_DEFAULT


switch_interval = _Interval()

if hasattr(os, "register_at_fork"):
    os.register_at_fork(after_in_child=switch_interval.forget_nodes)
