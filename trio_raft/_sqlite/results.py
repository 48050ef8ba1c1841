"""A result must fit its annotation.  A command is checked inside its savepoint, so a misfit rolls it back.

An instance that no node has checks the outermost call, and returns what the caller of a node would get.  A method that
another method or a hook calls is an ordinary call there, as it is on a node.
"""

import inspect
from collections.abc import Callable
from contextvars import ContextVar
from functools import wraps
from typing import Any

from trio_raft._calls.database_results import DatabaseResultCodec
from trio_raft._log_text import with_log_text

_HOOKS = ("check", "expire", "next_expiry", "status_figures", "switch_version")

_MISFIT = "its result does not have the declared type"

_running = ContextVar[object]("running", default=None)
"""The machine whose hook, or whose checked method, is being called."""


def prepared(codec: DatabaseResultCodec, result: object) -> bytes | None:
    """See ``DatabaseResultCodec.prepare_or_raise``."""
    try:
        return codec.prepare_or_raise(result)
    except TypeError as error:
        raise with_log_text(TypeError(f"{_MISFIT}: {error}"), _MISFIT) from None


def checking(machine: object, method: Callable[..., Any], codec: DatabaseResultCodec) -> Callable[..., Any]:
    """For a bound method of an instance that no node has.  Its outermost call raises TypeError for a misfit."""

    @wraps(method)
    def call(*arguments: Any, **named: Any) -> Any:
        if _running.get() is machine:
            return method(*arguments, **named)
        token = _running.set(machine)
        try:
            result = method(*arguments, **named)
            data = prepared(codec, result)
        finally:
            _running.reset(token)
        return result if data is None else codec.decode(data)

    return call


def mark_hooks(cls: type, base: type) -> None:
    """Wrap those that a subclass of ``base`` defines, because a unit test may call them too."""
    for name in _HOOKS:
        hook = inspect.getattr_static(cls, name)
        is_plain = inspect.isfunction(hook) and not inspect.iscoroutinefunction(hook)
        if is_plain and hook is not getattr(base, name):
            setattr(cls, name, _marked(hook))


def _marked(hook: Callable[..., Any]) -> Callable[..., Any]:
    @wraps(hook)
    def call(self: object, /, *arguments: Any, **named: Any) -> Any:
        token = _running.set(self)
        try:
            return hook(self, *arguments, **named)
        finally:
            _running.reset(token)

    return call
