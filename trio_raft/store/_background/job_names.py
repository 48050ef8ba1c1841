"""What the names in a function stand for, as far as that is known when a worker starts.

House rule: none of the program's code runs for a look-up.
"""

import enum
import inspect
from contextlib import suppress
from types import FunctionType, MemberDescriptorType, MethodType
from typing import Any

import attrs

from trio_raft._values.classes import type_of


class Symbol(enum.Enum):
    """In place of a value that exists only when the function runs."""

    JOB = enum.auto()
    UNKNOWN = enum.auto()
    MORE = enum.auto()
    """Ends a tuple of which only the beginning is known, as in ``send(job, *more)``."""
    NULL = enum.auto()
    """What Python puts on its stack beside a callable."""


@attrs.frozen(eq=False)
class NewObject:
    """In place of ``Mailer()``.  Only its methods are known."""

    of_class: type


@attrs.frozen(eq=False)
class UnknownAttribute:
    """In place of ``loop.run_in_executor``, if ``loop`` is not known."""

    name: str


def holds_job(value: Any) -> bool:
    if type_of(value) is tuple:
        return any(each is Symbol.JOB for each in value)
    return value is Symbol.JOB


def has_more(items: tuple[Any, ...]) -> bool:
    return any(each is Symbol.MORE for each in items)


def closure_of(function: FunctionType) -> dict[str, Any]:
    """The variables that it shares with the functions around it."""
    variables: dict[str, Any] = {}
    for name, cell in zip(function.__code__.co_freevars, function.__closure__ or (), strict=True):
        with suppress(ValueError):  # It is not assigned yet.
            variables[name] = cell.cell_contents
    return variables


def package_of(callee: Any) -> str:
    """The top-level package that defines a function or a class, or an empty string."""
    if type_of(callee) is FunctionType:
        module = callee.__globals__.get("__name__")
    else:
        module = attribute_of(callee, "__module__")
    return module.partition(".")[0] if type_of(module) is str else ""


def makes_own_instances(callee: Any) -> bool:
    """Is it a class whose call gives an object of just that class?"""
    if not issubclass(type_of(callee), type):
        return False
    has_usual_call = inspect.getattr_static(type_of(callee), "__call__") is vars(type)["__call__"]
    return has_usual_call and inspect.getattr_static(callee, "__new__") is object.__new__


def attribute_of(owner: Any, name: str) -> Any:
    """As ``getattr``, but UNKNOWN if that would fail, or run the program's code."""
    owner_type = type_of(owner)
    if owner_type is NewObject:
        return _method_of(owner, name)
    if owner_type is Symbol or owner_type is UnknownAttribute or _hides_attributes(owner_type):
        return Symbol.UNKNOWN
    found = inspect.getattr_static(owner, name, Symbol.UNKNOWN)
    is_class = issubclass(owner_type, type)
    if type_of(found) is staticmethod:
        return found.__func__
    if type_of(found) is classmethod:
        return MethodType(found.__func__, owner if is_class else owner_type)
    is_inherited = found is inspect.getattr_static(owner_type, name, None)
    if not is_inherited or inspect.getattr_static(type_of(found), "__get__", None) is None:
        return found
    if type_of(found) in (FunctionType, MemberDescriptorType):  # A method, or a slot.
        with suppress(AttributeError):  # The slot is empty.
            return found.__get__(owner)
    return Symbol.UNKNOWN


def _hides_attributes(kind: type) -> bool:
    return type_of(inspect.getattr_static(kind, "__getattribute__")) is FunctionType


def _method_of(owner: NewObject, name: str) -> Any:
    if _hides_attributes(owner.of_class):
        return Symbol.UNKNOWN
    for base in owner.of_class.__mro__:
        initializer: Any = vars(base).get("__init__")
        if type_of(initializer) is FunctionType and name in initializer.__code__.co_names:
            return Symbol.UNKNOWN  # It may replace the method.
    found = inspect.getattr_static(owner.of_class, name, None)
    if type_of(found) is FunctionType:
        return MethodType(found, owner)
    if type_of(found) in (staticmethod, classmethod):
        return attribute_of(owner.of_class, name)
    return Symbol.UNKNOWN
