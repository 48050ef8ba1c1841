"""Tells a digest the sorts (``type_sorts.py``) of the values that an attribute holds, and which dicts hide entries.

Annotations cannot tell that: ``Any`` may hold anything, and a declared ``dict`` may be a ``defaultdict``.

House rule: one more entry that is like the others changes no trait that can excuse a difference between digests.
Otherwise a lost write would be excused.
"""

import math
from collections import Counter, defaultdict
from collections.abc import Generator, Iterator, Mapping
from itertools import chain, islice
from operator import countOf

from trio_raft._state.blanks import SampleHashes
from trio_raft._state.graph import CHUNK, Block, Column, Form
from trio_raft._state.topology import View
from trio_raft._state.type_sorts import CONVERTIBLE, exact_sort
from trio_raft._values.digest_parts import Topic, Trait

MAX_DEPTH = 100
"""How many nesting levels of an attribute are searched for the types of value that it holds."""

MAX_PATH_DEPTH = 12
"""The longest path through nested collections that is told apart.  Deeper values are counted together."""

_Way = tuple[str | int, ...]
_Place = tuple[int, _Way]
"""A position within a state attribute: ``(number of distinct record classes above, path from the nearest field)``.

A recursive class counts only once, so all levels of a tree share their positions.
"""


class HeldSorts:
    """Visits the objects in one attribute, breadth first, and records which types of value occur at each position."""

    def __init__(self, view: View, samples: Mapping[int, SampleHashes]) -> None:
        """``samples`` has hashes of each ``defaultdict``'s default value; see ``Blanks.sample_hashes``."""
        self._view = view
        self._samples = samples
        self._seen = bytearray(view.graph.count)
        self._pending = defaultdict[tuple[frozenset[str], _Way, Block], list[int]](list)
        """The rows to visit at the next nesting level, by ``(enclosing record classes, path, block)``."""
        self._counts = defaultdict[_Place, Counter[str]](Counter)
        self._hiding = defaultdict[_Place, bytearray](bytearray)
        """For each dict at each position, whether the digest would ignore an entry that has the default value."""
        self._traits: set[Trait] = set()
        self._uneven = set[tuple[frozenset[str], _Way]]()
        """The positions that have shared objects or dicts with hidden entries, and all positions below them.

        In an equal state, a walk may meet fewer values there.
        """
        self._uncounted: set[_Place] = {(0, ())}
        """The positions whose number of dicts is not reported: the attribute itself, and those below ``_uneven``."""

    def run(self, value: Column) -> Generator[None, None, set[Trait]]:
        self._note(frozenset(), (), value, is_counted=True)
        classes = set[tuple[str, ...]]()  # Each class as its field names: a new field may add dicts to equal data.
        for _ in range(MAX_DEPTH):
            level = self._pending.copy()
            self._pending.clear()
            for (above, way, block), rows in level.items():
                owners = above | {block.kind.label} if block.kind.form is Form.RECORD else above
                classes.add(block.kind.fields)
                is_counted = (above, way) not in self._uneven
                for further, values in self._parts(way, block, rows):
                    self._note(owners, further[:MAX_PATH_DEPTH], values, is_counted=is_counted)
                    if self._view.pace.is_due(20 + len(values.values) // 10 + len(values.mask) // 2):
                        yield
        for place, counts in self._counts.items():
            for family in CONVERTIBLE:
                if unit := math.gcd(*(counts[sort] for sort in family)):
                    self._traits.add(Trait(Topic.HELD, (place, family), tuple(counts[sort] // unit for sort in family)))
        for place, pattern in self._hiding.items():
            self._traits.add(Trait(Topic.HIDING, place, _period(pattern)))
            if place not in self._uncounted:
                self._traits.add(Trait(Topic.COUNT, (place, *sorted(classes)), len(pattern)))
        return self._traits

    def _parts(self, way: _Way, block: Block, rows: list[int]) -> Iterator[tuple[_Way, Column]]:
        """Yield ``(path, values)`` for the attributes and items of the objects at ``rows``, in batches.

        The attribute names of a namespace may be data, so they all share one path.
        """
        for each in self._view.attributes(block, rows):
            yield (each.name if self._view.sort_of(block).layout.fields else "+",), each.values
        for at, column in enumerate(block.content):
            yield from (((*way, at), some) for some in _items(block, rows, column))

    def _note(self, above: frozenset[str], way: _Way, values: Column, *, is_counted: bool) -> None:
        place = len(above), way
        if not is_counted:
            self._uncounted.add(place)
        classes = set(map(type, values.values))
        for cls in classes & {str, bytes}:
            count = len(values.values) if len(classes) == 1 else countOf(map(type, values.values), cls)
            self._counts[place][exact_sort(cls)] += count
        found = defaultdict[Block, list[int]](list)
        for block, row in self._view.graph.find_all(list(values.numbers())):
            found[block].append(row)
        for block, rows in found.items():
            self._counts[place][exact_sort(self._view.sort_of(block).layout.cls, block.kind.form)] += len(rows)
            if block.kind.form.is_leaf:
                continue
            if unseen := list(self._unseen(block, rows)):
                self._pending[above, way, block] += unseen
            if len(unseen) < len(rows) or not is_counted:
                self._uneven.add((above, way))
        if dicts := {block.numbers[row] for block in found if block.kind.form is Form.PAIRS for row in found[block]}:
            samples = list(map(self._samples.get, filter(dicts.__contains__, values.numbers())))
            self._hiding[place].extend(map(bool, samples))
            for hashes in filter(None, {*samples}):
                self._traits |= {Trait(Topic.SAMPLE, (place, fields), value) for fields, value in hashes}
            if not self._view.shown.keys().isdisjoint(dicts):
                self._traits.add(Trait(Topic.HIDDEN, place))
                self._uneven.add((above, way))

    def _unseen(self, block: Block, rows: list[int]) -> Iterator[int]:
        for row in rows:
            if not self._seen[block.numbers[row]]:
                self._seen[block.numbers[row]] = True
                yield row


def _items(block: Block, rows: list[int], column: Column) -> Iterator[Column]:
    """Yield the items of the collections at ``rows``, in batches.  Adjacent rows, the usual case, need only slices."""
    if max(rows) - min(rows) < len(rows):
        span = range(block.places(min(rows)).start, block.places(max(rows)).stop)
        parts = (slice(start, min(start + CHUNK, span.stop)) for start in span[::CHUNK])
        return (Column(column.values[part], column.mask[part]) for part in parts)
    places = chain.from_iterable(map(block.places, rows))
    return map(column.take, iter(lambda: list(islice(places, CHUNK)), []))


def _period(pattern: bytearray) -> bytes:
    """Return the shortest prefix of which ``pattern`` is a repetition."""
    return bytes(pattern[: (pattern * 2).find(pattern, 1)])
