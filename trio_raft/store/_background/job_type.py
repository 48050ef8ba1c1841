"""The default of a worker's ``value_type``.  Otherwise ``def send(job: Job[Mail])`` would get a dict.

A function that declares no type gets that of the one typed function to which it passes its job.  If any other code may
see the job's value, the value stays as it was pushed::

    the worker's function                                   its jobs
    declares ``Job[Mail]``                                  have that type
    spells out a ``Job[...]`` that cannot be used           TypeError
    passes the job only to functions of one type            have that type
    reaches or names a type that is not plain, or an        stay as pushed, with one warning
      annotation that cannot be used
    otherwise                                               stay as pushed

Read on in ``job_annotation`` (what a parameter declares), ``job_route`` (from call to call), ``job_uses`` (inside one
function, with ``job_steps`` and ``job_names``) and ``job_warning``.

House rule: a type that is merely named nearby decides about the warning, and never about a value.
"""

from collections.abc import Callable
from types import MethodType
from typing import Any

from trio_raft.store._background.function import UserFunction
from trio_raft.store._background.job_annotation import declared_type, is_spelled_out, parameters_of
from trio_raft.store._background.job_route import route_of
from trio_raft.store._background.job_warning import warn_if_a_type_is_missed
from trio_raft.store._typed.values import ANY


def annotated_value_type(function: Callable[[Any], object] | UserFunction) -> Any:
    """The type of the values that the function gets, or ANY, by the table at the top of this module."""
    outer = function.function if isinstance(function, UserFunction) else function
    if (kind := _own_type(outer)) is not ANY:
        return kind
    route = route_of(outer)
    if len(route.types) == 1 and not route.has_escaped:
        return route.types[0]
    warn_if_a_type_is_missed(outer, route)
    return ANY


def _own_type(function: Any) -> Any:
    parameters = parameters_of(function)
    if not parameters:
        return ANY
    owner = function.__self__ if isinstance(function, MethodType) else function
    try:
        return declared_type(parameters[0], owner)
    except TypeError as error:
        if is_spelled_out(function, parameters[0]):
            raise TypeError(f"{error}. Pass value_type") from None
        return ANY  # Its route has the same problem, which the warning names.
