"""Captures the state of a replicated class for its digest (``_values/digest_parts.py``)."""

from collections.abc import Iterable, Mapping
from typing import Any

from trio_raft._classes import snapshots
from trio_raft._classes.capture import Copier
from trio_raft._values.containers import Alternative
from trio_raft._values.digest_parts import StateInParts
from trio_raft._values.plain import PRIMITIVES, Shape
from trio_raft._values.shapes import Shapes


class DigestCapture:
    """For one class."""

    def __init__(self, attributes: Mapping[str, snapshots.Attribute]) -> None:
        self._attributes = attributes
        self._rivals = _rivals_in(each.kind for each in attributes.values())

    def capture(self, state: Mapping[str, Any]) -> StateInParts:
        """Raises ValueError."""
        attributes = self._attributes
        copier = Copier()
        return StateInParts(
            {name: snapshots.captured(each, state[name], copier).whole() for name, each in attributes.items()},
            {name for name, each in attributes.items() if each.is_default(state[name])},
            self._rivals,
        )


def _rivals_in(kinds: Iterable[Any]) -> dict[type, set[str]]:
    rivals: dict[type, set[str]] = {}
    for kind in kinds:
        for union in _Unions(kind).unions:
            for member in union:
                rivals.setdefault(member, set()).update(each.__name__ for each in union)
    return rivals


class _Unions(Shapes):
    """Also lists the classes of each union."""

    def __init__(self, kind: Any) -> None:
        self.unions: list[list[type]] = []
        super().__init__(kind, exact=True, is_state=True)

    def _union(self, members: list[Alternative]) -> Shape:
        self.unions.append([each.kind for each in members if each.kind not in PRIMITIVES])
        return super()._union(members)
