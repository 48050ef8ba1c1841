"""Follows a job from call to call, as far as the functions that declare its type.

A call that has the job among its arguments is judged by the first row that fits::

    the callee is                               the job
    a partial, a method or a callable object    goes on to the function behind it
    a ``to_thread`` of Trio or asyncio          goes on to the function that is the first argument
    the store, which takes it as a lease        ends here: the store never reads the value
    declared to take ``Job[Mail]`` there        ends here
    another function in Python                  goes on to each call in it, and escapes by any other use
    anything else, or unknown                   escapes

A job also escapes if a function returns it to a caller that keeps it.

House rule: names are looked up now, when the worker starts, and none of the program's code runs for that.
"""

import functools
import inspect
import sys
from contextlib import suppress
from types import FunctionType, MethodType
from typing import Any

import attrs
import trio

from trio_raft._values.classes import type_of
from trio_raft.store._background.job_annotation import declared_type, parameters_of
from trio_raft.store._background.job_uses import JobCall, Symbol, attribute_of, holds_job, uses_of_job
from trio_raft.store._typed.values import ANY

MOST_CALLS = 200
"""A job that goes through more has escaped."""

_LEASE_KEYWORDS = ("finish", "holding", "lease")


@attrs.define
class Route:
    """Where the job may go."""

    types: dict[int, Any] = attrs.field(factory=dict[int, Any])
    """The type of each typed function that it reaches, by that function's ``id``."""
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
    owner = None
    if type_of(call.callee) is MethodType:
        owner = call.callee.__self__
        call = attrs.evolve(call, callee=call.callee.__func__, arguments=(owner, *call.arguments))
    if _is_for_the_store(call) or _ends_at_type(call, owner, route):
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
    if type_of(call.callee) is FunctionType:
        module = call.callee.__globals__.get("__name__")
    else:
        module = attribute_of(call.callee, "__module__")  # The class ``Put``.
    return type_of(module) is str and module.startswith("trio_raft.")


def _ends_at_type(call: JobCall, owner: Any, route: Route) -> bool:
    if not has_signature(call.callee) or (parameter := _parameter_of_job(call)) is None:
        return False
    try:
        kind = declared_type(parameter, owner)
    except TypeError as error:
        route.problems.append(str(error))
        return False
    if kind is ANY:
        return False
    if route.types.setdefault(id(call.callee), kind) != kind:  # Another of its parameters gets the job too.
        route.has_escaped = True
    if call.keeps_result and _returns(call.callee, parameter):
        route.has_escaped = True
    return True


def _returns(callee: Any, parameter: inspect.Parameter) -> bool:
    function = inspect.unwrap(callee)
    return type_of(function) is FunctionType and uses_of_job(function, {parameter.name: Symbol.JOB}).is_returned


def _parameter_of_job(call: JobCall) -> inspect.Parameter | None:
    parameters = {each.name: each for each in parameters_of(call.callee)}
    with suppress(TypeError):  # The signature behind ``functools.wraps`` need not fit the call.
        bound = inspect.Signature([*parameters.values()]).bind_partial(*call.arguments, **call.keywords)
        return next((parameters[name] for name, value in bound.arguments.items() if holds_job(value)), None)
    return None


def _call_behind(call: JobCall) -> JobCall | None:
    """The call that this one makes, if it does nothing else with its arguments."""
    callee = call.callee
    asyncio_to_thread = getattr(sys.modules.get("asyncio"), "to_thread", trio.to_thread.run_sync)
    if (callee is trio.to_thread.run_sync or callee is asyncio_to_thread) and call.arguments:
        return attrs.evolve(call, callee=call.arguments[0], arguments=call.arguments[1:])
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
    parameters: dict[str, Any] = {}
    if not call.has_unknown_keywords:
        parameters.update(zip(reversed(positional), reversed(function.__defaults__ or ()), strict=False))
        parameters.update(function.__kwdefaults__ or {})
    parameters.update(zip(positional, call.arguments, strict=False))
    parameters.update({name: value for name, value in call.keywords.items() if name in names.args})
    if names.varargs:
        parameters[names.varargs] = call.arguments[len(positional) :]
    return parameters


def _identity(call: JobCall) -> tuple[object, ...]:
    """``==`` on the program's objects would run its code."""
    values = [call.callee, *call.arguments, *call.keywords.values()]
    return (*map(id, values), *call.keywords, call.has_unknown_keywords, call.keeps_result)
