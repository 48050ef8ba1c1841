"""A user's function, and how it runs on Trio.  ``_bridge`` has the same for asyncio and for threads."""

import contextvars
import inspect
from collections.abc import Callable, Hashable
from typing import Any

import attrs
import trio

from trio_raft._errors import leaves
from trio_raft._types.ending import Ending, Finish
from trio_raft._values.annotations import signature_of
from trio_raft.store._client.renewal import HeldLeases

NO_GENERATOR = "the function is a generator, so a call would not run its code. Remove its yield"

Cancel = Callable[[], object]
Abort = Callable[[BaseException], object]
"""Ends the block of the store, which then raises the exception."""


@attrs.frozen
class UserFunction:
    """The function of a worker or singleton, with the style in which it runs."""

    function: Callable[[Any], object]
    start: Callable[[Callable[[], object], Finish], Cancel | None]
    """Begins a call in a task or thread of its own.  Returns None for a thread, which nothing can cancel."""
    owner: object = None
    """The task or thread that has passed the function."""
    current_owner: Callable[[], Hashable] = trio.lowlevel.current_task
    """The task or thread that calls this, as ``lock`` of the same style names it."""


def check_function(function: object) -> None:
    """Raises TypeError unless it can be called with one argument."""
    if isinstance(function, UserFunction):
        function = function.function
    if not callable(function):
        raise TypeError(f"the function must be callable, not {type(function).__name__}: pass it without calling it")
    for each in function, type(function).__call__:
        if inspect.isgeneratorfunction(each) or inspect.isasyncgenfunction(each):
            raise TypeError(NO_GENERATOR)
    try:
        signature = signature_of(function, follow_wrapped=False)
    except (TypeError, ValueError):
        return  # Some built-in functions and mocks have none.
    try:
        signature.bind(None)
    except TypeError as error:
        raise TypeError(f"the function must take one argument, the lock or job: {error}") from None


def as_user_function(function: Callable[[Any], object] | UserFunction, holding: HeldLeases) -> UserFunction:
    """On Trio, each call gets a new task of the store, with a copy of the present context."""
    if isinstance(function, UserFunction):
        return function
    context = contextvars.copy_context()
    owner = trio.lowlevel.current_task() if trio.lowlevel.in_trio_task() else None

    def start(call: Callable[[], object], finish: Finish) -> Cancel:
        scope = trio.CancelScope()
        context.run(holding.calls.nursery.start_soon, run_on_trio, call, scope, finish, holding.abort)
        return scope.cancel

    return UserFunction(function, start, owner)


async def run_on_trio(call: Callable[[], object], scope: trio.CancelScope, finish: Finish, abort: Abort) -> None:
    """The task of one call.  It raises nothing."""
    with scope:
        try:
            result = call()
            if inspect.isawaitable(result):
                await result
        except BaseException as error:
            _finish_after(error, finish, abort)
        else:
            finish(Ending.RETURNED, None)


def _finish_after(error: BaseException, finish: Finish, abort: Abort) -> None:
    causes = [each for each in leaves(error) if not isinstance(each, trio.Cancelled)]
    exits = [each for each in causes if not isinstance(each, Exception)]
    # A function can also raise the Cancelled of another task.
    is_cancelled = trio.current_effective_deadline() <= trio.current_time()
    if exits:
        abort(exits[0])  # Ctrl-C and a signal handler's exit arrive in whatever task runs.
        finish(Ending.EXITED, exits[0])
    elif is_cancelled and not causes:
        finish(Ending.CANCELLED, None)
    else:
        finish(Ending.RAISED, error)
