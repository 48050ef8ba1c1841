"""A node in gunicorn's only worker, during a reload.

gunicorn starts the new worker while the old one finishes its requests, and so still has the data directory.  If the new
worker raised DirectoryInUse, gunicorn would end.  So it waits for the old one, and only for that.

gunicorn has no call that gives an application its worker or its arbiter.  But both are on the stack of the worker's
main thread, and the forked copy of the arbiter lists the workers that ran before this one.

The wait happens in ``open_node`` or ``open_store`` in the new worker's main thread, also under asyncio, and logs a
warning.  gunicorn lets the new worker wait, and kills the old one after at most ``graceful_timeout`` and ``timeout``.
"""

import inspect
import logging
import os
import sys
from collections.abc import Iterator
from typing import Any

PAUSE_SECONDS = 0.05

MAX_REQUEST_SECONDS = 3600
"""The longest time that a request is assumed to take if gunicorn's ``timeout`` is turned off."""


def pauses_for_old_worker() -> Iterator[float]:
    """Yield seconds to sleep before opening a node, until gunicorn's old worker has exited.

    Yields nothing unless gunicorn is reloading its only worker.
    """
    arbiter = _on_stack("gunicorn.arbiter", "Arbiter")
    worker = _on_stack("gunicorn.workers.base", "Worker")
    if arbiter is None or worker is None or arbiter.num_workers != 1:
        return
    old = [process for process in arbiter.WORKERS if _is_running(process)]
    if old:
        logging.getLogger("trio_raft").warning("the node starts when gunicorn's old worker, %d, has ended", old[-1])
    # After this time, gunicorn has killed the old workers.
    seconds = (len(old) + 1) * (worker.cfg.graceful_timeout + (worker.cfg.timeout or MAX_REQUEST_SECONDS))
    for _ in range(int(seconds / PAUSE_SECONDS)):
        if not any(map(_is_running, old)):
            return
        worker.notify()  # Or gunicorn would take this worker for hung.
        yield PAUSE_SECONDS


def has_several_workers() -> bool:
    """Does gunicorn call this thread, and is it set to more than one worker?"""
    arbiter = _on_stack("gunicorn.arbiter", "Arbiter")
    return arbiter is not None and arbiter.num_workers > 1


def _on_stack(module: str, name: str) -> Any:
    """An instance of this class that a calling function of gunicorn has, or None."""
    kind = getattr(sys.modules.get(module), name, None)
    frame = inspect.currentframe()
    while kind is not None and frame is not None:
        if frame.f_globals.get("__package__") == "gunicorn":
            for value in frame.f_locals.values():
                if isinstance(value, kind):
                    return value
        frame = frame.f_back
    return None


def _is_running(process: int) -> bool:
    try:
        os.kill(process, 0)
    except OSError:  # Also if the number now belongs to another user's process.
        return False
    return True
