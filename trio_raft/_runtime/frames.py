"""Makes it safe to read the frames of threads that keep running.

Python 3.11 may collect garbage whenever it allocates, also for ``f_back`` and ``f_locals``.  If a finalizer then lets
the other thread return, Python uses a frame that is gone, and crashes.  And ``sys._current_frames`` may deadlock.
"""

import gc
import sys
import threading
from collections.abc import Iterator
from contextlib import contextmanager

from trio_raft._runtime.forks import without_fork

_lock = threading.RLock()
"""A process may have several watchdogs.  None may turn the collector on while another reads."""


@contextmanager
def reading_frames() -> Iterator[None]:
    """No garbage is collected during this short block."""
    if sys.version_info >= (3, 12):
        yield
        return
    with without_fork(), _lock:
        was_enabled = gc.isenabled()
        try:
            gc.disable()
            yield
        finally:
            if was_enabled:
                gc.enable()
