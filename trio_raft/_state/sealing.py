"""Tuples and frozen sets get their items when they are made.  So those must exist first, and have their hashes.

A hash may need any attribute, and so another tuple or frozen set.  A ``Later`` stands in for one that is not made yet.
If a hash touches it, it raises, and is made first.  So nothing has to know what a ``__hash__`` reads.
"""

from collections.abc import Iterator
from typing import Any

from trio_raft._state.graph import Damaged, Number
from trio_raft._state.layouts import Layout


class _Needed(BaseException):
    """No Exception, so that a ``__hash__`` does not catch it."""

    def __init__(self, later: "Later") -> None:
        self.later = later


class Later:
    """Once its object is made, it passes all on to that."""

    __slots__ = ("is_begun", "items", "layout", "made", "number")

    def __init__(self, number: int, layout: Layout | None, items: list[Any]) -> None:
        """``items``: plain values and numbers."""
        self.number = number
        self.layout: Any = layout
        self.items = items
        self.made: Any = None
        self.is_begun = False

    def _get(self) -> Any:
        if self.made is None:
            raise _Needed(self)
        return self.made

    def __hash__(self) -> int:
        return hash(self._get())

    def __eq__(self, other: object) -> bool:
        return bool(self._get() == other)

    def __iter__(self) -> Iterator[Any]:
        return iter(self._get())

    def __len__(self) -> int:
        return len(self._get())

    def __getitem__(self, place: Any) -> Any:
        return self._get()[place]

    def __getattr__(self, name: str) -> Any:
        return getattr(self._get(), name)


UNBUILT = Later(0, None, [])
"""In the place of each object, until its block has had its turn."""


def seal(first: Later, objects: list[Any]) -> Any:
    """Make its object, and before that all that it needs.  Raises Damaged, and what a hash raises."""
    stack = [] if first.made is not None else [_making(first, objects)]
    while stack:
        needed = next(stack[-1], None)
        if needed is None:
            stack.pop()
        else:
            stack.append(_making(needed, objects))
    return first.made


def _making(later: Later, objects: list[Any]) -> Iterator[Later]:
    """Yields each that must be made before it can go on."""
    if later.is_begun:
        raise Damaged("a tuple or a frozen set contains itself")
    later.is_begun = True
    cls = later.layout.cls
    items = [objects[each] if each.__class__ is Number else each for each in later.items]
    for place, item in enumerate(items):
        if type(item) is Later:
            if item.made is None:
                yield item
            items[place] = item.made
        if issubclass(cls, frozenset):
            yield from _until_it_works(hash, items[place])
    later.made = yield from _until_it_works(later.layout.new, cls, items)


def _until_it_works(function: Any, *arguments: Any) -> Any:
    while True:
        try:
            return function(*arguments)
        except _Needed as needed:
            later = needed.later
        yield later
