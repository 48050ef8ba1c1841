"""Follows a job from call to call, as far as the functions that declare its type.

A call that has the job among its arguments is judged by the first row that fits::

    the callee is                               the job
    the store, which takes it as a lease        ends here: the store never reads the value
    a logger, ``print``, ``len`` or the like    ends here: they make only text or a number of it
    a runner such as ``to_thread``              goes on to the function that is its argument
    declared to take ``Job[Mail]`` there        ends here
    a partial, a method or a callable object    goes on to the function behind it
    another function in Python                  goes on to each call in it, and escapes by any other use
    anything else, or unknown                   escapes

A job also escapes if a function returns it to a caller that keeps it.

House rule: names are looked up now, when the worker starts, and none of the program's code runs for that.
"""

import functools
import inspect
from types import FunctionType, MethodType
from typing import Any

import attrs

from trio_raft._values.classes import type_of
from trio_raft.store._background.job_annotation import declared_type, parameters_of
from trio_raft.store._background.job_names import (
    NewObject,
    Symbol,
    UnknownAttribute,
    attribute_of,
    has_more,
    holds_job,
    package_of,
)
from trio_raft.store._background.job_uses import JobCall, uses_of_job
from trio_raft.store._typed.values import ANY

MOST_CALLS = 200
"""A job that goes through more has escaped."""

_LEASE_KEYWORDS = ("finish", "holding", "lease")
_HARMLESS_BUILTINS = (print, repr, str, len, id, type, isinstance)
_LOG_METHODS = ("debug", "info", "warning", "error", "exception", "critical")

_RUNNERS = {"run_in_executor": 1, "submit": 0, "to_thread": 0, "run_sync": 0, "run": 0, "start_soon": 0, "__call__": 0}
"""Each calls the argument at this position with those after it.  ``__call__`` is that of tenacity's ``Retrying``."""

_LIBRARIES = ("anyio", "asyncio", "concurrent", "logging", "loguru", "structlog", "tenacity", "trio")
"""In these, the names of log methods and of runners mean what they say."""


@attrs.define
class Route:
    """Where the job may go."""

    types: list[Any] = attrs.field(factory=list[Any])
    """The types of the typed functions that it reaches, each once."""
    untyped: list[JobCall] = attrs.field(factory=list[JobCall])
    """The calls of the other functions in Python that it reaches."""
    problems: list[str] = attrs.field(factory=list[str])
    """Why annotations on the way were of no use."""
    has_escaped: bool = False
    """May other code than the typed functions see its value?"""


def route_of(function: Any) -> Route:
    """Of the job in ``function(job)``."""
    route = Route()
    calls = [JobCall(function, (Symbol.JOB,))]
    seen: set[tuple[object, ...]] = set()  # A function may call itself, to try again.
    for call in calls:
        if len(calls) > MOST_CALLS:
            route.has_escaped = True
        elif _identity(call) not in seen:
            seen.add(_identity(call))
            calls += _next_calls(call, route)
    return route


def has_signature(callee: Any) -> bool:
    """Can its parameters be read without waking a lazy proxy?"""
    return type_of(callee) is FunctionType or inspect.getattr_static(callee, "__wrapped__", None) is not None


def _next_calls(call: JobCall, route: Route) -> list[JobCall]:
    """By the table at the top of this module."""
    if _is_for_the_store(call) or _is_harmless(call):
        return []
    holders = [each for each in (*call.arguments, *call.keywords.values()) if holds_job(each)]
    if len(holders) != 1 or holders[0] is not Symbol.JOB:  # It is passed twice, or in a tuple.
        route.has_escaped = True
        return []
    if inner := _call_by_runner(call):
        return [inner]
    owner = None
    if type_of(call.callee) is MethodType:
        owner = call.callee.__self__
        call = attrs.evolve(call, callee=call.callee.__func__, arguments=(owner, *call.arguments))
    if _ends_at_type(call, owner, route):
        return []
    if inner := _call_behind(call):
        return [inner]
    if type_of(call.callee) is not FunctionType:
        route.has_escaped = True
        return []
    route.untyped.append(call)
    parameters = _bound(call)
    uses = uses_of_job(call.callee, parameters)
    is_in_sight = any(map(holds_job, parameters.values()))  # It is not in ``**kwargs``.
    if uses.has_escaped or not is_in_sight or (uses.is_returned and call.keeps_result):
        route.has_escaped = True
    return [attrs.evolve(each, keeps_result=each.keeps_result or call.keeps_result) for each in uses.calls]


def _is_for_the_store(call: JobCall) -> bool:
    if not any(call.keywords.get(name) is Symbol.JOB for name in _LEASE_KEYWORDS):
        return False
    return package_of(_function_of(call.callee)) == "trio_raft"


def _is_harmless(call: JobCall) -> bool:
    if any(call.callee is each for each in _HARMLESS_BUILTINS):
        return True
    if _library_name(call.callee) not in _LOG_METHODS:
        return False
    has_message = bool(call.arguments) and type_of(call.arguments[0]) is str
    return has_message or type_of(call.callee) is not UnknownAttribute


def _call_by_runner(call: JobCall) -> JobCall | None:
    """The call of ``send(job)`` that ``pool.submit(send, job)`` or ``partial(send, job)`` leads to."""
    is_partial = call.callee is functools.partial
    position = 0 if is_partial else _RUNNERS.get(_library_name(call.callee))
    if position is None or position >= len(call.arguments):
        return None
    return attrs.evolve(
        call,
        callee=call.arguments[position],
        arguments=call.arguments[position + 1 :],
        has_unknown_keywords=call.has_unknown_keywords or is_partial,
    )


def _library_name(callee: Any) -> str:
    """Empty for the program's own functions.  A loop or a logger is often made late, so then only a name is known."""
    if type_of(callee) is UnknownAttribute:
        return str(callee.name)
    function = _function_of(callee)
    return function.__name__ if type_of(function) is FunctionType and package_of(function) in _LIBRARIES else ""


def _function_of(callee: Any) -> Any:
    return callee.__func__ if type_of(callee) is MethodType else callee


def _ends_at_type(call: JobCall, owner: Any, route: Route) -> bool:
    if not has_signature(call.callee):
        return False
    for parameter in _parameters_for_job(call):
        try:
            kind = declared_type(parameter, owner)
        except TypeError as error:
            route.problems.append(str(error))
            continue
        if kind is ANY:
            continue
        if kind not in route.types:
            route.types.append(kind)
        if call.keeps_result and _returns(call.callee, parameter):
            route.has_escaped = True
        return True
    return False


def _returns(callee: Any, parameter: inspect.Parameter) -> bool:
    function = inspect.unwrap(callee)
    return type_of(function) is FunctionType and uses_of_job(function, {parameter.name: Symbol.JOB}).is_returned


def _parameters_for_job(call: JobCall) -> list[inspect.Parameter]:
    """The one that the call gives it to.  Behind ``functools.wraps``, also those that the call leaves unfilled.

    The decorator must fill those, so it may move the job there, as it does if it passes a session first.
    """
    parameters = parameters_of(call.callee)
    arguments = [each for each in call.arguments if each is not Symbol.MORE]
    try:
        bound = inspect.Signature(parameters).bind_partial(*arguments, **call.keywords).arguments
    except TypeError:
        return []  # The signature behind ``functools.wraps`` need not fit the call.
    given = [each for each in parameters if holds_job(bound.get(each.name))]
    if inspect.getattr_static(call.callee, "__wrapped__", None) is None:
        return given
    return given + [each for each in parameters if each.name not in bound and _is_required(each)]


def _is_required(parameter: inspect.Parameter) -> bool:
    is_starred = parameter.kind in (parameter.VAR_POSITIONAL, parameter.VAR_KEYWORD)
    return parameter.default is parameter.empty and not is_starred


def _call_behind(call: JobCall) -> JobCall | None:
    """The call that this one makes, if it does nothing else with its arguments."""
    callee = call.callee
    if type_of(callee) is NewObject:
        return attrs.evolve(call, callee=attribute_of(callee, "__call__"))
    method = inspect.getattr_static(type_of(callee), "__call__", None)
    if type_of(method) is FunctionType and not issubclass(type_of(callee), type):
        return attrs.evolve(call, callee=MethodType(method, callee))
    if method is inspect.getattr_static(functools.partial, "__call__"):
        placeholder = getattr(functools, "Placeholder", Symbol.JOB)  # From Python 3.14 on, it reorders the arguments.
        if not any(each is placeholder for each in callee.args):
            arguments = (*callee.args, *call.arguments)
            return attrs.evolve(call, callee=callee.func, arguments=arguments, keywords=callee.keywords | call.keywords)
    return None


def _bound(call: JobCall) -> dict[str, Any]:
    """The parameters whose values are known.  By the code, because a decorator may show another signature."""
    function = call.callee
    names = inspect.getargs(function.__code__)
    positional = names.args[: function.__code__.co_argcount]
    known = [each for each in call.arguments if each is not Symbol.MORE]
    parameters: dict[str, Any] = {}
    if not call.has_unknown_keywords and not has_more(call.arguments):
        parameters.update(zip(reversed(positional), reversed(function.__defaults__ or ()), strict=False))
        parameters.update(function.__kwdefaults__ or {})
    parameters.update(zip(positional, known, strict=False))
    parameters.update({name: value for name, value in call.keywords.items() if name in names.args})
    if names.varargs:
        parameters[names.varargs] = call.arguments[min(len(positional), len(known)) :]
    return parameters


def _identity(call: JobCall) -> tuple[object, ...]:
    """``==`` on the program's objects would run its code."""
    owner = call.callee.__self__ if type_of(call.callee) is MethodType else None  # Each look-up makes a new method.
    values = [_function_of(call.callee), owner, *call.arguments, *call.keywords.values()]
    return (*map(id, values), *call.keywords, call.has_unknown_keywords, call.keeps_result)
