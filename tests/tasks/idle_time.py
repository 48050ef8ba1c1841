"""A clock for tests with real threads or sockets that must not count a stall of the machine."""

import math
from collections.abc import Iterator
from contextlib import contextmanager

from trio.testing import MockClock


@contextmanager
def only_idle_time(clock: MockClock) -> Iterator[None]:
    """In the block, time passes only while all tasks wait.  Afterwards it passes as on the real clock."""
    clock.rate = 0
    clock.autojump_threshold = 0.005
    try:
        yield
    finally:
        clock.autojump_threshold = math.inf
        clock.rate = 1
