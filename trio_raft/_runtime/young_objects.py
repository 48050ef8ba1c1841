"""Keeps the garbage collector's pauses short during work in many steps.

Python collects its young objects by their count, but visits each of their items.  A few hundred long lists then hold
the event loop for tens of milliseconds.  Collected in time, they become old while they are few.
"""

import gc
from collections.abc import Generator
from itertools import count
from typing import TypeVar

T = TypeVar("T")
Y = TypeVar("Y")

STEPS_PER_COLLECTION = 50
"""More often, the program's passing objects would become old too, and so cause a full collection."""


def collecting(steps: Generator[Y, None, T]) -> Generator[Y, None, T]:
    """The same steps.  Unless the program has turned the collector off, some also collect the young objects."""
    numbers = count(1)
    while True:
        if next(numbers) % STEPS_PER_COLLECTION == 0 and gc.isenabled():
            gc.collect(1)
        try:
            pause = next(steps)
        except StopIteration as done:
            result: T = done.value
            return result
        yield pause
