"""A ``Rejected`` as bytes: ``[module, class, args, fields]``.

If a value is not plain JSON, this list names no class and has only the text, which is what earlier versions then show.
Its one field holds the whole error, with the type of each value (``_values/untyped.py``).

A ``MethodFailed`` that a database's leader has logged has one more field, with its traceback as text.  One of the
program's own errors has its outline there (``rejection_outlines.py``).

House rule: a value that cannot be encoded becomes text.  The class and the other values still arrive.
"""

import base64
import functools
import math
from contextlib import suppress
from typing import Any, cast

import msgpack

from trio_raft._calls.command_codec import CommandCodec
from trio_raft._calls.rejection_outlines import fitted, is_of_program, outline_of
from trio_raft._errors import (
    ErrorT,
    MethodFailed,
    Rejected,
    error_text,
    fields_of,
    made_from,
    one_line,
    text_of,
    twin_of,
)
from trio_raft._values.classes import RenamedField, class_name, find_class, restorer
from trio_raft._values.plain import Budget
from trio_raft._values.results import restorer_with_defaults
from trio_raft._values.untyped import untyped_shape

_JSON = CommandCodec[Any](Any)
_ENCODE = untyped_shape(find_class).encode

_TRACEBACK = "_raft_traceback"
_OUTLINE = "_raft_outline"
_ORIGINAL = "_raft_original"
"""The attribute with the bytes of an error that this program could not decode exactly."""


class LeaderTraceback(Exception):
    """Shows where a database's command has failed on the leader.  As a ``__cause__``, it travels with its error."""

    def __str__(self) -> str:
        return f"\n{self.args[0]}"


def encode_rejection(error: Rejected, longest: float = math.inf, *, is_outlined: bool = False) -> bytes:
    """Encode the error, replacing its largest values with short texts until it fits into ``longest`` bytes."""
    name, fields = class_name(type(error)), fields_of(error)
    original: bytes = fields.pop(_ORIGINAL, b"")
    if 0 < len(original) <= longest:
        return original
    if isinstance(error, MethodFailed) and type(error.__cause__) is LeaderTraceback:
        fields[_TRACEBACK] = error.__cause__.args[0]
    if is_outlined and is_of_program(type(error)):
        _add_outline(fields, type(error))
    with suppress(Exception):  # Encoding a value may run any code of the program.
        if len(data := _JSON.encode([*name, list(error.args), fields])) <= longest:
            return data
    if is_outlined:
        _add_outline(fields, type(error))  # Any error may hold a record of the program.
    values = [*error.args, *fields.values()]
    packed, text = [_packed(value) for value in values], error_text(error).encode(errors="replace").decode()
    by_size = sorted(range(len(values)), key=lambda place: len(packed[place]))
    for _ in range(16):
        whole = base64.b64encode(msgpack.packb([*name, list(fields), packed])).decode()
        if len(data := _JSON.encode(["", "", [text], {"whole": whole}])) <= longest:
            return data
        if text == (text := one_line(text)) and by_size:
            largest = by_size.pop()
            packed[largest] = _packed(one_line(text_of(values[largest])))
    return _JSON.encode([*name, [text], {}])


def _add_outline(fields: dict[str, Any], kind: type) -> None:
    with suppress(Exception):  # A metaclass or an annotation may run any code of the program.
        fields[_OUTLINE] = outline_of(kind)


def _packed(value: object) -> bytes:
    try:
        return msgpack.packb(_ENCODE(value, Budget(is_lenient=True)))
    except Exception:
        return msgpack.packb(one_line(text_of(value)))


def decode_rejection(data: bytes) -> Rejected:
    """Decode a rejection, as a plain ``Rejected`` if no class here fits it.  Raises TypeError and ValueError."""
    module, name, args, fields = _JSON.decode(data)
    if name or "whole" not in fields:
        kind = find_class(module, name, Rejected)
        return Rejected(*args) if kind is None else _made(kind, args, fields, args)
    whole: Any = msgpack.unpackb(base64.b64decode(fields["whole"]))
    module, name, names, packed = whole
    if (kind := find_class(module, name, Rejected)) is None:
        return Rejected(*args)
    is_outlined = _OUTLINE in names
    structure = untyped_shape(
        functools.cache(find_class),
        is_lenient=True,
        restorer=restorer_with_defaults if is_outlined else restorer,
        refuses_renamed_fields=is_outlined,
    ).structure
    values: list[Any] = []
    for plain in map(msgpack.unpackb, packed):
        try:
            values.append(structure(plain, None))
        except RenamedField as problem:
            return _misfit(kind, args, problem)
        except Exception:
            values.append(one_line(str(plain)))
    count = len(values) - len(names)
    return _made(kind, values[:count], dict(zip(names, values[count:], strict=True)), args)


def decode_to_pass_on(data: bytes) -> Rejected:
    """Decode a rejection so that encoding it gives ``data`` again, even if this program lacks one of its classes."""
    error = decode_rejection(data)
    if encode_rejection(error) != data:
        vars(error)[_ORIGINAL] = data
    return error


def for_raising(error: ErrorT) -> ErrorT:
    """Copy an error for its caller, without the bytes that ``decode_to_pass_on`` has kept."""
    twin = twin_of(error)
    vars(twin).pop(_ORIGINAL, None)
    return twin


def _made(kind: type[Rejected], args: list[Any], fields: dict[str, Any], texts: list[Any]) -> Rejected:
    traceback = fields.pop(_TRACEBACK, None)
    if isinstance(outline := fields.pop(_OUTLINE, None), dict) and is_of_program(kind):
        try:
            fields = fitted(kind, fields, cast("dict[str, str]", outline))
        except Exception as problem:  # A default or an annotation may run any code of the program.
            return _misfit(kind, texts, problem)
    try:
        error = made_from(kind, args, fields)
    except (TypeError, ValueError):
        return Rejected(*texts)  # An ExceptionGroup cannot be made of errors that have become text.
    if traceback is not None:
        error.__cause__ = LeaderTraceback(traceback)
    return error


def _misfit(kind: type[Rejected], texts: list[Any], problem: Exception) -> Rejected:
    error = Rejected(*texts)
    error.add_note(f"Another build has raised {kind.__name__}, which does not fit the class here: {text_of(problem)}")
    return error
