"""How a call of a user's function ended.

The code that ran the function decides, because only it can recognise its own kind of cancellation.
"""

from collections.abc import Callable
from enum import Enum, auto


class Ending(Enum):
    RETURNED = auto()
    RAISED = auto()
    """The function has failed."""
    CANCELLED = auto()
    """The call was cancelled by Trio or asyncio, whichever runs it.  An exception's class alone does not prove that."""
    EXITED = auto()
    """The call was ended by Ctrl-C, ``sys.exit`` or the like, which now ends the program."""


Finish = Callable[[Ending, BaseException | None], object]
"""Reports the end of a call, with its exception.  Any thread may call it."""
