"""Calls at a chosen depth of the stack, so that a deep recursion fails on all members or on none.

A leader, a follower and a replay reach a command by different paths.  With a few frames more on one of them, a caller
could find a nesting that only some members reject.

Since Python 3.12, recursion in C, as in ``json``, has a limit of its own.  Only fencing guards against that.
"""

import sys
from collections.abc import Callable
from typing import Any, TypeVar, TypeVarTuple

T = TypeVar("T")
Ts = TypeVarTuple("Ts")


def stack_depth() -> int:
    """The current stack depth, as the recursion limit counts it; 0 if Python does not say.

    Counting frames would miss some calls in C.  But Python names the depth when it refuses a lower limit.
    """
    try:
        sys.setrecursionlimit(1)
    except RecursionError as error:
        number = str(error).partition("depth ")[2].partition(":")[0]
        return int(number) if number.isdigit() else 0
    return 0


def call_at_depth(depth: int, function: Callable[[*Ts], T], /, *args: *Ts) -> T:
    """Call ``function`` with the stack padded to ``depth`` (see ``stack_depth``), unless it is deeper already."""
    result: T = _descend(depth - stack_depth() - 1, function, args)
    return result


def _descend(levels: int, function: Callable[..., Any], args: tuple[Any, ...]) -> Any:
    return _descend(levels - 1, function, args) if levels > 0 else function(*args)
