"""Ctrl-C in a read of the main thread.  ``sqlite3`` drops a KeyboardInterrupt that is raised in any of its callbacks.

Only the statement fails, with an error that may have other causes.  Every connection has callbacks: the authorizer, the
date functions, the progress handler.  A ``try`` in them comes too late, because Python raises it as a function begins.
So only the signal's handler can tell, and the read has its own, as ``trio.run`` and ``asyncio.run`` have.
"""

import signal
import sys
from collections.abc import Callable
from typing import Any, NoReturn, TypeVar

from trio_raft._server.reads.in_caller import UsualWay

T = TypeVar("T")

_signal: Any = sys.modules.get("_signal", signal)
"""The public functions take longer than a read to make enums of their results."""


def keeping_ctrl_c(call: Callable[[Callable[[Any], T]], T], function: Callable[[Any], T]) -> T:
    """In the main thread: ``call(function)``.  After Ctrl-C it ends with KeyboardInterrupt.  Raises UsualWay."""
    if _signal.getsignal(signal.SIGINT) is not signal.default_int_handler:
        return call(function)
    was_pressed = False

    def note(*_: object) -> NoReturn:
        nonlocal was_pressed
        was_pressed = True
        _signal.signal(signal.SIGINT, signal.default_int_handler)  # This may run just before the other one.
        raise KeyboardInterrupt

    is_allowed = True
    try:
        try:
            _signal.signal(signal.SIGINT, note)
        except ValueError:  # In an embedded Python, ``threading`` may take another thread for the main one.
            is_allowed = False
            raise UsualWay from None
        return call(function)
    finally:
        if is_allowed:
            _signal.signal(signal.SIGINT, signal.default_int_handler)
        if was_pressed:
            raise KeyboardInterrupt from None
