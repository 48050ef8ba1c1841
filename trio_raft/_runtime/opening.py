"""Lets a task that opens a node for another thread postpone the wait for the log's replay until the node exists.

A replayed command may hold the event loop until that thread goes on, for example to import a module that the thread is
still running.  So the node, and a store around it, must exist before the replay begins.  Then the thread can stop
waiting without the loop's help.
"""

from collections.abc import Awaitable, Callable

import trio

OPENING_SECONDS = 5.0
"""How long ``open_node`` waits for the log's replay to be checked.  The check then goes on in the running node."""

deferred_waits: dict[trio.lowlevel.Task, list[Callable[[], Awaitable[None]]]] = {}
"""For each task that opens a node for another thread, the waits that it postpones until it has the node."""


async def wait_or_defer(wait: Callable[[], Awaitable[None]]) -> None:
    if (waits := deferred_waits.get(trio.lowlevel.current_task())) is None:
        await wait()
    else:
        waits.append(wait)
