"""The digest of a graph, in parts (``_values/digest_parts.py``).

A part is a sum.  Each value adds a hash of itself, times the *weight* of the object that holds it.  A weight is a sum
over all paths to the object, and follows from those of its owners by one step each.  So an object is visited once,
however many paths lead to it, and a shared object counts like equal copies.  It must: after a restore, a constant of
the program is no longer the same object as its stored copies.

An object that leads to a cycle has endless paths.  Only its shortest ones make its weight.  Any other reference to it
adds the product of the weights at both ends.

House rule: members compare these hashes, so any change to them needs a new ``RULES``.
"""

import enum
from collections import Counter, OrderedDict
from collections.abc import Generator, Iterable, Iterator
from hashlib import blake2b
from itertools import repeat
from typing import Any
from zlib import crc32

import attrs

from trio_raft._state.declared import Declared
from trio_raft._state.graph import HEADER, Block, Form, Number, read_graph
from trio_raft._state.layouts import Layout
from trio_raft._state.topology import Topology, View
from trio_raft._values import classes
from trio_raft._values.defaults import constant_defaults
from trio_raft._values.digest import Hasher, record_parts
from trio_raft._values.digest_parts import Part, Parts, short_hash

PRIME = (1 << 61) - 1

STEP = 1000
"""Values between two pauses."""

MOST_MEMBERS = 64
"""Of an enum whose names count."""

DEEPEST_COLUMNS = 4
"""Classes inside each other whose fields have parts for each path.  Deeper ones share them, so parts stay few."""

DEEPEST_KEY = 6
"""Levels of a key that tell it from the others.  What lies deeper still counts, like any value."""

_Weights = tuple[tuple[int, int, int], ...]
"""Of one object: for each column that leads to it, the column's position, the weight, and the number of paths."""

_Visit = Generator["tuple[int, _Weights] | None", None, None]
"""Yields each object whose weights it has completed, and None where it may pause."""


def parts_of(pieces: list[bytes], declared: Declared) -> Generator[None, None, tuple[Parts, str]]:
    """Of what ``write`` has returned.  Also returns a hash of the names that occur.  Yields now and then."""
    graph = yield from read_graph([pieces[0].removeprefix(HEADER), *pieces[1:]])
    yield from graph.index()
    view = View(graph, declared)
    root = graph.blocks[0]
    walkers = [_Walker(view, *each) for each in zip(root.kind.names, root.at_default, strict=True)]
    for walker, column in zip(walkers, root.fields, strict=True):
        yield from walker.walk(column.at(0))
    summary = _Summary(declared, {cls for each in walkers for cls in each.classes})
    parts = dict(summary.parts(column for each in walkers for column in each.roots))
    yield from graph.free()
    return parts, short_hash(summary.names, " ".join(sorted(root.kind.names)).encode())[:4].hex()


@attrs.define(eq=False)
class _Column:
    """All values of one attribute, or of one field at one path of classes."""

    position: int
    name: str
    attribute: str
    is_default: bool = True
    """May they all be?"""
    above: "dict[str, _Class]" = attrs.field(factory=dict[str, Any])
    """The records on the path.  Those inside them share their columns, or a tree would have some for each node."""
    depth: int = 0
    total: int = 0
    order: int | None = None
    """Of each ``OrderedDict``.  A part of its own, because a ``dict`` may become one."""
    exact_keys: int | None = None
    """Of the keys that have records, with their values.  A record is no part of a path, as its fields may change."""
    classes: "dict[str, _Class]" = attrs.field(factory=dict[str, Any])


@attrs.define(eq=False)
class _Class:
    """All instances of one record class or enum in one column."""

    cls: Any
    above: "dict[str, _Class]"
    depth: int
    weight: int = 0
    fields: dict[str, _Column] = attrs.field(factory=dict[str, _Column])


class _Walker:
    """Of one attribute."""

    def __init__(self, view: View, attribute: str, is_default: bool) -> None:
        self._view = view
        self._graph = view.graph
        self._attribute = attribute
        self._columns: list[_Column] = []
        self.roots = [self._new_column(attribute)]
        self.roots[0].is_default = is_default
        self.classes: set[Any] = set()
        self._hasher = Hasher(omits_defaults=False)
        self._work = 0
        self._waiting: dict[int, _Weights] = {}
        """Objects without a cycle that some of their owners have reached."""
        self._next_level: dict[int, _Weights] = {}
        self._placed: dict[int, int] = {}
        """The whole weight of each endless object of this level or an earlier one."""
        self._known: dict[tuple[int, int, bool], tuple[bytes, bool]] = {}
        """What was computed for shared leaves and keys."""

    def _new_column(self, name: str, owner: _Class | None = None) -> _Column:
        column = _Column(len(self._columns), name, self._attribute)
        if owner is not None:
            column.above = owner.above
            column.depth = owner.depth
        self._columns.append(column)
        return column

    def walk(self, value: Any) -> Generator[None, None, None]:
        if value.__class__ is Number:
            self._topology = Topology(self._view)
            yield from self._topology.explore(value)
            self._unarrived = self._topology.arrivals[:]
        if ready := self._add(value, 0, ((0, 1, 1),)):
            yield from self._run(*ready)
        while self._next_level:
            level = self._next_level
            self._next_level = {}
            for number, weights in level.items():
                self._placed[number] = sum(weight for _, weight, _ in weights) % PRIME
                if self._is_pause_due():
                    yield
            while level:
                yield from self._run(*level.popitem())
        for table in (self._placed, self._known):
            while table:
                table.popitem()
                if not len(table) % (10 * STEP):
                    yield

    def _run(self, number: int, weights: _Weights) -> Generator[None, None, None]:
        visits = [self._visit(number, weights)]
        while visits:
            ready = next(visits[-1], False)
            if ready is False:
                visits.pop()
            elif isinstance(ready, tuple):
                visits.append(self._visit(*ready))
            if self._is_pause_due():
                yield

    def _is_pause_due(self) -> bool:
        self._work += 1
        if self._work < STEP:
            return False
        self._work = 0
        return True

    # ------------------------------------------------------------------------------------ one object

    def _visit(self, number: int, weights: _Weights) -> _Visit:
        block, row = self._graph.find(number)
        sort = self._view.sort_of(block)
        if sort.is_record:
            owners = [(self._note_instance(block, *each[:2]), *each[1:]) for each in weights]
            for name, value, is_default in self._view.fields(block, row):
                self._work += 1
                inner = tuple([(self._field(each, name, is_default), weight, paths) for each, weight, paths in owners])
                if ready := self._add(value, crc32(name.encode(errors="replace")), inner):
                    yield ready
            if block.content:
                weights = tuple((self._field(each, "+", True), weight, paths) for each, weight, paths in owners)
        if block.content:
            yield from self._visit_content(block, row, sort.layout, weights)

    def _visit_content(self, block: Block, row: int, layout: Layout, weights: _Weights) -> _Visit:
        places = block.places(row)
        items = block.content[-1].part(places)
        if block.kind.form is Form.PAIRS:
            self._add(b"{", 0, weights)
            pairs = zip(block.content[0].part(places), items, strict=True)
            yield from self._visit_pairs(pairs, weights, is_ordered=issubclass(layout.cls, OrderedDict))
        elif issubclass(layout.cls, set | frozenset):
            self._add(b"<", 0, weights)
            yield from self._visit_pairs(zip(items, repeat(None)), weights, is_ordered=False)
        else:
            self._add(b"[", 0, weights)
            for position, item in enumerate(items, start=1):
                yield self._add(item, crc32(b"@%x" % position), weights)

    def _visit_pairs(self, pairs: Iterable[tuple[Any, Any]], weights: _Weights, *, is_ordered: bool) -> _Visit:
        order = 0
        for key, item in pairs:
            if key.__class__ is not Number:
                edge = crc32(self._plain_data(key))
            else:
                data, has_records = yield from self._key(key, 0, is_exact=False)
                edge = crc32(data)
                if has_records:
                    yield from self._note_exact_key(key, item, weights)
                if not self._is_leaf(key) or self._is_member(key):
                    yield self._add(key, crc32(b"k", edge), weights)
            order = crc32(b"%x" % edge, order) if is_ordered else 0
            yield self._add(item, edge, weights)
        for position, weight, _ in weights if is_ordered else ():
            column = self._columns[position]
            column.order = (column.order or 0) + weight * order

    def _note_exact_key(self, key: Number, item: Any, weights: _Weights) -> _Visit:
        key_data, _ = yield from self._key(key, 0, is_exact=True)
        item_data, _ = yield from self._key(item, 0, is_exact=True)
        for position, weight, _ in weights:
            column = self._columns[position]
            column.exact_keys = (column.exact_keys or 0) + weight * crc32(key_data + item_data) ** 2

    # ------------------------------------------------------------------------------------ one part

    def _add(self, value: Any, edge: int, weights: _Weights) -> tuple[int, _Weights] | None:
        """Count a part of an object with these weights.  Returns the part if it is an object whose turn has come."""
        if value.__class__ is not Number:
            data = self._plain_data(value)
        elif self._is_leaf(value):
            data = self._leaf_data(value)
            for position, weight, _ in weights if self._is_member(value) else ():
                self._note_instance(self._graph.find(value)[0], position, weight * (edge + 2), is_record=False)
        else:
            # Unlike a product alone, this step depends on the order of the edges.
            return self._arrive(
                value, tuple([(at, (w * (edge + 2) + paths) % PRIME, paths) for at, w, paths in weights])
            )
        term = crc32(data, edge) ** 2  # The square keeps two differences from cancelling, as CRCs would.
        for position, weight, _ in weights:
            self._columns[position].total += weight * term
        return None

    def _arrive(self, number: int, weights: _Weights) -> tuple[int, _Weights] | None:
        if not self._topology.is_endless(number):
            self._unarrived[number] -= 1
            weights = _joined(self._waiting.pop(number, ()), weights)
            if not self._unarrived[number]:
                return number, weights
            self._waiting[number] = weights
        elif number in self._placed:
            for position, weight, _ in weights:
                self._columns[position].total += weight * self._placed[number]
        else:
            self._next_level[int(number)] = _joined(self._next_level.get(number, ()), weights)
        return None

    def _note_instance(self, block: Block, position: int, weight: int, *, is_record: bool = True) -> _Class:
        label = block.kind.label
        column = self._columns[position]
        found = column.classes.get(label) or column.above.get(label) or self._new_class(column, block)
        found.weight += weight
        if is_record:
            column.total += weight
        return found

    def _new_class(self, column: _Column, block: Block) -> _Class:
        label = block.kind.label
        depth = column.depth
        if depth >= DEEPEST_COLUMNS:
            if len(self.roots) == 1:
                self.roots.append(self._new_column(f"{self._attribute} (deep)"))
            column = self.roots[1]
        if label not in column.classes:
            cls = self._view.sort_of(block).layout.cls
            self.classes.add(cls)
            column.classes[label] = new = _Class(cls, dict(column.above), depth + 1)
            new.above[label] = new
        return column.classes[label]

    def _field(self, owner: _Class, name: str, is_default: bool) -> int:
        """The position of its column."""
        column = owner.fields.get(name) or owner.fields.setdefault(name, self._new_column(name, owner))
        if not is_default and column.is_default:
            column.is_default = name in _optional_fields(owner.cls)
        return column.position

    # ------------------------------------------------------------------------------------ leaves and keys

    def _is_leaf(self, number: int) -> bool:
        return self._graph.find(number)[0].kind.form.is_leaf

    def _is_member(self, number: int) -> bool:
        return issubclass(self._view.sort_of(self._graph.find(number)[0]).layout.cls, enum.Enum)

    def _plain_data(self, value: Any) -> bytes:
        return self._hasher.leaf(value) or b""

    def _leaf_data(self, number: int) -> bytes:
        """Equal values have the same, such as ``1`` and ``Decimal(1)``.  An enum has that of what is stored."""
        key = int(number), 0, False
        if key in self._known:
            return self._known[key][0]
        block, row = self._graph.find(number)
        layout: Any = self._view.sort_of(block).layout
        plain = block.content[0].values[row]
        is_stored_form = block.kind.form is Form.NAME or issubclass(layout.cls, enum.Enum | str | bytes)
        data = None if is_stored_form else self._hasher.leaf(layout.leaf.from_plain(plain))
        data = data or self._plain_data(plain)
        self._work += 2 + (len(data) >> 10)
        if len(data) > STEP:
            data = short_hash(data)
        if self._topology.arrivals[number] > 1:
            self._known[key] = data, False
        return data

    def _key(self, value: Any, depth: int, *, is_exact: bool) -> Generator[None, None, tuple[bytes, bool]]:
        """Bytes that stand for it, and whether it has a record.  Only if ``is_exact`` do the fields of those count."""
        if value.__class__ is not Number:
            return self._plain_data(value), False
        if self._is_leaf(value):
            return self._leaf_data(value), False
        block, row = self._graph.find(value)
        is_record = self._view.sort_of(block).is_record
        if depth >= DEEPEST_KEY or (is_record and not is_exact):
            return b"r", is_record
        key = int(value), depth, is_exact
        if key not in self._known:
            found = yield from self._key_of_parts(block, row, depth, is_exact=is_exact)
            if self._topology.arrivals[value] <= 1:
                return found
            self._known[key] = found
        return self._known[key]

    def _key_of_parts(
        self, block: Block, row: int, depth: int, *, is_exact: bool
    ) -> Generator[None, None, tuple[bytes, bool]]:
        sort = self._view.sort_of(block)
        rows: Iterable[tuple[Any, ...]] = zip(*(each.part(block.places(row)) for each in block.content), strict=True)
        if sort.is_record:
            rows = [(block.kind.label, name, each) for name, each, _ in self._view.fields(block, row)] or [
                (block.kind.label,)
            ]
        elif not sort.layout.content or not sort.layout.content.hashes:
            rows = ((position, *each) for position, each in enumerate(rows))
        total = 0
        has_records = sort.is_record
        for values in rows:
            joined = blake2b(digest_size=8)
            for each in values:
                data, has_more = yield from self._key(each, depth + 1, is_exact=is_exact)
                joined.update(data)
                has_records |= has_more
            total += int.from_bytes(joined.digest())
            yield
        return b"(%x)" % total, has_records


def _joined(one: _Weights, other: _Weights) -> _Weights:
    if not one:
        return other
    sums = {position: (weight, paths) for position, weight, paths in one}
    for position, weight, paths in other:
        earlier_weight, earlier_paths = sums.get(position, (0, 0))
        sums[position] = (earlier_weight + weight) % PRIME, (earlier_paths + paths) % PRIME
    return tuple((position, *each) for position, each in sums.items())


def _optional_fields(cls: Any) -> set[str]:
    """Those whose values may be the default, for all that is known: it varies, or is derived from the others."""
    if not classes.is_record(cls):
        return set()
    optional = {each.name for each in classes.declared_fields(cls) if each.default or not each.parameter}
    return optional - constant_defaults(cls).keys()


# ---------------------------------------------------------------------------------------------- from sums to parts


class _Summary:
    def __init__(self, declared: Declared, found: Iterable[Any]) -> None:
        self._rivals = declared.rivals
        self._hasher = Hasher(omits_defaults=False)
        self.names = short_hash(*sorted(repr(_names_in(cls)).encode() for cls in found))
        """Of all classes and their fields.  Only with the same, keys have the same exact hash."""

    def parts(
        self, columns: Iterable[_Column], above: bytes = b"", *, is_optional: bool = False
    ) -> Iterator[tuple[bytes, Part]]:
        for column in columns:
            key = short_hash(above, b".", column.name.encode(errors="replace"))
            may_lack = is_optional or column.is_default
            yield _part(key, column.total, column, is_optional=may_lack)
            if column.order is not None:
                yield _part(short_hash(key, b"order"), column.order, column)
            if column.exact_keys is not None:
                yield _part(short_hash(key, b"keys", self.names), column.exact_keys, column)
            yield from self._of_names(key, column)
            weights = Counter(each.weight % PRIME for each in column.classes.values())
            for label, each in column.classes.items():
                # In a set, all records have one weight.
                name = label.encode() if weights[each.weight % PRIME] > 1 else b""
                inner = short_hash(key, b"%x;" % (each.weight % PRIME), name)
                yield from self.parts(each.fields.values(), inner, is_optional=may_lack)

    def _of_names(self, key: bytes, column: _Column) -> Iterator[tuple[bytes, Part]]:
        """A class without instances counts too.  That tells a class that was renamed from one that was not chosen."""
        weights = {name: 0 for label in column.classes for name in self._rivals.get(label, ())}
        for label, each in column.classes.items():
            weights[label] = each.weight
            if issubclass(each.cls, enum.Enum) and len(each.cls.__members__) <= MOST_MEMBERS:
                for name, member in each.cls.__members__.items():
                    value = crc32(self._hasher.leaf(member.value) or member.name.encode())
                    yield _part(short_hash(key, f"{label}.{name}".encode()), value, column)
        for label, weight in weights.items():
            yield _part(short_hash(key, b"class", label.encode()), weight, column)


def _names_in(cls: Any) -> list[str]:
    if issubclass(cls, enum.Enum):
        return [cls.__name__, *cls.__members__]
    return [cls.__name__, *(record_parts(cls)[0] if classes.is_record(cls) else ())]


def _part(key: bytes, total: int, column: _Column, *, is_optional: bool = True) -> tuple[bytes, Part]:
    return key[:6], Part(short_hash(b"%x" % (total % PRIME))[:6], is_optional, column.attribute)
