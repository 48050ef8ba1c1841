"""Numbers each object when it is first met while a state is copied, so that it is stored once.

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
"""How many low bits are dropped from an object's address to get its index in the table of object numbers.

One index covers no more bytes than the smallest object has, so no two objects share an index.
"""

_EMPTY_PAGE = array("I", [0]) * 1024

FREED_TOGETHER = 20_000
"""How many objects are freed between two yields to the event loop."""


class Numbering:
    """Numbers the objects in one copy of a state, and queues each new object to be written.

    The root, object 0, is not in the table of addresses, because nothing refers to it.
    """

    def __init__(self, root: object) -> None:
        self.count = 1
        """How many objects have been numbered so far."""
        self.waiting = deque[Any]([root])
        """The numbered objects that ``take`` has not returned yet, in the order of their numbers."""
        self._taken: list[list[Any]] = [[]]
        """Keeps alive what ``take`` has returned.  In chunks: growing or freeing one huge list would stall the loop."""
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
        """Remove up to ``most`` objects from the queue, and return ``(their numbers, the objects)``."""
        first = self.count - len(self.waiting)
        objects = list(map(deque[Any].popleft, repeat(self.waiting, min(most, len(self.waiting)))))
        if len(self._taken[-1]) >= FREED_TOGETHER:
            self._taken.append([])
        self._taken[-1] += objects
        return range(first, first + len(objects)), objects

    def release(self) -> Iterator[None]:
        """Drop the references to the objects that ``take`` has returned, yielding now and then if they are many."""
        while len(self._taken) > 1:
            self._taken.pop()
            yield
        self._taken[0].clear()

    def free(self) -> Iterator[None]:
        """Drop all objects and tables, yielding now and then.

        The number of yields does not depend on memory addresses, so that a simulation is reproducible.
        """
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
