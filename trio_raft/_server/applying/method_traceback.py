"""The caller in a node's session gets the traceback of its failed command, as text.

House rule: only some members make one, so this runs no code of the program.  ``TracebackException`` would call
``__str__`` of each exception, and properties for its hint "Did you mean".  Either may change the state.
"""

from collections.abc import Iterator
from contextlib import suppress
from itertools import islice, takewhile
from traceback import StackSummary, walk_tb
from types import TracebackType
from typing import Any, NamedTuple

from trio_raft._errors import MethodFailed, Rejected, leaves

MOST_EXCEPTIONS = 20
"""Of a chain and its groups."""

CERTAIN_FRAMES = 40
"""So many are shown in any case, because a recursive handler looks like an earlier raise."""


class MethodTraceback(Exception):
    """Shows a method's traceback, and holds none of its objects.

    The exception itself would keep them alive on some members only.  There, a suspended generator would end later.
    """

    def __str__(self) -> str:
        return "\n" + "\n\n".join(map(str, self.args))


class _Summary(NamedTuple):
    stack: StackSummary
    title: str

    def __str__(self) -> str:
        return "".join(["Traceback (most recent call last):\n", *self.stack.format(), self.title])


def cause_of(error: Rejected) -> MethodTraceback | None:
    """None for a method's own refusal."""
    cause = _stored(error, "__cause__")
    if cause is not None and isinstance(error, MethodFailed):
        distinct = {id(each): each for each in islice(_chain(cause), MOST_EXCEPTIONS)}
        with suppress(Exception):  # A module's loader may fail, which must stop no node.
            return MethodTraceback(*map(_summarise, reversed(distinct.values())))
    return None


def _chain(error: BaseException | None) -> Iterator[BaseException]:
    """The latest comes first.  A chain may be a cycle."""
    while error is not None:
        yield error
        yield from (member for member in leaves(error) if member is not error)
        error = _stored(error, "__cause__" if _stored(error, "__suppress_context__") else "__context__")


def _summarise(error: BaseException) -> _Summary:
    traceback = _stored(error, "__traceback__")
    limit = max(_frames_of_last_raise(traceback), CERTAIN_FRAMES)
    stack = StackSummary.extract(walk_tb(traceback), limit=limit, lookup_lines=False)
    texts = [each for each in _stored(error, "args") if type(each) is str]
    return _Summary(stack, ": ".join([type(error).__name__, *texts]))


def _frames_of_last_raise(traceback: TracebackType | None) -> int:
    """An exception that a module keeps has the frames of all its raises.  Each begins where it was caught."""
    functions = (frame.f_code for frame, _ in walk_tb(traceback))
    catcher = next(functions, None)
    return 1 + len(list(takewhile(lambda each: each is not catcher, functions)))


def _stored(error: BaseException, name: str) -> Any:
    """A class of the program may have a property with this name."""
    return vars(BaseException)[name].__get__(error)
