"""From objects to frames (``pieces.py``), breadth first.  An object gets its number where it is first met.

House rule: the state must not change between the steps.  What they return shares nothing mutable with it.
"""

from collections import defaultdict, deque
from collections.abc import Callable, Generator, Iterator, Mapping
from functools import partial
from itertools import chain, islice, repeat
from operator import is_, length_hint
from typing import Any

from trio_raft._state import leaves, paths, zones
from trio_raft._state.approximations import FOREIGN_ZONE, GENERIC_MODEL, MUTABLE_GLOBAL, Approximations, Loss
from trio_raft._state.columns import uniform_columns, without_dicts
from trio_raft._state.declared import FACTORY, Declared, Root
from trio_raft._state.graph import BLOCK, CHUNK, KIND, LONG_TEXT, MORE, PLAIN, TYPES, Kind
from trio_raft._state.layouts import Content, Layout
from trio_raft._state.pieces import Frame, Pieces
from trio_raft._state.rebuilding import Rebuilding
from trio_raft._values.classes import are_alike, is_model, type_of

STEP = 4000
"""Values between two pauses: a few milliseconds."""

FRAME_STEPS = 20
"""A frame costs as much as so many values."""

LARGE = 2 * CHUNK
"""Objects of a state whose records should stay without a ``__dict__``."""

LEAF_BYTES = 1 << 20
"""Of long texts in one block, unless one is longer."""

Steps = Generator[None, None, Pieces]
"""A small state has only one."""

_TEXTS = {str, bytes}
_COLLECTIONS = (list, tuple, set, frozenset, dict)


class _Unsaveable(Exception):
    def __init__(self, value: object, reason: str = "") -> None:
        self.value = value
        self.reason = reason


def write(
    declared: Declared,
    state: Mapping[str, object],
    *,
    with_types: bool = True,
    is_third_format: bool = True,
    approximations: Approximations | None = None,
) -> Steps:
    """The pieces of a snapshot with these attributes.  Raises ValueError for a value that cannot be saved."""
    declared.constants.update()
    rebuilding = Rebuilding(declared, declared.third_label_of if is_third_format else declared.label_of)
    root = _root_with(state)

    def write_copy(attributes: dict[str, Any]) -> Steps:
        copier = _Writer(declared, rebuilding, _root_with(attributes), is_third_format=is_third_format)
        return copier.run(with_types=False)

    def write_what_can_be() -> Generator[None, None, tuple[Pieces, _Writer]]:
        while True:
            writer = _Writer(declared, rebuilding, root, is_third_format=is_third_format)
            try:
                return (yield from writer.run(with_types=with_types)), writer
            except _Unsaveable as found:
                value, reason = found.value, found.reason
            path = yield from paths.path_to(declared, root, value, rebuilding.leaves_out)
            if not rebuilding.learn_from(path):
                raise paths.unsaveable(declared, path, value, reason)

    pieces, writer = yield from write_what_can_be()
    if lost := (yield from rebuilding.trial(writer.incomplete, write_copy)):
        path = yield from paths.path_to(declared, root, lost.record, rebuilding.leaves_out)
        path += yield from paths.path_to(declared, lost.record, lost.value, lambda _layout, _name, _value: False)
        raise paths.unsaveable(declared, path, lost.value, "no constructor makes the same again")
    rebuilding.remember()
    if approximations is not None:
        yield from approximations.note(declared, root, writer.approximate, rebuilding.leaves_out)
    return pieces


def _root_with(attributes: Mapping[str, object]) -> Root:
    root = Root()
    vars(root).update(attributes)
    return root


class _Writer:
    def __init__(self, declared: Declared, rebuilding: Rebuilding, root: Root, *, is_third_format: bool) -> None:
        self._declared = declared
        self._constants = declared.constants
        self._is_third_format = is_third_format
        self.approximate: dict[Loss, object] = {}
        """The first value of each kind that does not come back exactly."""
        self._rebuilding = rebuilding
        self.incomplete: list[Any] = []
        """Records with an attribute that was left out."""
        self._count = 1
        """Of the objects that have numbers."""
        self._waiting = deque[Any]([root])
        self._written = deque[Any]()
        """It keeps their ids from being used again.  No list, because growing one of millions would stall."""
        self._numbers: defaultdict[int, dict[int, int]] = defaultdict(dict)
        """By id, for each MiB of memory.  Growing one table of millions would stall the event loop."""
        self._classes: dict[type, tuple[str, Layout]] = {}
        self._kinds: dict[Kind, int] = {}
        self._frames: list[Frame] = []
        self._pieces: list[list[Frame]] = []
        self._work = 0

    def run(self, *, with_types: bool) -> Steps:
        if with_types:
            self._emit(Frame([TYPES, self._declared.terms]))
        while self._waiting:
            batch = _popped(self._waiting, CHUNK)
            numbers = list(range(len(self._written), len(self._written) + len(batch)))
            self._written += batch
            for cls, rows in _grouped(list(map(type, batch))).items():
                yield from self._write_class(cls, _picked(numbers, rows), _picked(batch, rows))
        self._end_piece()
        while self._count > CHUNK and self._numbers:
            if len(self._numbers.popitem()[1]) > CHUNK or not len(self._numbers) % 16:
                yield
        while len(self._written) > CHUNK:
            _popped(self._written, 10 * CHUNK)
            yield
        return Pieces(self._pieces)

    def _write_class(self, cls: type, numbers: list[int], objects: list[Any]) -> Generator[None, None, None]:
        constants = self._constants
        if cls in constants.classes and not constants.mutable.keys().isdisjoint(map(id, objects)):
            self.approximate.setdefault(MUTABLE_GLOBAL, next(each for each in objects if id(each) in constants.mutable))
        if not (self._is_third_format and cls in constants.classes and constants.are_among(objects)):
            yield from self._write_objects(cls, numbers, objects, "")
            return
        for name, rows in _grouped(list(map(constants.name_of, objects))).items():
            yield from self._write_objects(cls, _picked(numbers, rows), _picked(objects, rows), name)

    def _write_objects(
        self, cls: type, numbers: list[int], objects: list[Any], constant: str
    ) -> Generator[None, None, None]:
        label, layout = self._classes.get(cls) or self._meet(cls, objects[0])
        declared_names = (*layout.fields, *(layout.private_names if self._is_third_format else ()))
        size = CHUNK // (10 if self._rebuilding.concerns(layout) else 1 + len(layout.fields) // 8) or 1
        if layout.leaf is not None and issubclass(cls, str | bytes | bytearray):
            size = max(1, LEAF_BYTES // max(1, *map(len, objects)))
        elif layout.leaf is not None:
            size = CHUNK // 4  # Some take ten microseconds.
        for start in range(0, len(objects), size):
            part = slice(start, start + size)
            for names, rebuilt, rows, fields in self._by_attributes(layout, objects[part]):
                kind = Kind(label, layout.form, names, declared_names, rebuilt, constant)
                some = _picked(objects[part], rows)
                yield from self._write_block(kind, layout, _picked(numbers[part], rows), some, fields)

    def _meet(self, cls: type, example: object) -> tuple[str, Layout]:
        declared = self._declared
        layout = declared.layout_of(cls)
        label = None if layout is None else declared.third_label_of(cls)
        if label is not None and not self._is_third_format and declared.label_of(cls) is None:
            raise _Unsaveable(example, "that needs trio_raft 0.8 on all members")
        if layout is None and callable(example):
            label, layout = FACTORY, declared.factories
        if label is None or layout is None:
            raise _Unsaveable(example, "" if layout is None else "its class is not declared")
        if is_model(cls) and declared.class_of(label) not in (cls, None):
            self.approximate.setdefault(GENERIC_MODEL, example)
        self._classes[cls] = label, layout
        return label, layout

    # ------------------------------------------------------------------------------------ attributes

    def _by_attributes(
        self, layout: Layout, objects: list[Any]
    ) -> Iterator[tuple[tuple[str, ...], tuple[str, ...], "range | list[int]", list[list[Any]]]]:
        """For those with the same attributes: their names, those to rebuild, the rows, and the columns."""
        is_doubtful = self._rebuilding.concerns(layout)
        columns = without_dicts(layout, objects) if not is_doubtful and self._count > LARGE else None
        if columns is None and not is_doubtful:
            columns = uniform_columns(layout, objects)
        if columns is not None:
            yield tuple(columns), (), range(len(objects)), list(columns.values())
            return
        states = list(map(layout.attributes, objects))
        keys = [self._names_in(layout, each, state) for each, state in zip(objects, states, strict=True)]
        for (names, rebuilt), rows in _grouped(keys).items():
            yield names, rebuilt, rows, [[states[row][name] for row in rows] for name in names]

    def _names_in(self, layout: Layout, owner: object, state: dict[str, Any]) -> tuple[tuple[str, ...], ...]:
        """Those that are saved, and those that are rebuilt."""
        self._work += 10
        if not {str}.issuperset(map(type, state)):
            raise _Unsaveable(owner, "the name of an attribute is no str")
        rebuilt = tuple(name for name, value in state.items() if self._rebuilding.leaves_out(layout, name, value))
        if rebuilt:
            self.incomplete.append(owner)
        return tuple(name for name in state if name not in rebuilt), rebuilt

    # ------------------------------------------------------------------------------------ frames

    def _write_block(
        self, kind: Kind, layout: Layout, numbers: list[int], objects: list[Any], fields: list[list[Any]]
    ) -> Generator[None, None, None]:
        if kind not in self._kinds:
            self._kinds[kind] = len(self._kinds)
            self._emit(Frame([KIND, *(kind if kind.constant else kind[:-1])]))
        defaults = layout.defaults
        at_default = [
            name in defaults and _are_all(column, defaults[name])
            for name, column in zip(kind.names, fields, strict=True)
        ]
        self._work += len(numbers) * (2 + len(fields))
        lengths: list[int] = []
        chunks: Iterator[list[Any]] = iter(())
        if layout.leaf is None and layout.content is not None:
            lengths = list(map(layout.content.base.__len__, objects))
            chunks = self._chunks(layout.content, objects, sum(lengths))
        parts = [BLOCK, self._kinds[kind], numbers, lengths, at_default, [*map(self._column, fields)]]
        if layout.leaf is None:
            self._emit(Frame([*parts, next(chunks, list[Any]())]))
        elif leaves.can_wait(layout.cls, objects):
            self._work += 3 * len(objects)  # It bounds the piece.
            self._emit(Frame(parts, layout.leaf.to_plain, objects))
        else:
            self._emit(Frame([*parts, [[self._plain_values(layout, objects), b""]]]))
        while True:
            if self._work >= STEP:
                self._end_piece()
                yield
            if (chunk := next(chunks, None)) is None:
                return
            self._emit(Frame([MORE, chunk]))

    def _plain_values(self, layout: Layout, objects: list[Any]) -> list[Any]:
        to_plain = layout.leaf.to_plain if layout.leaf else str
        if layout.cls is zones.DATETIME and (foreign := zones.with_foreign_zones(objects)):
            self.approximate.setdefault(FOREIGN_ZONE, foreign[0])
            if self._is_third_format:
                to_plain = partial(_in_standard_zone, to_plain)
        values: list[Any] = []
        for each in objects:
            try:
                values.append(to_plain(each))
            except ValueError as error:
                raise _Unsaveable(each, str(error)) from None
        self._work += 3 * len(values) + sum(map(length_hint, values)) // LONG_TEXT
        return values

    def _chunks(self, content: Content, objects: list[Any], count: int) -> Iterator[list[Any]]:
        """At least one."""
        streams = [chain.from_iterable(map(column, objects)) for column in content.columns]
        for start in range(0, count or 1, CHUNK):
            columns = [list(islice(stream, CHUNK)) for stream in streams]
            if any(len(column) != min(CHUNK, count - start) for column in columns):
                raise ValueError("the state has changed while it was copied. A query must not change it")
            yield [*map(self._column, columns)]

    def _column(self, values: list[Any]) -> list[Any]:
        """It changes the list."""
        self._work += len(values)
        kinds = set(map(type, values))
        marks = self._constants.marks(values, kinds) if self._is_third_format else []
        if kinds <= PLAIN and not _has_long_texts(values, kinds):
            return [values, b"", *marks]
        mask = bytearray(len(values))
        waiting = self._waiting
        numbers = self._numbers
        count = self._count
        for place, value in enumerate(values):
            if type(value) not in PLAIN or length_hint(value) > LONG_TEXT:
                identity = id(value)
                number = values[place] = numbers[identity >> 20].setdefault(identity, count)
                mask[place] = 1
                if number == count:
                    waiting.append(value)
                    count += 1
        self._count = count
        return [values, mask, *marks]

    def _emit(self, frame: Frame) -> None:
        self._work += FRAME_STEPS
        self._frames.append(frame)

    def _end_piece(self) -> None:
        self._pieces.append(self._frames)
        self._frames = []
        self._work = 0


def _in_standard_zone(to_plain: Callable[[Any], Any], value: Any) -> Any:
    return to_plain(zones.in_standard_zone(value))


def _has_long_texts(values: list[Any], kinds: set[type]) -> bool:
    return not kinds.isdisjoint(_TEXTS) and max(map(len if kinds <= _TEXTS else length_hint, values)) > LONG_TEXT


def _picked(values: list[Any], rows: "range | list[int]") -> list[Any]:
    """The rows ascend, and mostly are all."""
    return values if len(rows) == len(values) else [values[row] for row in rows]


def _popped(queue: deque[Any], most: int) -> list[Any]:
    return list(map(type(queue).popleft, repeat(queue, min(most, len(queue)))))


def _grouped(keys: list[Any]) -> dict[Any, list[int]]:
    """The positions of equal keys."""
    if keys.count(keys[0]) == len(keys):
        return {keys[0]: list(range(len(keys)))}
    groups: dict[Any, list[int]] = {}
    for position, key in enumerate(keys):
        groups.setdefault(key, []).append(position)
    return groups


def _are_all(values: list[Any], default: Any) -> bool:
    if all(map(is_, values, repeat(default))):
        return True
    kind = type_of(default)
    if {kind}.issuperset(map(type, values)):
        if kind in PLAIN and default == default:  # Not NaN.
            return values.count(default) == len(values)
        if kind in _COLLECTIONS and not default:
            return not any(values)
    return all(map(are_alike, values, repeat(default)))
