"""The context managers that calls such as ``store.lock`` return.  Like a ``threading.Lock``, they are reusable.

Each ``with`` gets a lease of its own.  Python does not tell ``__exit__`` which ``with`` has ended, so this module works
that out: leaving the wrong block would acknowledge a job that is not done.
"""

import sys
import warnings
import weakref
from collections.abc import AsyncIterator, Callable
from contextlib import (
    AbstractAsyncContextManager,
    AbstractContextManager,
    AsyncContextDecorator,
    ContextDecorator,
    asynccontextmanager,
)
from threading import get_ident
from typing import Any, Generic, TypeVar

import attrs

from trio_raft.store._client.leases import Lease

T = TypeVar("T")


class AsyncBlocks(AsyncContextDecorator, Generic[T]):
    """A reusable async context manager and decorator: each use enters a new context manager from ``make``."""

    def __init__(self, make: Callable[[], AbstractAsyncContextManager[T]], current_task: Callable[[], object]) -> None:
        self._make = make
        self._current_task = current_task
        self._uses: list[_Use] = []
        self.note_entered: Callable[[], object] = lambda: None
        """Called on each entry.  ``must_be_entered`` sets it, to disarm its "never entered" warning."""

    async def __aenter__(self) -> T:
        self.note_entered()
        manager = self._make()
        use = _Use(manager, _caller(), self._current_task())
        value = await manager.__aenter__()
        self._uses.append(use)
        return value

    async def __aexit__(self, *error: object) -> bool | None:
        manager = _end(self._uses, _caller(), self._current_task())
        return await manager.__aexit__(*error)  # type: ignore[no-any-return]


class Blocks(ContextDecorator, Generic[T]):
    """A reusable context manager and decorator: each use enters a new context manager from ``make``."""

    def __init__(self, make: Callable[[], AbstractContextManager[T]]) -> None:
        self._make = make
        self._uses: list[_Use] = []
        self.note_entered: Callable[[], object] = lambda: None
        """Called on each entry.  ``must_be_entered`` sets it, to disarm its "never entered" warning."""

    def __enter__(self) -> T:
        self.note_entered()
        manager = self._make()
        use = _Use(manager, _caller(), get_ident())
        value = manager.__enter__()
        # Not ``append``: Ctrl-C can arrive after any call, and then nothing would leave the block.
        self._uses += [use]
        return value

    def __exit__(self, *error: object) -> bool | None:
        manager = _end(self._uses, _caller(), get_ident())
        return manager.__exit__(*error)  # type: ignore[no-any-return]


BlocksT = TypeVar("BlocksT", AsyncBlocks[None], Blocks[None])


def must_be_entered(blocks: BlocksT, call: str) -> BlocksT:
    """Make ``blocks`` warn if it is never entered, like an unawaited coroutine.

    Nothing else would show the mistake.
    """
    text = f"store.{call}(...) was never entered, so its function never ran. Use it in a with statement"
    warning = weakref.finalize(blocks, warnings.warn, text, RuntimeWarning)
    warning.atexit = False
    blocks.note_entered = warning.detach
    return blocks


@attrs.frozen(eq=False)
class _Use:
    """One ``with`` block that has been entered and not yet left."""

    manager: Any
    caller: object
    """Identifies the stack frame that has the ``with`` statement, as ``_caller`` returns it."""
    owner: object
    """The task or thread that entered the ``with`` block."""


def _caller() -> object:
    """Identify the stack frame with the ``with`` statement.

    The task or thread is not enough, because a generator may resume in another one.
    """
    frame = sys._getframe(2)  # noqa: SLF001
    return id(frame), frame.f_code


def _end(uses: list[_Use], caller: object, owner: object) -> Any:
    """Remove the block that has ended, and return its context manager.

    That is the innermost block of the first kind that exists:

    1. of this caller and this owner;
    2. of this caller: a generator that has gone on in another task or thread;
    3. of this owner: an ``ExitStack`` enters and leaves in different frames;
    4. the only block.
    """
    running = uses.copy()  # Other threads may enter and leave meanwhile.
    of_caller = [use for use in running if use.caller == caller]
    if of_caller:
        of_both = [use for use in of_caller if use.owner == owner]
        found = of_both or of_caller
    else:
        found = [use for use in running if use.owner == owner]
    if not found and len(running) == 1:
        found = running
    if not found:
        raise RuntimeError(
            f"this object has {len(running)} open blocks, and none is of this task or thread. To leave a block "
            f"elsewhere than it was entered, call store.lock, store.lease or store.take for each block"
        )
    innermost = found[-1]
    uses.remove(innermost)
    return innermost.manager


@asynccontextmanager
async def for_other_thread(block: AbstractAsyncContextManager[T]) -> AsyncIterator[T]:
    """Enter ``block`` on behalf of another thread, and mark its lease as unused until that thread calls ``received``.

    The caller may be cancelled while the lease is being handed over.
    """
    async with block as value:
        if isinstance(value, Lease):
            value._was_seen = False  # noqa: SLF001
        yield value


def received(value: T) -> T:
    """Mark a lease as having reached its caller, and return it.

    Call this just as the caller's ``with`` body begins.
    """
    if isinstance(value, Lease):
        value._was_seen = True  # noqa: SLF001
    return value
