"""What the annotations of a function say about the value of its job."""

import ast
import inspect
import re
from contextlib import suppress
from types import FunctionType, MethodType, NoneType, UnionType
from typing import Any, ForwardRef, TypeVar, Union, cast, get_args, get_origin

from trio_raft._values.annotations import evaluated_signature, signature_of
from trio_raft._values.classes import type_of
from trio_raft._values.hints import Hint, is_alias
from trio_raft.store._client.leases import Job
from trio_raft.store._typed.kinds import origin_of, resolve
from trio_raft.store._typed.values import ANY, check_value_type

_WITHOUT_TYPE = re.compile(r"(\w+\.)*(Job|Lease|Any|Optional|None|object)\b|[\s|\[\]'\"]")
"""Matches the parts of a string annotation that say nothing about the type of the job's value."""


def own_type(function: Any) -> Any:
    """Return the ``T`` of the function's ``Job[T]`` parameter, or ANY.

    Raises TypeError if the first parameter is literally written as ``Job[T]``, but ``T`` cannot be used.
    """
    parameters = _parameters_of(function)
    # A decorator with ``functools.wraps`` may pass other arguments first.
    for parameter in parameters[:1] + [each for each in parameters[1:] if _is_required(each)]:
        try:
            if (kind := _declared_type(parameter, function)) is not ANY:
                return kind
        except TypeError as error:
            if parameter is parameters[0] and _is_spelled_out(function, parameter):
                raise TypeError(f"{error}. Pass value_type") from None
    return ANY


def type_among_parameters(callee: Any, problems: list[str], *, is_outer: bool) -> Any:
    """Return the ``T`` of ``callee``'s first ``Job[T]`` parameter, or ANY.  Errors are appended to ``problems``.

    For the worker's own function (``is_outer``), only the first parameter counts.  Parameters after one named ``job``
    never count.
    """
    hooks = (inspect.getattr_static(type_of(callee), name, None) for name in ("__getattr__", "__getattribute__"))
    if not is_outer and any(type_of(each) is FunctionType for each in hooks):
        return ANY  # Reading its signature would wake a lazy proxy.
    for index, parameter in enumerate(_parameters_of(callee)):
        try:
            if (kind := _declared_type(parameter, callee)) is not ANY:
                return kind
        except TypeError as error:
            if (is_outer and not index) or "Job" in str(parameter.annotation):
                problems.append(str(error))
        if is_outer or parameter.name == "job":
            break  # Any later parameter is for another job.
    return ANY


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


def is_plain(kind: Any) -> bool:
    """Does ``kind`` consist only of JSON types and bytes, so that a stored value needs no conversion?"""
    plain = Any, NoneType, bool, int, float, str, bytes, list, dict, Union, UnionType
    return origin_of(kind) in plain and all(map(is_plain, get_args(kind)))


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
