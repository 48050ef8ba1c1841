"""A database's rejection carries the *outline* of its class, so that a caller with another build misreads no field.

The outline has the annotation of each field, as text.  The *fields* are those of a record, or else the annotated
attributes and the constructor's parameters.  A caller whose class has another outline goes on as for a result:

    the writer's class has                 the caller
    a new field                            keeps it as an attribute
    one field fewer                        uses its own default; without one, the rejection does not fit
    one field fewer, and a new one         takes that for a renamed field, so the rejection does not fit
    another annotation                     checks the value against its own

House rule: nothing checks a rejection's values on the leader.  So a caller with the same outline takes any value.
"""

import inspect
from collections.abc import Mapping
from functools import lru_cache
from typing import Any

from trio_raft._calls.command_codec import CommandCodec
from trio_raft._values.annotations import annotations_of, signature_of
from trio_raft._values.classes import Field, declared_fields, is_record, require_no_renamed_field
from trio_raft._values.hints import Hint
from trio_raft._values.sql_shapes import SqlShapes


def is_of_program(kind: type) -> bool:
    return kind.__module__.partition(".")[0] not in ("trio_raft", "builtins")


@lru_cache(1024)
def outline_of(kind: type) -> dict[str, str]:
    """The outline of a class of rejections.  Callers must not change it."""
    return {field.name: "" if field.kind is Any else _text_of(field.kind) for field in _fields_of(kind)}


def fitted(kind: type, values: dict[str, Any], outline: Mapping[str, str]) -> dict[str, Any]:
    """Return the attributes for ``kind``, from those of a class with this outline.  Raises TypeError and ValueError."""
    own = outline_of(kind)
    if outline == own:
        return values
    # A parameter need not become an attribute, and an attribute need not be declared.
    written = (outline.keys() & values.keys()) | (own.keys() & {*outline, *values})
    require_no_renamed_field(kind, own.keys(), written)
    values = dict(values)
    for field in _fields_of(kind):
        if field.name in values:
            if own[field.name] not in ("", outline.get(field.name)):
                _codec_of(kind, field.name).encode(values[field.name])
        elif field.name not in outline:
            if field.default is None:
                raise ValueError(f"it lacks the field {field.name!r}, which has no default")
            values[field.name] = field.default(values)
    return values


@lru_cache(1024)
def _codec_of(kind: type, name: str) -> CommandCodec[Any]:
    [field] = [each for each in _fields_of(kind) if each.name == name]
    return CommandCodec[Any](Hint(kind).field(name, field.kind), is_lenient=True, shapes_class=SqlShapes).wide


@lru_cache(1024)
def _fields_of(kind: Any) -> list[Field]:
    if is_record(kind):
        return declared_fields(kind)
    fields: dict[str, Field] = {}
    for base in filter(is_of_program, reversed(kind.__mro__)):
        for name, annotation in annotations_of(base).items():
            fields[name] = _field(name, annotation, getattr(kind, name, inspect.Parameter.empty))
    if inspect.isfunction(kind.__init__):
        annotations = annotations_of(kind.__init__)
        for each in list(signature_of(kind.__init__).parameters.values())[1:]:
            if each.kind not in (each.VAR_POSITIONAL, each.VAR_KEYWORD):
                fields.setdefault(each.name, _field(each.name, annotations.get(each.name, Any), each.default))
    return list(fields.values())


def _field(name: str, annotation: Any, default: Any) -> Field:
    return Field(name, annotation, name, None if default is inspect.Parameter.empty else lambda _: default)


def _text_of(annotation: Any) -> str:
    return annotation.__name__ if isinstance(annotation, type) else str(annotation)
