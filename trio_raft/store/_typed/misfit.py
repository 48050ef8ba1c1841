"""Why and where a typed value does not fit.

House rule: errors end up in logs and in the queue, so no text here has a part of a value, other than the key of a dict.
That rules out the messages of validators and parsers.
"""

from collections.abc import Callable
from typing import Any, TypeVar

from trio_raft._values.classes import type_of
from trio_raft.store._typed.kinds import name_of

T = TypeVar("T")

_STEPS_SHOWN = 8


class Misfit(Exception):
    """An internal error: a value does not fit its type.  Callers of the store get another exception in its place."""

    def __init__(self, problem: str, *path: object) -> None:
        self.problem, self.path = problem, path
        """What is wrong, and where.

        The path has field names, indexes, and dict keys; each key is wrapped in a list.
        """

    def __str__(self) -> str:
        steps = [*map(_shown, self.path)]
        if len(steps) > _STEPS_SHOWN:
            steps[_STEPS_SHOWN // 2 : -_STEPS_SHOWN // 2] = ["[...]"]
        place = "".join(steps).removeprefix(".")
        return f"{place}: {self.problem:.200}" if place else f"{self.problem:.200}"


def _shown(step: Any) -> str:
    if type_of(step) is list:
        return f"[{step[0]!r:.60}]"
    return f".{step:.60}" if isinstance(step, str) and step.isidentifier() else f"[{step!r:.60}]"


def expected(kind: Any, found: object) -> Misfit:
    return Misfit(f"expected {name_of(kind):.150}, found {name_of(type(found))}")


def at(step: object, function: Callable[..., T], *arguments: Any) -> T:
    """Call ``function`` on a part of a value, and add ``step``, that part's name or index, to any Misfit's path."""
    try:
        return function(*arguments)
    except Misfit as misfit:
        raise Misfit(misfit.problem, step, *misfit.path) from None
