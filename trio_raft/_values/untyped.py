"""Values without a declared type: the fields of a ``Rejected``, and attributes that are no fields.

Everything but a primitive is stored as a list that begins with the name of its type.

House rule: decoding imports nothing, and calls no constructor of a record.
"""

import enum
from collections.abc import Callable
from typing import Any

import msgpack

from trio_raft._strict import require
from trio_raft._values.classes import class_name, is_record, restorer, state_of, type_of
from trio_raft._values.plain import JSON_DEPTH, PRIMITIVES, SCALARS, Budget, Shape

_COLLECTIONS: dict[str, Any] = {"list": list, "tuple": tuple, "set": set, "frozenset": frozenset, "dict": dict}
_SCALARS = {kind.__name__: shape for kind, shape in SCALARS.items()}


def untyped_shape(find: Callable[[str, str], Any] | None = None) -> Shape:
    """Enums and records are permitted only with ``find``, which returns the class for a module and a name."""

    def encode(value: Any, budget: Budget, depth: int = 0) -> Any:
        kind = type_of(value)
        _check_depth(depth)
        if kind in PRIMITIVES:
            return PRIMITIVES[kind].encode(value, budget)
        if kind in SCALARS:
            return [kind.__name__, SCALARS[kind].encode(value, budget)]
        if kind in _COLLECTIONS.values():
            budget.spend(len(value), 2 * len(value) + 4)
            items = [encode(item, budget, depth + 1) for item in (value.items() if kind is dict else value)]
            return [kind.__name__, sorted(items, key=msgpack.Packer().pack) if kind in (set, frozenset) else items]
        if find is not None and (isinstance(value, enum.Enum) or is_record(kind)):
            state = value.value if isinstance(value, enum.Enum) else state_of(value)
            return [":".join(class_name(kind)), encode(state, budget, depth + 1)]
        raise TypeError(f"{kind.__name__} cannot be encoded without a declared type")

    def structure(value: Any, _: Any, depth: int = 0) -> Any:
        _check_depth(depth)
        if type(value) in PRIMITIVES:
            return value
        require(value, list)
        name, content = value
        if name in _SCALARS:
            return _SCALARS[name].structure(content, None)
        if name in _COLLECTIONS:
            require(content, list)
            return _COLLECTIONS[name]([structure(item, None, depth + 1) for item in content])
        kind: Any = None if find is None else find(*name.split(":", 1))
        make: Any = kind if isinstance(kind, enum.EnumType) else restorer(kind) if is_record(kind) else None
        if make is None:
            raise ValueError(f"the class {name!r} is not known here")
        return make(structure(content, None, depth + 1))

    return Shape(encode, structure)


def _check_depth(depth: int) -> None:
    if depth > JSON_DEPTH:
        raise ValueError(f"it has more than {JSON_DEPTH} values inside each other")


BUILT_IN = untyped_shape()
"""For commands, which must not depend on the modules that a server has loaded."""
