"""Finds the functions with a ``Job[T]`` parameter that a worker's function without one may call.

The search follows the objects that a function holds and names.  It does not trace where the job is passed.

House rule: none of the program's code runs for a look-up, other than to read a signature.
"""

import dis
import enum
import functools
import inspect
import itertools
import sys
from collections.abc import Iterator
from contextlib import suppress
from types import CodeType, FunctionType, MemberDescriptorType, MethodType
from typing import Any

import attrs

from trio_raft._values.classes import type_of
from trio_raft.store._background.job_typing.annotation import type_among_parameters
from trio_raft.store._typed.converter import PRIMITIVES
from trio_raft.store._typed.values import ANY

_MAX_CALLABLES = 200
_MAX_OBJECTS = 50
"""The most objects that the search inspects for each callable, and the most items of one dict, list or tuple."""


class Reach(enum.IntEnum):
    """How far the search for functions with a ``Job[T]`` parameter goes.  Each level includes the earlier ones."""

    HELD = enum.auto()
    """Search what a function holds: its closure, its defaults, and a partial's arguments.

    Attributes of those objects and of ``self`` are searched too, if the function's code names them.
    """
    NAMED = enum.auto()
    """Also search the globals that the worker's function itself names."""
    CALLED = enum.auto()
    """Also search the globals that any of the user's functions names, inner functions, and nested attributes."""
    STORED = enum.auto()
    """Also search base classes and the items of dicts, lists and tuples, among which the code chooses at run time."""


class _Use(enum.Enum):
    CONVERSION = enum.auto()
    OTHER = enum.auto()


@attrs.define
class Findings:
    reach: Reach
    kinds: list[Any] = attrs.field(factory=list[Any])
    """The distinct types ``T`` of the ``Job[T]`` parameters found.  The search stops at a function that has one."""
    problems: list[str] = attrs.field(factory=list[str])
    """The error messages for annotations that could not be used."""
    has_reading_wrapper: bool = False
    """Does a wrapper on the way to a function with a ``Job[T]`` parameter use the job's ``value``?"""
    has_reader: bool = False
    """Did the search find a function of the user's that has no ``Job[T]`` parameter, and uses the job's ``value``?"""
    has_converter: bool = False
    """Did the search find a function of the user's that has no ``Job[T]`` parameter, and assigns ``job.value``?"""


def search(outer: Any, reach: Reach) -> Findings:
    found = Findings(reach)
    home = _package_of(_code_of(outer)[0])
    seen = {_identity(outer): outer}  # Keeps the callables alive, so that their ids are not reused.
    queue = [(outer, False)]
    for callee, is_behind_reader in queue:
        if (kind := type_among_parameters(callee, found.problems, is_outer=callee is outer)) is not ANY:
            if kind not in found.kinds:
                found.kinds.append(kind)
            found.has_reading_wrapper |= is_behind_reader
            continue
        function = _code_of(callee)[0]
        is_own = function is not None and (_package_of(function) == home or not _is_library(function))
        uses = [*_uses_of_value(function.__code__)] if function else []
        found.has_reader |= is_own and bool(uses)
        found.has_converter |= is_own and _Use.CONVERSION in uses
        is_entitled = callee is outer or (is_own and reach >= Reach.CALLED)
        for inner in _inside(callee, reach if is_entitled else Reach.HELD):
            is_function = callable(inner) and not issubclass(type_of(inner), type)
            if is_function and _identity(inner) not in seen and len(queue) < _MAX_CALLABLES:
                seen[_identity(inner)] = inner
                queue.append((inner, is_behind_reader or bool(uses)))
    return found


def _inside(callee: Any, reach: Reach) -> Iterator[Any]:
    """Yield the objects that ``callee`` holds or names, and so may call."""
    if issubclass(type_of(callee), functools.partial):
        yield from (callee.func, *callee.args, *callee.keywords.values())
    yield inspect.getattr_static(callee, "__wrapped__", None)
    function, owner = _code_of(callee)
    if function is None:
        return
    is_far = reach >= Reach.CALLED
    codes = _codes_in(function.__code__) if is_far else [function.__code__]
    names = [*dict.fromkeys(name for code in codes for name in code.co_names)]
    held = [owner, *(function.__defaults__ or ()), *(function.__kwdefaults__ or {}).values()]
    for cell in function.__closure__ or ():
        with suppress(ValueError):  # The variable is not assigned yet.
            held.append(cell.cell_contents)
    if reach >= Reach.NAMED:
        held += map(function.__globals__.get, names)
    objects = {id(each): each for each in held if type_of(each) not in PRIMITIVES}
    holders = [*objects.values()]
    yield from (each for each in holders if each is not owner)
    for holder in holders:
        for part in _parts(holder, names, reach):
            yield part
            if is_far and type_of(part) not in PRIMITIVES and id(part) not in objects and len(objects) < _MAX_OBJECTS:
                objects[id(part)] = part
                holders.append(part)


def _parts(holder: Any, names: list[str], reach: Reach) -> Iterator[Any]:
    """Yield the attributes ``names`` of ``holder``; at ``Reach.STORED``, also its items or base classes."""
    is_class = issubclass(type_of(holder), type)
    is_far = reach >= Reach.CALLED
    for name in [*names, "__init__", "__call__"] if is_class and is_far else names:
        part: Any = inspect.getattr_static(holder, name, None)
        if type_of(part) is MemberDescriptorType and not is_class:
            yield getattr(holder, name, None)  # It is in a slot.
        elif is_far and type_of(part) is classmethod:
            yield MethodType(part.__func__, holder)
        elif type_of(part) in (staticmethod, classmethod):
            yield part.__func__
        elif is_far and type_of(part) is FunctionType:
            is_method = is_class or part is inspect.getattr_static(type_of(holder), name, None)
            yield MethodType(part, holder) if is_method else part
        elif part is not None:
            yield part
    if reach is Reach.STORED and is_class:
        yield from holder.__mro__[1:-1]
    elif reach is Reach.STORED and type_of(holder) in (dict, list, tuple):
        yield from [*itertools.islice(holder.values() if type_of(holder) is dict else holder, _MAX_OBJECTS)]


def _uses_of_value(outer: CodeType) -> Iterator[_Use]:
    """Yield each use of ``.value`` in the bytecode on an object that may be a job.

    ``Color.RED.value``, ``self.value`` and the ``value`` of a decorator's argument do not count.
    """
    for code in _codes_in(outer):
        steps = dis.get_instructions(code) if "value" in code.co_names else ()
        for before, step in itertools.pairwise(each for each in steps if each.opname != "EXTENDED_ARG"):
            if step.argval != "value" or not step.opname.endswith("_ATTR"):
                continue
            loaded: Any = before.argval
            owner = loaded[-1] if type_of(loaded) is tuple and loaded else loaded  # From 3.13 on, two loads are joined.
            is_other = before.opname in ("LOAD_GLOBAL", "LOAD_ATTR") or owner in ("self", *outer.co_freevars)
            if step.opname == "STORE_ATTR" and owner == "job":
                yield _Use.CONVERSION
            elif owner == "job" or not is_other:
                yield _Use.OTHER


def _codes_in(code: CodeType) -> list[CodeType]:
    """Return ``code`` and the code objects of its lambdas and inner functions, recursively."""
    return [code, *(inner for each in code.co_consts if isinstance(each, CodeType) for inner in _codes_in(each))]


def _code_of(callee: Any) -> tuple[FunctionType | None, Any]:
    """Return the Python function that calling ``callee`` runs, or None, and the ``self`` that it gets."""
    if type_of(callee) is FunctionType:
        return callee, None
    is_method = type_of(callee) is MethodType
    function: Any = callee.__func__ if is_method else inspect.getattr_static(type_of(callee), "__call__", None)
    return function if type_of(function) is FunctionType else None, callee.__self__ if is_method else callee


def _identity(callee: Any) -> tuple[int, ...]:
    """Return a key of object ids that identifies a callable.

    Each look-up makes a new bound method, and ``==`` would run the user's code.
    """
    return (id(callee.__func__), id(callee.__self__)) if type_of(callee) is MethodType else (id(callee),)


def _package_of(function: FunctionType | None) -> str:
    return str(function.__globals__.get("__name__")).partition(".")[0] if function else ""


def _is_library(function: FunctionType) -> bool:
    is_installed = any(each in function.__code__.co_filename for each in ("site-packages", "dist-packages"))
    return is_installed or _package_of(function) in (*sys.stdlib_module_names, "trio_raft")
