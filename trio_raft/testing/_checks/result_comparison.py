"""Compares the results that two members had for one command.

During an upgrade, one of them may declare another type of results, with a new field.  Then only the values that both
results have are compared.
"""

from itertools import pairwise
from typing import Any, NamedTuple, cast

from trio_raft._calls.machine_types import result_type
from trio_raft._calls.method_results import for_caller
from trio_raft._guest import HasGuest
from trio_raft.abc import StateMachine
from trio_raft.testing._checks.value_comparison import Parts, compare


class ResultType(NamedTuple):
    """The type that a state machine declares for the results of its commands."""

    declared: object
    of_guest: object = None
    """The result type of the application's own state machine, if that runs beside a store; otherwise None."""

    @classmethod
    def of(cls, machine: StateMachine[Any, Any]) -> "ResultType":
        whole = cast("object", machine)
        return cls(result_type(machine), result_type(whole.own) if isinstance(whole, HasGuest) else None)


class SeenResult(NamedTuple):
    """The result or rejection that one member's state machine produced for a command."""

    member: str
    machine: type
    result_type: ResultType
    parts: Parts


def readable(result: object) -> object:
    """What the caller gets for this result of ``apply``, or the text of its error."""
    try:
        return for_caller(result)
    except TypeError as error:
        return str(error)


def result_difference(here: SeenResult, first: SeenResult) -> str:
    """Describe in a few lines how two results of one command differ; empty if no difference is known."""
    names = "here", f"on {first.member}"
    if here.result_type == first.result_type or "refused" in here.parts or "refused" in first.parts:
        return compare(here.parts, first.parts, names=names)
    if here.result_type.of_guest != first.result_type.of_guest:
        return ""  # A store has encoded both results, and bytes have no fields.
    one, other = _values(here.parts), _values(first.parts)
    shared = [place for place in one if place in other]
    return compare({place: one[place] for place in shared}, {place: other[place] for place in shared}, names=names)


def _values(parts: Parts) -> Parts:
    """Keep only the leaves of a flattened value.  A container is recognised by coming just before its first item."""
    containers = {
        place for place, following in pairwise(parts) if following.startswith((f"{place}.", f"{place}[", f"{place}{{"))
    }
    return {place: text for place, text in parts.items() if place not in containers}
