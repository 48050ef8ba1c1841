"""Writes and reads the snapshots of release 0.6.0, which stores a state by its annotations, like a command.

They are still written until a cluster from that release has switched its format, and for the defaults that
``_classes/evolution.py`` stores.  Each is a series of msgpack values::

    HEADER
    [name, is_default, field_defaults, label, count]     for each attribute, followed by ``count`` slices:
    [data, marks]                                        the codec's bytes, and the inner marks of shared objects

A reader skips an attribute that it lacks if that still has its default.  So it does with a field of a record, for
which ``field_defaults`` has ``{class: {field: packed default}}``.  That lets older code read the snapshots of newer
code in a rolling upgrade.

House rule: nothing else is skipped.  A reader that would lose data raises.
"""

from collections.abc import Callable, Collection, Iterable, Iterator, Mapping
from contextlib import suppress
from copy import deepcopy
from itertools import chain, islice
from types import GenericAlias
from typing import Any

import attrs
import msgpack

from trio_raft._calls.command_codec import PREFIXES, CommandCodec
from trio_raft._legacy.shared_objects import joined, marks_of, shared_in
from trio_raft._log_text import with_log_text
from trio_raft._state.building import lost_attribute
from trio_raft._values import classes, records
from trio_raft._values.containers import Alternative
from trio_raft._values.groups import GroupedShapes, unpacked
from trio_raft._values.hints import Hint, name_of
from trio_raft._values.plain import PRIMITIVES, Budget, Exhausted, Shape
from trio_raft._values.results import also_from_union, why_unreadable

HEADER = ["trio_raft.Replicated", 1]

FieldDefaults = Mapping[str, Mapping[str, bytes]]


SLICE = 2000
"""How many items of a large collection are encoded together."""

STEPS_PER_BYTE = 100
"""The most encoding work, in steps of about one value, for each byte of the copied state.

The work needs a bound, because this format repeats a shared object for each path to it.
"""

_SLICED = (list, dict, set, frozenset, tuple)
_UPGRADE = "Until all members run trio_raft 0.7, snapshots need that. Finish the upgrade"


class AttributeCodec:
    """Encodes and decodes the value of one attribute by its annotation.

    Raises TypeError for a type that cannot be saved.
    """

    def __init__(self, title: str, hint: Hint) -> None:
        self.title = title
        self._hint = hint
        # In a tuple, a record is stored without the name of its class, which may change.
        self.kind = GenericAlias(tuple, (hint,))
        self._codec = CommandCodec[Any](self.kind, is_state=True)
        shapes = _StateShapes(self.kind, {})
        self._structure = shapes.root.structure
        self.has_stand_ins = shapes.has_stand_ins
        self.field_defaults = {group.name: group.packed_defaults() for group in shapes.groups if group.defaults}

    def encode(self, value: object, budget: Budget | None = None) -> bytes:
        """Encode the attribute's value.  Raises TypeError or ValueError if it does not fit, Exhausted over budget."""
        try:
            return self._codec.encode_within((value,), budget)
        except (TypeError, ValueError) as error:
            problem = f"{self.title} has a value that does not fit its type, {name_of(self._hint)}"
            raise with_log_text(type(error)(f"{problem}: {error}. {_UPGRADE}"), f"{problem}. {_UPGRADE}") from None

    def decode(self, data: bytes) -> Any:
        [value] = self.decode_all([data], self.field_defaults)
        return value

    def decode_all(self, slices: Iterable[bytes], field_defaults: FieldDefaults) -> Iterator[Any]:
        """Decode each stored slice of the attribute, given the writer's ``field_defaults``.  Raises ValueError."""
        structure = self._structure
        if field_defaults != self.field_defaults:
            structure = _StateShapes(self.kind, field_defaults).root.structure
        for data in slices:
            try:
                value = self._value_in(_without_prefix(data), structure, field_defaults)
            except MemoryError:
                raise
            except Exception as error:
                problem = f"the stored {self.title} does not fit its type, {name_of(self._hint)}"
                reason = why_unreadable(error, self.title).replace("the command ", "a value ")
                raise with_log_text(ValueError(f"{problem}: {reason}"), problem) from None
            yield value

    def _value_in(self, data: bytes, structure: Callable[[Any, Any], Any], field_defaults: FieldDefaults) -> Any:
        try:
            [value] = structure(unpacked(data), None)
        except MemoryError:
            raise
        except Exception:  # The decoders raise many kinds.
            [value] = ChangedShapes(self.kind, field_defaults).root.structure(unpacked(data), None)
        return value


class _StateShapes(GroupedShapes):
    """Decoders that accept widened types, and unknown record fields that still have the writer's defaults."""

    def __init__(self, kind: Any, written: FieldDefaults) -> None:
        self._written = written
        super().__init__(kind)

    def _union(self, members: list[Alternative]) -> Shape:
        """Build a union's decoder that also reads untagged values, stored before their type became a union."""
        shape = super()._union(members)
        names = [each.name for each in members]

        def structure(plain: Any, _: Any) -> Any:
            match plain:
                case [str() as name, _] if name in names:
                    return shape.structure(plain, None)
                case _ if type(plain) in shape.primitives:
                    return plain
                case _:
                    found = _readings(plain, members)
                    if len(found) > 1 and type(plain) is list:
                        raise ValueError("a value fits several members of the union")
                    return found[0] if len(found) == 1 else shape.structure(plain, None)

        return attrs.evolve(shape, structure=structure)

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


class ChangedShapes(_StateShapes):
    """Slower decoders that also read a value stored as a union, after its type was narrowed to one member."""

    def _member(self, hint: Hint) -> Alternative:
        member = super()._member(hint)
        if member.kind in PRIMITIVES:
            return member
        return member._replace(shape=also_from_union(member.name, member.shape))


def _readings(plain: Any, members: list[Alternative]) -> list[Any]:
    """Decode a value that was stored without its class name, once for each member of the union that it fits.

    A record with exactly the stored fields rules out the other members, such as records with more fields.
    """
    names = frozenset[Any](plain if classes.type_of(plain) is dict else ())
    exact = [each for each in members if classes.is_record(each.kind) and classes.field_names(each.kind) == names]
    found: list[Any] = []
    for member in exact or members:
        with suppress(Exception):  # The decoders raise many kinds, and may change their argument.
            found.append(member.shape.structure(deepcopy(plain), None))
    return found


def write(
    attributes: Mapping[str, AttributeCodec], state: Mapping[str, Any], defaults: Collection[str], *, size: int
) -> Iterator[bytes]:
    """Yield the chunks of a format 1 snapshot.  Nobody may change ``state`` meanwhile.

    ``size``, the bytes of the state's copy, bounds the work.  Raises TypeError and ValueError.
    """
    budget = Budget(steps=STEPS_PER_BYTE * size)
    labels = shared_in(state.values())
    yield msgpack.packb(HEADER)
    for name, value in state.items():
        attribute = attributes[name]
        is_sliced = classes.type_of(value) in _SLICED and len(value) > SLICE
        count = -(-len(value) // SLICE) if is_sliced else 1
        yield msgpack.packb([name, name in defaults, attribute.field_defaults, labels.get(id(value), 0), count])
        for number, part in enumerate(_cut(value, count) if is_sliced else [value]):
            budget.is_exact = False
            try:
                data = attribute.encode(part, budget)
            except Exhausted:
                raise with_log_text(ValueError(f"{attribute.title} has too many shared objects. {_UPGRADE}")) from None
            marks = marks_of(part, labels, offset=number * SLICE) if labels else None
            inner: dict[Any, Any] = marks[1] if marks else {}
            yield msgpack.packb([data, inner])


def _cut(value: Any, count: int) -> Iterator[Any]:
    kind = classes.type_of(value)
    items = iter(value.items() if kind is dict else value)
    make: Any = kind
    return (make(islice(items, SLICE)) for _ in range(count))


def read(owner: str, attributes: Mapping[str, AttributeCodec], pieces: Iterable[bytes]) -> dict[str, Any]:
    """Decode a format 1 snapshot, and return its attributes by name.  Raises ValueError."""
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
            raise with_log_text(ValueError(lost_attribute(name, owner)))
    return state


def with_numbers_of(model: bytes, snapshot: bytes) -> Iterator[bytes]:
    """Yield ``snapshot`` with values taken from the snapshot ``model`` where they differ only as 0 does from 0.0."""
    twins = {head[0]: slices for head, slices in _attributes_in(model)}
    yield msgpack.packb(HEADER)
    for head, slices in _attributes_in(snapshot):
        twin = twins.get(head[0], slices)
        is_alike = twin == slices or classes.are_alike(_plain(twin), _plain(slices))
        yield from map(msgpack.packb, [head, *(twin if is_alike else slices)])


def _attributes_in(snapshot: bytes) -> Iterator[tuple[list[Any], list[Any]]]:
    values = islice(_values_in([snapshot]), 1, None)
    return ((head, list(islice(values, head[-1]))) for head in values)


def _plain(slices: list[Any]) -> list[Any]:
    return [(unpacked(_without_prefix(data)), marks) for data, marks in slices]


def _without_prefix(data: bytes) -> bytes:
    return data[4:] if data.startswith(PREFIXES) else data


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
