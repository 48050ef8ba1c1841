"""A ``Rejected`` as bytes: ``[module, class, args, fields]``.

If a value is not plain JSON, this list names no class and has only the text, which is what earlier versions then show.
Its one field holds the whole error, with the type of each value (``_values/untyped.py``).

House rule: a value that cannot be encoded becomes text.  The class and the other values still arrive.
"""

import base64
import functools
import math
from contextlib import suppress
from typing import Any

import msgpack

from trio_raft._calls.command_codec import CommandCodec
from trio_raft._errors import Rejected, error_text, fields_of, made_from, one_line, text_of
from trio_raft._values.classes import class_name, find_class
from trio_raft._values.plain import Budget
from trio_raft._values.untyped import untyped_shape

_JSON = CommandCodec[Any](Any)
_ENCODE = untyped_shape(find_class).encode


def encode_rejection(error: Rejected, longest: float = math.inf) -> bytes:
    """Encode the error, replacing its largest values with short texts until it fits into ``longest`` bytes."""
    name, fields = class_name(type(error)), fields_of(error)
    with suppress(Exception):  # Encoding a value may run any code of the program.
        if len(data := _JSON.encode([*name, list(error.args), fields])) <= longest:
            return data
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


def _packed(value: object) -> bytes:
    try:
        return msgpack.packb(_ENCODE(value, Budget(is_lenient=True)))
    except Exception:
        return msgpack.packb(one_line(text_of(value)))


def decode_rejection(data: bytes) -> Rejected:
    """Decode a rejection, as a plain ``Rejected`` if its class is not loaded here.  Raises TypeError and ValueError."""
    module, name, args, fields = _JSON.decode(data)
    if name or "whole" not in fields:
        kind = find_class(module, name, Rejected)
        return Rejected(*args) if kind is None else _made(kind, args, fields, args)
    whole: Any = msgpack.unpackb(base64.b64decode(fields["whole"]))
    module, name, names, packed = whole
    if (kind := find_class(module, name, Rejected)) is None:
        return Rejected(*args)
    structure = untyped_shape(functools.cache(find_class), is_lenient=True).structure
    values: list[Any] = []
    for plain in map(msgpack.unpackb, packed):
        try:
            values.append(structure(plain, None))
        except Exception:
            values.append(one_line(str(plain)))
    count = len(values) - len(names)
    return _made(kind, values[:count], dict(zip(names, values[count:], strict=True)), args)


def _made(kind: type[Rejected], args: list[Any], fields: dict[str, Any], texts: list[Any]) -> Rejected:
    try:
        return made_from(kind, args, fields)
    except (TypeError, ValueError):
        return Rejected(*texts)  # An ExceptionGroup cannot be made of errors that have become text.
