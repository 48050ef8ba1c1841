"""How a node leaves its wait for the replay to a task that opens it for another thread.

A replayed command may hold the event loop until that thread goes on, for example to import a module that the thread is
still running.  So the node, and a store around it, must exist before the replay begins.  Then the thread can stop
waiting without the loop's help.
"""

from collections.abc import Awaitable, Callable

import trio

OPENING_SECONDS = 5.0
"""So long ``open_node`` waits for the check of a replay.  After that, the check goes on in the running node."""

deferred_waits: dict[trio.lowlevel.Task, list[Callable[[], Awaitable[None]]]] = {}
"""For each such task, what it awaits as soon as it has the value of its context manager."""


async def wait_or_defer(wait: Callable[[], Awaitable[None]]) -> None:
    if (waits := deferred_waits.get(trio.lowlevel.current_task())) is None:
        await wait()
    else:
        waits.append(wait)
