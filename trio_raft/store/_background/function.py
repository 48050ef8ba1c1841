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
"""A callback that ends the store's ``async with`` block, and makes the block raise the given exception."""


@attrs.frozen
class UserFunction:
    """The function of a worker or singleton, and how to run it: on Trio, on asyncio or in a thread."""

    function: Callable[[Any], object]
    start: Callable[[Callable[[], object], Finish], Cancel | None]
    """Starts a call in its own task or thread.  Returns a function that cancels the task, or None for a thread."""
    owner: object = None
    """The task or thread that passed the function to ``worker`` or ``singleton``."""
    current_owner: Callable[[], Hashable] = trio.lowlevel.current_task
    """Returns the current task or thread, in the form in which ``Store.lock`` records a lock's owner."""


def check_function(function: object) -> None:
    """Raise TypeError unless ``function`` can be called with one argument, and is not a generator function."""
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
        return  # Some built-in functions and mocks have no signature.
    try:
        signature.bind(None)
    except TypeError as error:
        raise TypeError(f"the function must take one argument, the lock or job: {error}") from None


def as_user_function(function: Callable[[Any], object] | UserFunction, holding: HeldLeases) -> UserFunction:
    """Wrap a callable so that each call runs in a new task of the store's nursery, with a copy of the current context.

    A ``UserFunction`` is returned unchanged.
    """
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
    """Run ``call`` inside ``scope``, and tell ``finish`` how it ended.  Never raises."""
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
