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
    """Never leaves the package."""

    def __init__(self, problem: str, *path: object) -> None:
        self.problem, self.path = problem, path
        """The path has names of fields, indexes, and keys of dicts, each in a list."""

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
    """Call the function for a part of a value.  ``step`` leads from the value to that part."""
    try:
        return function(*arguments)
    except Misfit as misfit:
        raise Misfit(misfit.problem, step, *misfit.path) from None
