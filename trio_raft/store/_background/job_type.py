"""Finds ``Mail`` for ``def send(job: Job[Mail])``.  Otherwise that would get a dict, although its types say not.

A decorator without ``functools.wraps``, or a lambda, hides the annotation.  Then it is taken from the functions that
the callable holds or names.

House rule: this calls nothing of the program's, other than to read a signature.
"""

import dis
import functools
import inspect
import re
from collections.abc import Callable, Iterator
from contextlib import suppress
from types import FunctionType, MemberDescriptorType, MethodType, NoneType, UnionType
from typing import Any, ForwardRef, TypeVar, Union, cast, get_args

from trio_raft._values.annotations import evaluated_signature
from trio_raft._values.classes import type_of
from trio_raft._values.hints import Hint, is_alias
from trio_raft.store._background.function import UserFunction
from trio_raft.store._client.leases import Job
from trio_raft.store._log import logger
from trio_raft.store._typed.kinds import name_of, origin_of, resolve
from trio_raft.store._typed.values import ANY

_MOST_CALLABLES = 200
_WITHOUT_TYPE = re.compile(r"(\w+\.)*(Job|Lease|Any|Optional|None|object)\b|[\s|\[\]'\"]")
"""The parts of an annotation that names no type of value."""


def annotated_value_type(function: Callable[[Any], object] | UserFunction) -> Any:
    """The type that the function declares for its job's value, or ANY.  Raises TypeError if that is not clear."""
    outer = function.function if isinstance(function, UserFunction) else function
    if (declared := _declared(outer, is_outer=True)) is not ANY:
        return declared
    kinds, uses = _hidden(outer, with_globals=False)
    is_held = bool(kinds)
    if not is_held:
        kinds, uses = _hidden(outer, with_globals=True)
    if not kinds or "STORE_ATTR" in uses:  # The program converts the value itself.
        return ANY
    if len(kinds) == 1 and not uses:
        return kinds[0]
    if all(map(_is_plain, kinds)):
        return ANY
    # Code that was written for the plain value must not get an instance.
    names = " or ".join(f"Job[{name_of(kind)}]" for kind in kinds)
    problem = f"the function declares no type for its job, but may pass it to one that takes {names}"
    if is_held:
        raise TypeError(f"{problem}. Pass value_type, which is object for plain values")
    logger.warning("%s. It gets plain values, unless you pass value_type", problem)
    return ANY


def _is_plain(kind: Any) -> bool:
    plain = Any, NoneType, bool, int, float, str, bytes, list, dict, Union, UnionType
    return origin_of(kind) in plain and all(map(_is_plain, get_args(kind)))


# ---------------------------------------------------------------------------------------- annotations


def _declared(function: Any, *, is_outer: bool) -> Any:
    """The type in the first parameter that is a ``Job``.  A decorator may pass other arguments before it."""
    try:
        parameters = evaluated_signature(function, {"Job": Job}).parameters  # Only a type checker may import Job.
    except Exception:
        return ANY  # Some built-in functions, mocks and proxies have no signature.
    for index, each in enumerate(parameters.values()):
        is_job = is_outer and not index and each.kind is not each.VAR_POSITIONAL
        if isinstance(each.annotation, str):
            _check_unresolved(each.annotation, is_job=is_job)
        elif hints := _value_hints(Hint(each.annotation, variables=_variables_of(function))):
            try:
                return cast("Any", Union)[tuple(map(_resolved, hints))]
            except TypeError as error:
                raise TypeError(f"cannot resolve the function's annotation: {error}. Pass value_type") from None
    return ANY


def _check_unresolved(text: str, *, is_job: bool) -> None:
    if not _WITHOUT_TYPE.sub("", text):
        return
    if re.search(r"Job|\[" if is_job else r"\bJob\[", text):
        raise TypeError(f"cannot resolve the function's annotation {text!r}. Pass value_type")
    if is_job:
        logger.warning("cannot resolve the annotation %r. Its job gets plain values, unless you pass value_type", text)


def _value_hints(hint: Hint, aliases: tuple[Any, ...] = ()) -> list[Hint]:
    """The argument of each ``Job`` that the annotation permits."""
    origin = hint.origin
    is_job = Job in getattr(origin, "__mro__", ())
    if isinstance(hint.kind, ForwardRef) and hint.owner is None:
        _check_unresolved(hint.kind.__forward_arg__, is_job=False)
        return []
    if isinstance(hint.kind, str | ForwardRef) or (is_alias(origin) and origin not in aliases):
        try:
            inner = [hint.aliased() if is_alias(origin) else hint.unquoted()]
        except TypeError as error:
            raise TypeError(f"{error}. Pass value_type") from None
        aliases = (*aliases, origin)
    elif origin in (Union, UnionType):
        inner = hint.arguments
    elif is_job:
        return [each for base in hint.bases() if base.origin is Job for each in base.arguments]
    else:
        inner = [meant] if (meant := hint.unwrapped()) else []
    return [found for each in inner for found in _value_hints(each, aliases)]


def _resolved(hint: Hint) -> Any:
    parts = [hint.kind]
    for part in parts:
        if isinstance(part, ForwardRef) and hint.owner is None:
            raise TypeError(f"{part.__forward_arg__!r} is not defined")
        parts += get_args(part)
    return resolve(hint)


def _variables_of(function: Any) -> tuple[tuple[Any, Hint], ...]:
    """What the type variables of a method's class stand for, as in ``class Sender(Handler[Mail])``."""
    owner = function.__self__ if type_of(function) is MethodType else function
    kind = inspect.getattr_static(owner, "__orig_class__", type_of(owner))
    variables = [pair for base in Hint(kind).bases() for pair in base.inside(None).variables]
    return tuple(pair for pair in variables if isinstance(pair[0], TypeVar))


# ---------------------------------------------------------------------------------------- behind wrappers


def _hidden(outer: Any, *, with_globals: bool) -> tuple[list[Any], set[str]]:
    """The types that are declared behind a callable, and the instructions with which its wrappers use a ``.value``."""
    kinds: list[Any] = []
    uses: set[str] = set()
    wrappers: list[tuple[Any, set[str]]] = [(outer, set())]
    seen = {id(outer)}
    for wrapper, before in wrappers:
        function, owner = _code_of(wrapper)
        used = before | _uses_of_value(function)
        for inner in _inside(wrapper, function, owner, with_globals=with_globals and wrapper is outer):
            if id(inner) in seen or not callable(inner) or issubclass(type_of(inner), type):
                continue
            seen.add(id(inner))
            if (kind := _declared(inner, is_outer=False)) is not ANY:
                kinds += [] if kind in kinds else [kind]
                uses |= used
            elif len(wrappers) < _MOST_CALLABLES:
                wrappers.append((inner, used))
    return kinds, uses


def _code_of(wrapper: Any) -> tuple[FunctionType | None, Any]:
    """The function that a call runs, if it is written in Python, and its ``self``."""
    if type_of(wrapper) is FunctionType:
        return wrapper, None
    is_method = type_of(wrapper) is MethodType
    function: Any = wrapper.__func__ if is_method else inspect.getattr_static(type_of(wrapper), "__call__", None)
    return function if type_of(function) is FunctionType else None, wrapper.__self__ if is_method else wrapper


def _uses_of_value(function: FunctionType | None) -> set[str]:
    steps = dis.get_instructions(function) if function else ()
    return {step.opname for step in steps if step.opname.endswith("_ATTR") and step.argval == "value"}


def _inside(wrapper: Any, function: FunctionType | None, owner: Any, *, with_globals: bool) -> Iterator[Any]:
    """What a callable holds or names, and so may call."""
    if issubclass(type_of(wrapper), functools.partial):
        yield from (wrapper.func, *wrapper.args, *wrapper.keywords.values())
    yield inspect.getattr_static(wrapper, "__wrapped__", None)
    if function is None:
        return
    names = function.__code__.co_names
    held = [*(function.__defaults__ or ()), *(function.__kwdefaults__ or {}).values()]
    for cell in function.__closure__ or ():
        with suppress(ValueError):  # The variable is not assigned yet.
            held.append(cell.cell_contents)
    if with_globals:
        held += [function.__globals__.get(name) for name in names]
    yield from held
    for each in (owner, *held):
        for name in names:
            found: Any = inspect.getattr_static(each, name, None)
            if type_of(found) is MemberDescriptorType and not issubclass(type_of(each), type):
                found = getattr(each, name, None)  # It is in a slot.
            yield found.__func__ if type_of(found) in (staticmethod, classmethod) else found
