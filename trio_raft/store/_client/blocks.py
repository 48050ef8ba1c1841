"""What the calls with a block return: objects that can be entered again, as a ``threading.Lock`` can.

Each ``with`` gets a lease of its own.  Python does not tell ``__exit__`` which ``with`` has ended, so that is the one
job here: leaving the wrong block would acknowledge a job that is not done.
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
    """Each ``async with``, and each call of a decorated function, enters a new context manager."""

    def __init__(self, make: Callable[[], AbstractAsyncContextManager[T]], current_task: Callable[[], object]) -> None:
        self._make = make
        self._current_task = current_task
        self._uses: list[_Use] = []
        self.note_entered: Callable[[], object] = lambda: None
        """See ``must_be_entered``."""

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
    """Each ``with``, and each call of a decorated function, enters a new context manager."""

    def __init__(self, make: Callable[[], AbstractContextManager[T]]) -> None:
        self._make = make
        self._uses: list[_Use] = []
        self.note_entered: Callable[[], object] = lambda: None
        """See ``must_be_entered``."""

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
    """Warn, as Python does of a coroutine that is never awaited.  Nothing else would show the mistake."""
    text = f"store.{call}(...) was never entered, so its function never ran. Use it in a with statement"
    warning = weakref.finalize(blocks, warnings.warn, text, RuntimeWarning)
    warning.atexit = False
    blocks.note_entered = warning.detach
    return blocks


@attrs.frozen(eq=False)
class _Use:
    """A block that runs."""

    manager: Any
    caller: object
    """See ``_caller``."""
    owner: object
    """The task or thread that has entered it."""


def _caller() -> object:
    """Identifies the frame that has the ``with``.  A generator's frame may go on in another task or thread."""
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
    """A lease counts as unused until ``received``: its caller may be cancelled while it crosses."""
    async with block as value:
        if isinstance(value, Lease):
            value._was_seen = False  # noqa: SLF001
        yield value


def received(value: T) -> T:
    """Call this in the step in which the caller's block begins."""
    if isinstance(value, Lease):
        value._was_seen = True  # noqa: SLF001
    return value
