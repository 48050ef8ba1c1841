"""How a call of a user's function has ended.  Each style knows its own cancellation, so it says which this is."""

from collections.abc import Callable
from enum import Enum, auto


class Ending(Enum):
    RETURNED = auto()
    RAISED = auto()
    """The function has failed."""
    CANCELLED = auto()
    """By Trio or asyncio, whichever runs it.  No exception counts as that because of its class alone."""
    EXITED = auto()
    """By Ctrl-C, ``sys.exit`` or the like, which now ends the program."""


Finish = Callable[[Ending, BaseException | None], object]
"""Reports the end of a call, with its exception.  Any thread may call it."""
