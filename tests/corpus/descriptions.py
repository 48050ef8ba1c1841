"""A value is described by a text, so that runs in different processes can be compared.

Equality would be too lenient: 1 equals True, dicts equal each other in any order, and datetimes in any zone.
"""

import dataclasses
import enum
from collections import deque
from collections.abc import Mapping, Set

import attrs
import pydantic

import trio_raft


def describe_call(call):
    return f"{type(call).__name__}({_named(vars(call))})"


def describe(value):
    kind = type(value).__name__
    if isinstance(value, BaseException):
        return _error(value)
    if isinstance(value, enum.Enum):
        return repr(value)
    if isinstance(value, Mapping):
        return f"{kind}({', '.join(f'{describe(key)}: {describe(item)}' for key, item in value.items())})"
    if isinstance(value, Set):
        return f"{kind}({', '.join(sorted(map(describe, value)))})"
    if isinstance(value, list | tuple | deque):
        return f"{kind}({', '.join(map(describe, value))})"
    if (fields := _fields(value)) is not None:
        return f"{kind}({_named(fields)})"
    if isinstance(value, str | bytes | int | float) and type(value).__module__ != "builtins":
        return f"{kind}({value!r})"
    return repr(value)


def _error(error):
    """A refusal of the program's own may have fields."""
    text = f"raises {type(error).__name__}: {error}"
    if isinstance(error, trio_raft.Rejected) and not isinstance(error, trio_raft.MethodFailed):
        fields = _fields(error) or {name: value for name, value in vars(error).items() if not name.startswith("_")}
        return f"{text} ({_named(fields)})"
    return text


def _fields(value):
    """None unless it is a record."""
    if dataclasses.is_dataclass(value):
        return {field.name: getattr(value, field.name, "<missing>") for field in dataclasses.fields(value)}
    if attrs.has(type(value)):
        return {field.name: getattr(value, field.name, "<missing>") for field in attrs.fields(type(value))}
    if isinstance(value, pydantic.BaseModel):
        return dict(value)
    return None


def _named(values):
    return ", ".join(f"{name}={describe(value)}" for name, value in values.items())
