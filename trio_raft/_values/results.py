"""Reading a result that another version of the program wrote.

A result changes no state, so its reader may be older than its writer.  Commands and queries are never read this way.

    the writer's type has              the reader
    a new field or attribute           ignores it
    a union in place of one class      takes the value if it has that class
    a new class, enum member or flag   raises if the value has it
    a class or union in place of Any   raises (``outlines.py``)
    one field fewer                    uses its own default, or raises
    one field fewer, and a new one     the same; but for a database it raises, because that may be a renamed field

House rule: only what this version does not declare is left out.  A declared field is never guessed.
"""

from collections.abc import Callable, Collection
from typing import Any

import attrs
import cattrs

from trio_raft._errors import leaves
from trio_raft._values.classes import (
    can_hold,
    declared_fields,
    field_names,
    is_record,
    require_no_renamed_field,
    restorer,
)
from trio_raft._values.plain import Budget, Shape, UnknownClass
from trio_raft._values.records import MODEL_STATE, OTHER_ATTRIBUTES, add_defaults
from trio_raft._values.untyped import ClassNotLoaded, attribute_shape


class Outlined:
    """The base of a record whose field ``outline`` (``outlines.py``) is encoded only if it is not empty.

    The record then has the bytes that it has in release 0.19.0, which ignores the field.
    """

    __slots__ = ()


def without_empty_outline(shape: Shape) -> Shape:
    """Wrap the ``shape`` of an ``Outlined`` class."""

    def encode(value: Any, budget: Budget) -> Any:
        plain = shape.encode(value, budget)
        if not value.outline:
            del plain["outline"]
        return plain

    def structure(plain: Any, _: Any) -> Any:
        if plain.__class__ is dict:
            plain.setdefault("outline", "")
        return shape.structure(plain, None)

    return attrs.evolve(shape, encode=encode, structure=structure)


def without_new_fields(
    kind: type, shape: Shape, *, known: Collection[str], required: Collection[str], refuses_renamed_fields: bool
) -> Shape:
    """Wrap the ``shape`` of a class or a TypedDict so that decoding ignores all but the ``known`` fields."""
    usual = frozenset(known)
    derived = field_names(kind) - usual if is_record(kind) else frozenset[str]()
    kept = usual | {OTHER_ATTRIBUTES, MODEL_STATE}
    untyped = attribute_shape(kind, is_lenient=True)

    def structure(value: Any, _: Any) -> Any:
        if value.__class__ is not dict or value.keys() == usual:
            return shape.structure(value, None)
        for name in required:
            if name not in value:
                raise _lack_of(kind, name)
        if refuses_renamed_fields:
            require_no_renamed_field(kind, usual, value.keys())
            require_no_renamed_field(kind, derived, set(value.get(OTHER_ATTRIBUTES, ())))
        fields = {name: item for name, item in value.items() if name in kept}
        others = fields.pop(OTHER_ATTRIBUTES, {})
        others = {key: item for key, item in others.items() if not _is_new_attribute(kind, key, item, untyped)}
        if others:
            fields[OTHER_ATTRIBUTES] = others
        return shape.structure(fields, None)

    return attrs.evolve(shape, structure=structure)


def restorer_with_defaults(kind: Any) -> Callable[[dict[str, Any]], Any]:
    """Return a function that makes a record from its attributes, with defaults for fields that its writer lacked."""

    def restore(state: dict[str, Any]) -> Any:
        if missing := field_names(kind) - state.keys():
            fields = [field for field in declared_fields(kind) if field.name in missing]
            for field in fields:
                if field.parameter and not field.default:
                    raise _lack_of(kind, field.name)
            add_defaults(kind, fields, state)
        return restorer(kind)(state)

    return restore


def _lack_of(kind: type, name: str) -> ValueError:
    return ValueError(f"it lacks the field {name!r} of {kind.__name__}, which has no default")


def _is_new_attribute(kind: type, key: object, item: object, untyped: Shape) -> bool:
    """Is this extra attribute of an encoded record unknown to this version of ``kind``, and so to be ignored?

    ``key`` is its name in ``OTHER_ATTRIBUTES``: a str if the writer declares its type, and bytes if not.
    """
    if type(key) is str:
        return key not in field_names(kind)
    if type(key) is not bytes or key.decode() in field_names(kind):
        return False
    if not can_hold(kind, key.decode()):
        return True
    try:
        untyped.structure(item, None)
    except ClassNotLoaded:
        return True
    return False


def also_from_union(name: str, shape: Shape) -> Shape:
    """Wrap ``shape`` so that it also decodes ``[name, value]``, which a writer sends if its type is a union."""

    def structure(value: Any, _: Any) -> Any:
        try:
            return shape.structure(value, None)
        except Exception:
            if value.__class__ is not list or len(value) != 2 or value[0] != name:
                raise
        return shape.structure(value[1], None)

    return attrs.evolve(shape, structure=structure)


def why_unreadable(error: Exception, type_name: str) -> str:
    """Why decoding a result of this type has raised the error."""
    for leaf in leaves(error):
        if isinstance(leaf, UnknownClass):
            return f"it has the class {leaf.found!r}, but this program knows only {', '.join(leaf.known)}"
    return "; ".join(cattrs.transform_error(error, type_name, lambda problem, _: str(problem) or repr(problem)))
