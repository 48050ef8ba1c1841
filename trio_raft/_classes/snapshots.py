"""The state of a replicated class as bytes, and back.  It is a series of msgpack values::

    HEADER
    [name, is_default, field_defaults, label, count]     for each attribute, followed by ``count`` slices:
    [data, marks]                                        the codec's bytes, and the inner marks of ``sharing.py``

A reader passes over an attribute that it lacks if that still has its default.  So it does with a field of a record, for
which ``field_defaults`` has ``{class: {field: packed default}}``.  That lets older code read the snapshots of newer
code in a rolling upgrade.

House rule: nothing else is passed over.  A reader that would lose data raises.
"""

from collections.abc import Iterable, Iterator, Mapping
from contextlib import suppress
from itertools import chain
from types import GenericAlias
from typing import Any

import attrs
import msgpack

from trio_raft._calls.command_codec import PREFIXES, CommandCodec
from trio_raft._classes.capture import SLICE, Captured, Copier
from trio_raft._classes.defaults import GroupedShapes, unpacked
from trio_raft._classes.sharing import joined, marks_of
from trio_raft._log_text import with_log_text
from trio_raft._values import classes, records
from trio_raft._values.hints import Hint, name_of
from trio_raft._values.plain import Budget, Shape
from trio_raft._values.results import why_unreadable

HEADER = ["trio_raft.Replicated", 1]

FieldDefaults = Mapping[str, Mapping[str, bytes]]


class Attribute:
    """One annotated attribute.  Raises TypeError and ValueError for a type or a default that cannot be encoded."""

    def __init__(self, title: str, hint: Hint, default: object) -> None:
        self.title = title
        self._hint = hint
        # In a tuple, a record is stored without the name of its class, which may change.
        self.kind = GenericAlias(tuple, (hint,))
        self._codec = CommandCodec[Any](self.kind, is_state=True)
        shapes = GroupedShapes(self.kind)
        self._structure = shapes.root.structure
        self.field_defaults = {group.name: group.packed_defaults() for group in shapes.groups if group.defaults}
        self._default_data = self._codec.encode((default,))
        self.default = self.new_default()

    def new_default(self) -> Any:
        """A copy, as a restore would make it."""
        return self.decode(self._default_data)

    def is_default(self, value: object) -> bool:
        return classes.are_alike(value, self.default)

    def encode(self, value: object, budget: Budget | None = None) -> bytes:
        """Raises TypeError, ValueError and Exhausted."""
        try:
            return self._codec.encode_within((value,), budget)
        except (TypeError, ValueError) as error:
            problem = f"{self.title} has a value that does not fit its type, {name_of(self._hint)}"
            raise with_log_text(type(error)(f"{problem}: {error}"), problem) from None

    def decode(self, data: bytes) -> Any:
        [value] = self.decode_all([data], self.field_defaults)
        return value

    def decode_all(self, slices: Iterable[bytes], field_defaults: FieldDefaults) -> Iterator[Any]:
        """``field_defaults``: those of the code that wrote the bytes.  Raises ValueError."""
        structure = self._structure
        if field_defaults != self.field_defaults:
            structure = _StateShapes(self.kind, field_defaults).root.structure
        for data in slices:
            try:
                [value] = structure(unpacked(data[4:] if data.startswith(PREFIXES) else data), None)
            except MemoryError:
                raise
            except Exception as error:
                problem = f"the stored {self.title} does not fit its type, {name_of(self._hint)}"
                reason = why_unreadable(error, self.title).replace("the command ", "a value ")
                raise with_log_text(ValueError(f"{problem}: {reason}"), problem) from None
            yield value


class _StateShapes(GroupedShapes):
    """Reads records that have further fields, if these have the writer's defaults."""

    def __init__(self, kind: Any, written: FieldDefaults) -> None:
        self._written = written
        super().__init__(kind)

    def _record_of(self, kind: Any, fields: list[classes.Field], parts: records.Parts) -> Shape:
        shape = super()._record_of(kind, fields, parts)
        known = classes.field_names(kind)
        unknown = {name: data for name, data in self._written.get(kind.__name__, {}).items() if name not in known}
        if not unknown:
            return shape

        def structure(plain: Any, _: Any) -> Any:
            for name, default in unknown.items():
                if name in plain and msgpack.packb(plain[name]) == default:
                    del plain[name]
            return shape.structure(plain, None)

        return attrs.evolve(shape, structure=structure)


def capture(attributes: Mapping[str, Attribute], state: Mapping[str, Any]) -> Iterator[bytes]:
    """Copy the state now.  The iterator encodes it, in any thread, and raises TypeError and ValueError."""
    copier = Copier()
    values = {name: captured(attribute, state[name], copier) for name, attribute in attributes.items()}
    defaults = {name for name, attribute in attributes.items() if attribute.is_default(state[name])}
    return _written(attributes, values, defaults, copier)


def captured(attribute: Attribute, value: object, copier: Copier) -> Captured:
    """Raises ValueError."""
    try:
        return Captured(value, copier)
    except RecursionError:
        raise with_log_text(ValueError(f"{attribute.title} contains itself, or has too many levels")) from None


def _written(
    attributes: Mapping[str, Attribute], values: Mapping[str, Captured], defaults: set[str], copier: Copier
) -> Iterator[bytes]:
    copier.find_shared()
    yield msgpack.packb(HEADER)
    for name, value in values.items():
        attribute, label = attributes[name], copier.labels.get(value.identity, 0)
        yield msgpack.packb([name, name in defaults, attribute.field_defaults, label, value.slice_count])
        for number, part in enumerate(value.slices()):
            marks = marks_of(part, copier.built, offset=number * SLICE) if copier.built else None
            copier.built.clear()
            inner: dict[Any, Any] = marks[1] if marks else {}
            yield msgpack.packb([attribute.encode(part), inner])


def read(owner: str, attributes: Mapping[str, Attribute], pieces: Iterable[bytes]) -> dict[str, Any]:
    """The attributes that the snapshot has.  Raises ValueError."""
    values = _values_in(pieces)
    header = None
    with suppress(ValueError, TypeError, msgpack.UnpackException):
        header = next(values, None)
    if header != HEADER:
        raise with_log_text(ValueError(f"the snapshot was not written by a trio_raft.Replicated class like {owner}"))
    state: dict[str, Any] = {}
    shared: dict[int, Any] = {}
    for name, is_default, field_defaults, label, count in values:
        marks: dict[Any, Any] = {}
        slices = _slices(values, count, marks)
        if name in attributes:
            value = _whole(attributes[name].decode_all(slices, field_defaults))
            state[name] = joined(value, [label, marks], shared)
        elif is_default:
            list(slices)
        else:
            problem = f"the snapshot has data in the attribute {name!r}, which {owner} lacks"
            advice = "If newer code wrote it, upgrade this node. If it was renamed or removed, put it back"
            raise with_log_text(ValueError(f"{problem}. {advice}"))
    return state


def _values_in(pieces: Iterable[bytes]) -> Iterator[Any]:
    unpacker = msgpack.Unpacker(max_buffer_size=0, strict_map_key=False)
    for piece in pieces:
        unpacker.feed(piece)
        yield from unpacker


def _slices(values: Iterator[Any], count: int, marks: dict[Any, Any]) -> Iterator[bytes]:
    for _ in range(count):
        data, more_marks = next(values)
        marks.update(more_marks)
        yield data


def _whole(slices: Iterator[Any]) -> Any:
    value = next(slices)
    kind = classes.type_of(value)
    if kind in (tuple, frozenset):  # These cannot grow.
        return classes.type_of(value)(chain(value, *slices))
    for each in slices:
        if kind is list:
            value.extend(each)
        else:
            value.update(each)
    return value
