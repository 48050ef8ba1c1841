"""The warning for a worker whose jobs stay as they were pushed, although a function nearby expects a type.

Where the job could not be followed, only a search of what the functions name can tell such a worker from one without
types.  It may find too much or too little, because no value depends on it.
"""

import functools
import inspect
from collections.abc import Iterable, Iterator
from itertools import islice
from types import CodeType, FunctionType, MethodType
from typing import Any

from trio_raft._values.classes import type_of
from trio_raft.store._background.job_annotation import declared_type, is_plain, parameters_of
from trio_raft.store._background.job_names import attribute_of, closure_of
from trio_raft.store._background.job_route import Route, has_signature
from trio_raft.store._log import logger
from trio_raft.store._typed.kinds import name_of

_MOST = 200
"""The search looks at so many callables, and at so many items of a table."""


def warn_if_a_type_is_missed(function: Any, route: Route) -> None:
    """Logs one line at most."""
    if reason := next(_reasons(function, route), None):
        name = function.__qualname__ if type_of(function) in (FunctionType, MethodType) else type_of(function).__name__
        text = "the worker's function %s gets values as they were pushed: %s. Pass value_type, which may be object"
        logger.warning(text, name, reason)


def _reasons(function: Any, route: Route) -> Iterator[str]:
    for kind in route.types:
        if not is_plain(kind):
            yield f"it passes its job to a function that takes Job[{name_of(kind)}], but other code may see it too"
    yield from route.problems
    for nearby in filter(has_signature, _nearby(function, route)):
        for parameter in parameters_of(nearby):
            try:
                if not is_plain(kind := declared_type(parameter)):
                    yield f"its job cannot be followed to the function nearby that takes Job[{name_of(kind)}]"
            except TypeError as error:
                if not isinstance(parameter.annotation, str) or "Job[" in parameter.annotation:
                    yield str(error)


def _nearby(function: Any, route: Route) -> Iterator[Any]:
    """The callables that the functions on the route name, and all that those hold."""
    candidates = [function]
    for call in route.untyped:
        named = map(call.callee.__globals__.get, _names_in(call.callee.__code__))
        candidates += _held_by(call.callee, [*call.arguments, *call.keywords.values(), *named])
    seen: set[int] = set()
    for each in candidates:
        if callable(each) and not issubclass(type_of(each), type) and id(each) not in seen and len(seen) < _MOST:
            seen.add(id(each))
            yield each
            candidates += _inside(each)


def _inside(wrapper: Any) -> list[Any]:
    if issubclass(type_of(wrapper), functools.partial):
        return [wrapper.func, *wrapper.args, *wrapper.keywords.values()]
    if type_of(wrapper) is FunctionType:
        return _held_by(wrapper, [])
    if type_of(wrapper) is MethodType:
        function = wrapper.__func__
        owner = wrapper.__self__
    else:
        function = inspect.getattr_static(type_of(wrapper), "__call__", None)
        owner = wrapper
    return [function, *_held_by(function, [owner])] if type_of(function) is FunctionType else []


def _held_by(function: FunctionType, given: list[Any]) -> list[Any]:
    """With the attributes that it names, as in ``self.send``, and with the items of a table of handlers."""
    defaults: list[Any] = [*(function.__defaults__ or ()), *(function.__kwdefaults__ or {}).values()]
    closure = closure_of(function)
    bases = closure["__class__"].__mro__ if "__class__" in closure else ()  # It calls ``super``.
    held = [each for each in (*given, *defaults, *closure.values(), *bases) if each is not None]
    names = _names_in(function.__code__)
    held += [_attribute(owner, name) for owner in held for name in names]
    return held + [item for each in held for item in islice(_items(each), _MOST)]


def _attribute(owner: Any, name: str) -> Any:
    """If reading it would run a descriptor, then that descriptor: it may be a decorator."""
    found = inspect.getattr_static(owner, name, None)
    if found is not None and callable(bound := attribute_of(owner, name)):
        return bound
    return found


def _items(table: Any) -> Iterable[Any]:
    if type_of(table) is dict:
        table = [*table.values()]
    return table if type_of(table) in (list, tuple) else ()


def _names_in(code: CodeType) -> list[str]:
    """Also those in its lambdas and inner functions."""
    inner = [name for each in code.co_consts if isinstance(each, CodeType) for name in _names_in(each)]
    return [*dict.fromkeys([*code.co_names, *inner])]
