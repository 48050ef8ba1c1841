"""Tells a mirror at each read whether it is in a forked child.  A fork hook would not do: uWSGI skips Python's.

``os.getpid`` is a system call, which costs several times as much as the read.  So on Linux the process id is kept in a
page of memory that the kernel fills with zeros in a child.
"""

import mmap
import os
import sys
from collections.abc import Iterator
from contextlib import suppress
from itertools import repeat
from operator import itemgetter

_MADV_WIPEONFORK = 18
"""The ``madvise`` flag that zeroes a page in a forked child, from Linux 4.14 on.  ``mmap`` lacks the constant."""


def _page_that_a_fork_wipes() -> memoryview | None:
    view = None
    if sys.platform == "linux":
        with suppress(OSError):
            page = mmap.mmap(-1, mmap.PAGESIZE, flags=mmap.MAP_PRIVATE)
            page.madvise(_MADV_WIPEONFORK)
            view = memoryview(page).cast("i")
    return view


_page = _page_that_a_fork_wipes()


def process_ids() -> Iterator[int]:
    """An endless iterator that yields this process's id, or another number after a fork.  It runs no Python code."""
    if _page is None:
        return iter(os.getpid, None)
    _page[0] = os.getpid()
    return map(itemgetter(0), repeat(_page))
