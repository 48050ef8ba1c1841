"""Lists the fields of the records and the parameters of the methods in a type, with their defaults.

Stored data may lack a field or a parameter, and then means its default.  So ``_classes/evolution.py`` and
``_legacy/class_snapshots.py`` need to know them.
"""

from collections.abc import Mapping
from contextlib import suppress
from typing import Any, cast

import attrs
import msgpack

from trio_raft._values import classes, records
from trio_raft._values.defaults import constant_defaults
from trio_raft._values.method_calls import MethodCalls, packed_default
from trio_raft._values.plain import Shape
from trio_raft._values.shapes import Shapes
from trio_raft._values.state_leaves import long_integer_in
from trio_raft._values.wide import Wide


@attrs.frozen
class Group:
    """Holds the fields of one record, or the parameters of one method, with their shapes and defaults."""

    name: str
    parts: Mapping[str, Shape]
    defaults: Mapping[str, Any]
    """The default values by name, leaving out any that may differ between servers."""

    def packed_defaults(self) -> dict[str, bytes]:
        packed: dict[str, bytes] = {}
        for name, default in self.defaults.items():
            with suppress(TypeError, ValueError, records.Misfit):  # The default does not fit its type.
                packed[name] = packed_default(self.parts[name], default)
        return packed


def unpacked(data: bytes) -> Any:
    return cast("Any", msgpack).unpackb(data, strict_map_key=False, ext_hook=long_integer_in)


class GroupedShapes(Shapes):
    """Builds a type's encoders (``Shapes``), and collects the fields and defaults of each record and method in it."""

    judges_state = False

    def __init__(self, kind: Any) -> None:
        self.groups: list[Group] = []
        super().__init__(kind, exact=True, is_state=True)

    def _record_of(self, kind: Any, fields: list[classes.Field], parts: records.Parts) -> Shape:
        given = {field.name: parts[field.name] for field in fields if field.parameter}
        defaults = {name: default for name, default in constant_defaults(kind).items() if name in given}
        self.groups.append(Group(kind.__name__, given, defaults))
        return super()._record_of(kind, fields, parts)

    def _method_calls(self, calls: type[MethodCalls]) -> Shape:
        for method, signature in calls.signatures.items():
            parts = {name: self._of(hint) for name, hint in signature.parameters.items()}
            group = Group(f"{method}()", parts, signature.defaults)
            for name in signature.defaults.keys() - group.packed_defaults().keys():  # Such as a tuple for ``Any``.
                parts[name] = Shapes(signature.parameters[name], exact=True, wide=Wide.EVERYWHERE).root
            self.groups.append(group)
        return super()._method_calls(calls)
