"""Defaults that must stay, because stored data relies on them without containing them.

* An attribute's default is the state before the first entry, from which a member may replay the log.
* The default of a parameter that was added later is what the older calls mean.

So a node keeps an *outline* of the class that last opened its directory (``_server/machine/stored_data.py``).
"""

from typing import Any, NamedTuple, cast

import msgpack

from trio_raft._replicated import snapshots
from trio_raft._replicated.declaration import Declaration, TypedMethod
from trio_raft._values.classes import are_alike
from trio_raft._values.vocabulary import Vocabulary

_Parameters = dict[str, bytes | None]
"""Those of one method.  Each that was added after the method has its encoded default."""


class _Outline(NamedTuple):
    types: bytes
    first_state: bytes
    """As a snapshot."""
    commands: dict[str, _Parameters]


def _unpacked(outline: bytes) -> _Outline:
    return _Outline(*cast("list[Any]", msgpack.unpackb(outline)))


def outline_of(declaration: Declaration, earlier: bytes) -> bytes:
    """``earlier``: the outline before this one; empty if there is none."""
    attributes = declaration.attributes
    kinds = [declaration.command_type, *(each.kind for each in attributes.values())]
    types = msgpack.packb([Vocabulary.of(kind).terms for kind in kinds])
    first_state = b"".join(snapshots.capture(attributes, {name: each.default for name, each in attributes.items()}))
    known = _unpacked(earlier).commands if earlier else {}
    commands = {
        each.method.name: _parameters(each, known.get(each.method.name)) for each in declaration.commands.values()
    }
    return msgpack.packb(list(_Outline(types, first_state, commands)))


def _parameters(typed: TypedMethod, earlier: _Parameters | None) -> _Parameters:
    parameters: _Parameters = dict.fromkeys(typed.signature.parameters)
    if earlier is not None:
        for name, codec in typed.default_codecs.items():
            if name not in earlier or earlier[name] is not None:
                parameters[name] = codec.encode(typed.signature.defaults[name])
    return parameters


def require_same_defaults(declaration: Declaration, earlier: bytes) -> None:
    """Raises ValueError."""
    outline = _unpacked(earlier)
    for name, value in snapshots.read(declaration.name, declaration.attributes, [outline.first_state]).items():
        attribute = declaration.attributes[name]
        if not attribute.is_default(value):
            raise ValueError(
                f"the default of {attribute.title} was {value!r:.200}, and the log begins with that state. Put it "
                f"back, and set the new value in a command or in switch_version"
            )
    for typed in declaration.commands.values():
        _require_same_arguments(typed, outline.commands.get(typed.method.name, {}))


def _require_same_arguments(typed: TypedMethod, earlier: _Parameters) -> None:
    for name, codec in typed.default_codecs.items():
        if data := earlier.get(name):
            value = codec.decode(data)
            if not are_alike(value, typed.signature.defaults[name]):
                raise ValueError(
                    f"{typed.method.title} got its parameter {name} with the default {value!r:.200}, which is what "
                    f"the older calls mean. Put it back, and pass the new value in each call"
                )
