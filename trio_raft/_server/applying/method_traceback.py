"""The caller in a node's session gets the traceback of its failed command, as text."""

from contextlib import suppress
from itertools import takewhile
from traceback import TracebackException, walk_tb

from trio_raft._errors import MethodFailed, Rejected

CHAINED_FRAMES = 40
"""So many are shown of each exception in the chain, even if the last one has fewer."""


class MethodTraceback(Exception):
    """Shows a method's traceback, and holds none of its objects.

    The exception itself would keep them alive on some members only.  There, a suspended generator would end later.
    """

    def __str__(self) -> str:
        summary: TracebackException = self.args[0]
        return "\n" + "".join(summary.format()).rstrip()


def cause_of(error: Rejected) -> MethodTraceback | None:
    """None for a method's own refusal."""
    if isinstance(error, MethodFailed) and error.__cause__ is not None:
        with suppress(Exception):  # An exception may have any code of the program in it.
            limit = max(_frames_of_last_raise(error.__cause__), CHAINED_FRAMES)
            return MethodTraceback(TracebackException.from_exception(error.__cause__, limit=limit, lookup_lines=False))
    return None


def _frames_of_last_raise(error: BaseException) -> int:
    """An exception that a module keeps has the frames of all its raises.  Each begins where it was caught."""
    functions = (frame.f_code for frame, _ in walk_tb(error.__traceback__))
    catcher = next(functions, None)
    return 1 + len(list(takewhile(lambda each: each is not catcher, functions)))
