"""Finds the blank entries in a graph, so that its digest can leave them out.

A *sample* is the value that a ``defaultdict``'s factory makes.  An entry that equals it is *blank* (``factories.py``).
"""

from array import array
from collections import defaultdict
from collections.abc import Generator, Sequence
from typing import Any

from trio_raft._state.declared import FACTORY
from trio_raft._state.factories import NO_SAMPLE, sample_of
from trio_raft._state.fingerprints import Fingerprints
from trio_raft._state.graph import CHUNK, Block, Column, Form, Number
from trio_raft._state.modules import is_of_program
from trio_raft._state.topology import ENDLESS, View
from trio_raft._state.type_sorts import attributes_with_factories
from trio_raft._values.classes import are_alike, type_of
from trio_raft._values.digest import digest_of
from trio_raft._values.digest_parts import Part, short_hash

_Steps = Generator[None, None, None]

SampleHashes = tuple[tuple[tuple[str, ...], bytes], ...]
"""Hashes of the value that a ``defaultdict``'s factory makes, as ``(path of field names, hash)`` pairs."""

_FACTORY = "default_factory"


class Blanks:
    """Hides ``defaultdict`` entries with the default value from a digest: a query may add them on one member alone."""

    def __init__(self, view: View, heights: "array[int]", prints: Fingerprints) -> None:
        self._view = view
        self._heights = heights
        self._prints = prints
        self._samples: dict[int, Any] = {}
        """The value that each ``defaultdict`` factory makes, by the factory's object number."""
        self._candidates: dict[int, set[int]] = {}
        """For each ``defaultdict`` factory, the numbers of the objects that may equal the value it makes."""
        self.parts: dict[bytes, Part] = {}
        """The digest parts that describe the program's ``defaultdict`` factories, for release 0.8.0."""
        self.sample_hashes: dict[int, SampleHashes] = {}
        """Hashes of the default value of each factory or ``defaultdict``, by object number; empty if unknown."""

    def hide(self) -> _Steps:
        """Hide from the digest each ``defaultdict`` entry that equals what its factory makes.

        Inner dicts come first, because a dict that has only such blank entries may be blank itself.
        """
        view = self._view
        levels = defaultdict[int, defaultdict[Block, list[int]]](lambda: defaultdict(list))
        for block in view.graph.blocks:
            if _FACTORY in block.kind.names and issubclass(view.sort_of(block).layout.cls, defaultdict):
                for row, number in enumerate(block.numbers):
                    levels[self._heights[number]][block].append(row)
            if view.pace.is_due(1 + len(block.numbers) // 10):
                yield
        for height in sorted(levels):
            for block, rows in levels.pop(height).items():
                yield from self._hide_in(block, rows)
        if view.shown:
            yield from self._note_defaults()

    def _hide_in(self, block: Block, rows: list[int]) -> _Steps:
        view = self._view
        factories = block.fields[block.kind.names.index(_FACTORY)]
        for row in rows:
            if not (factories.mask and factories.mask[row]):
                continue
            factory = factories.values[row]
            if factory not in self._samples:
                yield from self._take_sample(factory)
            self.sample_hashes[block.numbers[row]] = self.sample_hashes[factory]
            places = block.places(row)
            shown: list[int] = []
            for start in range(0, len(places), CHUNK):
                some = places[start : start + CHUNK]
                shown += self._unlike(block.content[1], some, factory)
                if view.pace.is_due(3 + len(some)):
                    yield
            if len(shown) < len(places):
                view.shown[block.numbers[row]] = shown

    def _take_sample(self, factory: int) -> _Steps:
        view = self._view
        block, row = view.graph.find(factory)
        leaf = view.sort_of(block).layout.leaf
        name = block.content[0].values[row]
        make = None if leaf is None else leaf.from_plain(name)
        sample = self._samples[factory] = sample_of(make)
        self.sample_hashes[factory] = () if sample is NO_SAMPLE else (yield from self._hashes_of(sample))
        if not isinstance(make, type) or is_of_program(make.__module__):
            yield from self._note_factory(name, sample)
        candidates = self._candidates[factory] = set[int]()
        for block in view.graph.blocks:
            candidates.update(map(block.numbers.__getitem__, self._likely_rows(block, sample)))
            if view.pace.is_due(5 + len(block.numbers) // 10):
                yield

    def _hashes_of(
        self, sample: Any, way: tuple[str, ...] = (), owners: tuple[int, ...] = ()
    ) -> Generator[None, None, SampleHashes]:
        """Hash ``sample`` field by field, so that renaming a record or adding a defaulted field changes no hash."""
        if id(sample) in owners:
            return ((way, b"%d" % owners.index(id(sample))),)
        layout = self._view.declared.layout_of(type_of(sample))
        if layout is None or layout.form is not Form.RECORD or not layout.fields:
            return ((way, (yield from _hash_of(sample))),)
        fields = layout.attributes(sample)
        defaults = layout.defaults
        given = sorted(name for name, each in fields.items() if not are_alike(each, defaults.get(name, NO_SAMPLE)))
        hashes: SampleHashes = ((way, short_hash(ascii(given).encode())),)
        for name, value in fields.items():
            hashes += yield from self._hashes_of(value, (*way, name), (*owners, id(sample)))
        return hashes

    def _note_factory(self, name: str, sample: Any) -> _Steps:
        """Add digest parts that describe the ``defaultdict`` factory ``name`` and the value it makes, ``sample``.

        A changed ``sample`` may change what past commands did, so a replay of the log still compares the digests.  It
        does not if the factory's value is known for only one of the two digests.
        """
        has_sample = bytes([sample is not NO_SAMPLE]) * 6
        hashes = dict.fromkeys(attributes_with_factories(self._view.declared), has_sample)
        hashes[FACTORY] = yield from _hash_of(sample)
        for attribute, value in hashes.items():
            key = short_hash(b"sample", repr((name, attribute)).encode())[:6]
            self.parts[key] = Part(value, is_optional=True, attribute=attribute, is_of_type=True)

    def _likely_rows(self, block: Block, sample: Any) -> Sequence[int]:
        """Return the rows of ``block`` that may equal ``sample``, judged only by lengths and primitive fields.

        This quick check spares most objects the full comparison by ``_is_like``.
        """
        rows: Sequence[int] = range(len(block.numbers))
        if block.kind.form.is_leaf:
            return rows
        layout = self._view.declared.layout_of(type_of(sample))
        if layout is None or layout.form is not block.kind.form:
            return ()
        sort = self._view.sort_of(block)
        if sort.is_record and sort.layout.cls is not layout.cls:
            return ()
        if block.lengths and _FACTORY not in block.kind.names:
            length = len(sample)
            rows = [row for row in rows if block.lengths[row] == length]
        fields = layout.attributes(sample)
        for name, place in sort.counted.items():
            column = block.fields[place]
            if not column.mask:
                expected = fields.get(name, NO_SAMPLE)
                rows = [row for row in rows if column.values[row] == expected]
        return rows

    def _note_defaults(self) -> _Steps:
        """Mark fields as still having their default if they differ from it only by hidden ``defaultdict`` entries."""
        for block in self._view.graph.blocks:
            sort = self._view.sort_of(block)
            for name, place in sort.counted.items():
                column = block.fields[place]
                if column.mask and name in sort.layout.defaults and not block.at_default[place]:
                    default = sort.layout.defaults[name]
                    values = column.part(range(len(block.numbers)))
                    block.at_default[place] = all(self._is_like(each, default) for each in values)
            if self._view.pace.is_due(5 + len(block.numbers)):
                yield

    # ------------------------------------------------------------------------------------ stored values and samples

    def _unlike(self, column: Column, places: Sequence[int], factory: int) -> Sequence[int]:
        """Return the indexes among ``places`` at which ``column`` differs from the value that ``factory`` makes."""
        sample = self._samples[factory]
        values = column.values
        if sample is NO_SAMPLE:
            return places
        if not column.mask:
            return [place for place in places if values[place] != sample]
        candidates = self._candidates[factory]
        return [
            place
            for place in places
            if (column.mask[place] and values[place] not in candidates) or not self._is_like(column.at(place), sample)
        ]

    def _is_like(self, value: Any, sample: Any) -> bool:
        """Does the stored ``value`` equal the object ``sample``?  The recursion goes only as deep as ``sample``.

        As in the digest, the class of a collection does not count.
        """
        if value.__class__ is not Number:
            return bool(value == sample)
        view = self._view
        block, row = view.graph.find(value)
        if block in self._prints.leaves:
            return self._prints.leaves[block][row] == self._prints.of_sample(sample)
        layout = view.declared.layout_of(type_of(sample))
        if layout is None or layout.form is not block.kind.form or self._heights[value] == ENDLESS:
            return False
        if layout.content is not None and len(view.places(block, row)) != len(sample):
            return False
        sort = view.sort_of(block)
        if sort.is_record:
            if sort.layout.cls is not layout.cls:
                return False
            fields = layout.attributes(sample)
            for name, place in sort.counted.items():
                if not self._is_like(block.fields[place].at(row), fields.get(name, NO_SAMPLE)):
                    return False
        return layout.content is None or self._has_items_of(block, row, sample, has_keys=layout.content.hashes)

    def _has_items_of(self, block: Block, row: int, sample: Any, *, has_keys: bool) -> bool:
        """Does the stored collection at ``row`` have the same items as ``sample``?  Their lengths must be equal."""
        places = self._view.places(block, row)
        if not has_keys:
            return all(map(self._is_like, block.content[0].part(places), sample))
        prints = self._prints
        keys = {prints.of_sample(key): key for key in sample}
        for place in places:
            key = keys.get(prints.of_leaf(block.content[0].at(place)), NO_SAMPLE)
            if key is NO_SAMPLE or not self._is_like(block.content[0].at(place), key):
                return False
            if block.kind.form is Form.PAIRS and not self._is_like(block.content[1].at(place), sample[key]):
                return False
        return True


def _hash_of(sample: Any) -> Generator[None, None, bytes]:
    try:
        return (yield from digest_of(sample))[:6]
    except (TypeError, ValueError):  # ``NO_SAMPLE`` cannot be hashed either.
        return bytes(6)
