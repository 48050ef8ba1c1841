"""The type of a worker's jobs: its ``value_type``, or else what the annotations of its function declare."""

import ast
import inspect
import re
from collections.abc import Callable
from contextlib import suppress
from types import FunctionType, MethodType, UnionType
from typing import Any, ForwardRef, TypeVar, Union, cast, get_args, get_origin

from trio_raft._values.annotations import evaluated_signature, signature_of
from trio_raft._values.classes import type_of
from trio_raft._values.hints import Hint, is_alias
from trio_raft.store._background.function import UserFunction
from trio_raft.store._client.leases import Job
from trio_raft.store._log import logger
from trio_raft.store._typed.kinds import resolve
from trio_raft.store._typed.values import ANY, check_value_type

_WITHOUT_TYPE = re.compile(r"(\w+\.)*(Job|Lease|Any|Optional|None|object)\b|[\s|\[\]'\"]")
"""Matches the parts of a string annotation that say nothing about the type of the job's value."""


def choose_value_type(function: Callable[[Any], object] | UserFunction, value_type: Any = ANY) -> Any:
    """Return the type as which a worker reads job values: ``value_type``, the ``T`` of ``Job[T]``, or ``object``.

    Raises TypeError if ``value_type`` cannot be used, or the ``T`` of a first parameter that is written as ``Job[T]``.
    """
    if value_type is not ANY:
        check_value_type(value_type)
        return value_type
    outer = function.function if isinstance(function, UserFunction) else function
    parameters = _parameters_of(outer)
    problem = ""
    # A decorator with ``functools.wraps`` may pass other arguments first.
    for parameter in parameters[:1] + [each for each in parameters[1:] if _is_required(each)]:
        try:
            if (kind := _declared_type(parameter, outer)) is not ANY:
                return kind
        except TypeError as error:
            if parameter is parameters[0]:
                if _is_spelled_out(outer, parameter):
                    raise TypeError(f"{error}. Pass value_type") from None
                problem = str(error)
    if problem:
        name = outer.__qualname__ if type_of(outer) in (FunctionType, MethodType) else type_of(outer).__name__
        logger.warning("the worker's function %s gets values as they were pushed: %s. Pass value_type", name, problem)
    return object


def _is_required(parameter: inspect.Parameter) -> bool:
    is_starred = parameter.kind in (parameter.VAR_POSITIONAL, parameter.VAR_KEYWORD)
    return parameter.default is parameter.empty and not is_starred


def _parameters_of(function: Any) -> list[inspect.Parameter]:
    """Return the function's parameters, following ``functools.wraps``, with annotations evaluated where possible."""
    try:
        # The user's module may import Job only for type checking.
        return [*evaluated_signature(function, {"Job": Job}).parameters.values()]
    except Exception:
        return []  # Some built-in functions, mocks and proxies have no signature.


def _declared_type(parameter: inspect.Parameter, function: Any) -> Any:
    """Return the value type in a parameter's annotation, such as ``Mail`` for ``Job[Mail]``; or ANY.

    Raises TypeError if the annotation cannot be resolved, or if no value can be read as its type.
    """
    if isinstance(parameter.annotation, str):
        if _WITHOUT_TYPE.sub("", parameter.annotation):
            raise TypeError(f"cannot resolve the annotation {parameter.annotation!r}")
        return ANY
    hints = _value_hints(Hint(parameter.annotation, variables=_variables_of(function)))
    if not hints:
        return ANY
    kind = cast("Any", Union)[tuple(map(_resolved, hints))]
    check_value_type(kind)
    return kind


def _is_spelled_out(function: Any, first: inspect.Parameter) -> bool:
    """Is the parameter ``first`` literally annotated as ``Job[...]``, with no alias, union or type variable?"""
    is_resolved = not isinstance(first.annotation, str)
    if is_resolved and (get_origin(first.annotation) is not Job or first.annotation.__parameters__):
        return False
    written = signature_of(function).parameters[first.name].annotation
    if not isinstance(written, str):
        return get_origin(written) is Job
    with suppress(SyntaxError):
        match ast.parse(written, mode="eval").body:
            case ast.Subscript(value=ast.Name(id="Job") | ast.Attribute(attr="Job")):
                return True
            case _:
                pass
    return False


def _value_hints(hint: Hint, aliases: tuple[Any, ...] = ()) -> list[Hint]:
    """Return the ``T`` of each ``Job[T]`` that ``hint`` permits.  ``aliases`` are the aliases being expanded."""
    origin = hint.origin
    if isinstance(hint.kind, ForwardRef) and hint.owner is None:
        if re.search(r"\bJob\[", hint.kind.__forward_arg__):
            raise TypeError(f"cannot resolve the annotation {hint.kind.__forward_arg__!r}")
        return []
    if isinstance(hint.kind, str | ForwardRef):
        return _value_hints(hint.unquoted(), aliases)
    if is_alias(origin) and origin not in aliases:
        return _value_hints(hint.aliased(), (*aliases, origin))
    if origin in (Union, UnionType):
        return [found for each in hint.arguments for found in _value_hints(each, aliases)]
    if Job in getattr(origin, "__mro__", ()):
        return [each for base in hint.bases() if base.origin is Job for each in base.arguments]
    if meant := hint.unwrapped():
        return _value_hints(meant, aliases)
    return []


def _resolved(hint: Hint) -> Any:
    parts = [hint.kind]
    for part in parts:
        if isinstance(part, ForwardRef) and hint.owner is None:
            raise TypeError(f"cannot resolve the annotation: {part.__forward_arg__!r} is not defined")
        parts += get_args(part)
    return resolve(hint)


def _variables_of(function: Any) -> tuple[tuple[Any, Hint], ...]:
    """What the type variables of a method's class stand for, as in ``class Sender(Handler[Mail])``."""
    owner = function.__self__ if type_of(function) is MethodType else function
    kind = inspect.getattr_static(owner, "__orig_class__", type_of(owner))
    variables = [pair for base in Hint(kind).bases() for pair in base.inside(None).variables]
    return tuple((variable, meant) for variable, meant in variables if isinstance(variable, TypeVar))
