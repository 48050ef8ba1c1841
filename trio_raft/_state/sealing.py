"""Makes the tuples and frozen sets of a graph, and fills keyed collections, in an order in which their hashes work.

Tuples and frozen sets get their items when they are made.  So the items must exist first, and have their hashes.

A hash may need any attribute, and so another tuple, or the items of another set.  A ``Later`` stands in for a
collection that is not made yet.  If a hash touches a ``Later``, that raises ``Needed``, and its collection is made
first.  So nothing has to know what a ``__hash__`` reads.
"""

from collections.abc import Callable, Generator, Iterator
from typing import Any

from trio_raft._state.graph import Damaged, Number
from trio_raft._state.layouts import Layout


class Needed(BaseException):
    """Interrupts a hash that has touched a ``Later`` whose object is not made yet.

    It does not derive from Exception, so that a ``__hash__`` does not catch it.
    """

    def __init__(self, later: "Later") -> None:
        super().__init__()
        self.later = later


class Later:
    """Stands in for a collection that is not made yet, and afterwards forwards everything to it.

    Its own names must not hide those of the object.
    """

    __slots__ = ("raft_columns", "raft_empty", "raft_is_begun", "raft_layout", "raft_made")

    def __init__(self, layout: Layout | None, columns: list[list[Any]], empty: Any = None) -> None:
        """``columns`` has the items, as primitives and object numbers.  ``empty`` is the collection, if mutable."""
        self.raft_layout: Any = layout
        self.raft_columns = columns
        self.raft_empty = empty
        self.raft_made: Any = None
        self.raft_is_begun = False

    def __getattr__(self, name: str) -> Any:
        return getattr(_object_of(self), name)


def _object_of(value: Any) -> Any:
    if type(value) is not Later:
        return value
    if value.raft_made is None:
        raise Needed(value)
    return value.raft_made


def _passing_on(name: str) -> Callable[..., Any]:
    def method(later: Later, *others: Any) -> Any:
        return getattr(_object_of(later), name)(*map(_object_of, others))

    return method


# Python looks up special methods on the class, so ``__getattr__`` cannot forward them.
for _name in ("hash", "repr", "iter", "len", "getitem", "contains", "eq", "lt", "le", "gt", "ge", "add", "or", "and"):
    setattr(Later, f"__{_name}__", _passing_on(f"__{_name}__"))


UNBUILT = Later(None, [])
"""The placeholder for each object that a restore has not created yet."""


def seal(first: Later, objects: list[Any]) -> Any:
    """Build the collection that ``first`` stands for, after all it needs.  Raises Damaged, and what a hash raises."""
    stack = [] if first.raft_made is not None else [_making(first, objects)]
    while stack:
        needed = next(stack[-1], None)
        if needed is None:
            stack.pop()
        else:
            stack.append(_making(needed, objects))
    return first.raft_made


def _making(later: Later, objects: list[Any]) -> Iterator[Later]:
    """Build the collection that ``later`` stands for, yielding each placeholder that must be built first."""
    if later.raft_is_begun:
        raise Damaged("a tuple or a frozen set contains itself")
    later.raft_is_begun = True
    later.raft_made = later.raft_empty  # A key may read an attribute of the collection that it is in.
    layout = later.raft_layout
    content: Any = layout.content
    has_keys = bool(content and content.hashes)
    items, *values = (
        [objects[each] if each.__class__ is Number else each for each in column] for column in later.raft_columns
    )
    for place, item in enumerate(items):
        if type(item) is Later:
            items[place] = yield from _item_for(item)
        if has_keys:
            yield from _until_it_works(hash, items[place])
    if layout.is_sealed:
        later.raft_made = yield from _until_it_works(layout.new, layout.cls, items)
        return
    for parts in zip(items, *values, strict=True):
        yield from _until_it_works(content.add, later.raft_made, *parts)


def _item_for(later: Later) -> Generator[Later, None, Any]:
    """Return the collection that ``later`` stands for, first yielding ``later`` if it has to be built.

    An unhashable collection may be returned still empty, because its items may need the tuple that holds it.
    """
    if later.raft_layout.cls.__hash__ is None and later.raft_empty is not None:
        return later.raft_empty
    if later.raft_made is None:
        yield later
    return later.raft_made


def _until_it_works(function: Any, *arguments: Any) -> Generator[Later, None, Any]:
    while True:
        try:
            return function(*arguments)
        except Needed as needed:
            later = needed.later
        yield later
