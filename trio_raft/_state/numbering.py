"""Each object of a copy gets a number where it is first met, so that it is stored once.

The numbers lie in *pages* that mirror the memory: an object's address gives its place.  A dict by id would be slower,
take several times the memory, and stall the event loop whenever it grows.

House rule: an address may be used again.  So after ``release``, only objects that were alive before it may be met.
"""

from array import array
from collections import defaultdict, deque
from collections.abc import Iterator
from itertools import repeat
from typing import Any

_PLACE_BITS = object.__basicsize__.bit_length() - 1
"""A place stands for the bytes of the smallest object, so no two objects have the same."""

_EMPTY_PAGE = array("I", [0]) * 1024

FREED_TOGETHER = 20_000
"""Objects."""


class Numbering:
    """Numbers the objects of one copy, and queues each new one for the writer.

    Object 0 has no place, because nothing refers to it.
    """

    def __init__(self, root: object) -> None:
        self.count = 1
        """Of the objects that have numbers."""
        self.waiting = deque[Any]([root])
        """Those that nobody has taken yet, by their numbers."""
        self._taken: list[list[Any]] = [[]]
        """It keeps them alive.  In parts, because growing or freeing a list of millions would stall the event loop."""
        self._pages = defaultdict[int, "array[int]"](_EMPTY_PAGE.__copy__)

    def numbers_of(self, objects: list[Any]) -> list[int]:
        numbers: list[int] = []
        pages = self._pages
        waiting = self.waiting
        count = self.count
        for each in objects:
            address = id(each) >> _PLACE_BITS
            page = pages[address >> 10]
            place = address & 1023
            number = page[place]
            if not number:
                number = page[place] = count
                waiting.append(each)
                count += 1
            numbers.append(number)
        self.count = count
        return numbers

    def take(self, most: int) -> tuple[range, list[Any]]:
        """The next objects that wait, and their numbers."""
        first = self.count - len(self.waiting)
        objects = list(map(deque[Any].popleft, repeat(self.waiting, min(most, len(self.waiting)))))
        if len(self._taken[-1]) >= FREED_TOGETHER:
            self._taken.append([])
        self._taken[-1] += objects
        return range(first, first + len(objects)), objects

    def release(self) -> Iterator[None]:
        """Drop the objects that were taken.  In steps, if they are many."""
        while len(self._taken) > 1:
            self._taken.pop()
            yield
        self._taken[0].clear()

    def free(self) -> Iterator[None]:
        """Drop everything.  The number of steps does not depend on addresses, so that a simulation repeats."""
        yield from self.release()
        while len(self.waiting) > FREED_TOGETHER:
            for _ in range(FREED_TOGETHER):
                self.waiting.pop()
            yield
        self.waiting.clear()
        for steps_left in range(self.count // FREED_TOGETHER, 0, -1):
            for _ in range(len(self._pages) // steps_left):
                self._pages.popitem()
            yield
        self._pages.clear()
