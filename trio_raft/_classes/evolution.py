"""What must stay in a class, because stored data relies on it without containing it.

* An attribute's default is the state before the first entry, from which a member may replay the log.
* The default of a parameter or a field that was added later is what the older calls and records mean.
* The names of an enum's members are what their stored values mean (``enums.py``).

So a node keeps an *outline* of the class that last opened its directory (``host.py``).
"""

from typing import Any, NamedTuple, cast

import msgpack

from trio_raft._classes import snapshots
from trio_raft._classes.declaration import Declaration
from trio_raft._classes.defaults import Group, GroupedShapes, unpacked
from trio_raft._classes.enums import StoredEnums
from trio_raft._values.classes import are_alike
from trio_raft._values.vocabulary import Vocabulary

_Names = dict[str, bytes | None]
"""Those of one ``Group``.  Each that was added after the group has its packed default."""

_ENUMS = "(enums)"
"""They are kept like a group with one name, because release 0.6.0 reads exactly three items."""


class _Outline(NamedTuple):
    types: bytes
    first_state: bytes
    """As a snapshot."""
    groups: dict[str, _Names]


def _outline_in(data: bytes) -> _Outline:
    return _Outline(*cast("list[Any]", msgpack.unpackb(data)))


def _stored_types(declaration: Declaration) -> dict[str, Any]:
    return {
        "(commands)": declaration.command_type,
        **{name: each.kind for name, each in declaration.attributes.items()},
    }


def _groups(declaration: Declaration) -> list[Group]:
    return [group for kind in _stored_types(declaration).values() for group in GroupedShapes(kind).groups]


def _enums(declaration: Declaration, earlier: bytes) -> StoredEnums:
    known = _outline_in(earlier).groups if earlier else {}
    return StoredEnums(_stored_types(declaration), known.get(_ENUMS, {}).get(_ENUMS))


def outline_of(declaration: Declaration, earlier: bytes) -> bytes:
    """``earlier``: the outline before this one; empty if there is none."""
    attributes = declaration.attributes
    types = msgpack.packb([Vocabulary.of(kind).terms for kind in _stored_types(declaration).values()])
    first_state = b"".join(snapshots.capture(attributes, {name: each.default for name, each in attributes.items()}))
    known = _outline_in(earlier).groups if earlier else {}
    groups: dict[str, _Names] = {}
    for group in _groups(declaration):
        # Two records may have one name.
        groups.setdefault(group.name, {}).update(_names(group, known.get(group.name)))
    if enums := _enums(declaration, earlier).packed():
        groups[_ENUMS] = {_ENUMS: enums}
    return msgpack.packb(list(_Outline(types, first_state, groups)))


def _names(group: Group, earlier: _Names | None) -> _Names:
    names: _Names = dict.fromkeys(group.parts)
    if earlier is not None:
        for name, default in group.packed_defaults().items():
            if name not in earlier or earlier[name] is not None:
                names[name] = default
    return names


def shift_of_enums(declaration: Declaration, earlier: bytes) -> str:
    """What has shifted since the outline ``earlier``, and the way on.  Empty if nothing has."""
    return _enums(declaration, earlier).shift()


def require_same_defaults(declaration: Declaration, earlier: bytes) -> None:
    """And the same values of enums.  Raises ValueError."""
    if shift := shift_of_enums(declaration, earlier):
        raise ValueError(shift)
    outline = _outline_in(earlier)
    for name, value in snapshots.read(declaration.name, declaration.attributes, [outline.first_state]).items():
        attribute = declaration.attributes[name]
        if not attribute.is_default(value):
            raise ValueError(
                f"the default of {attribute.title} was {value!r:.200}, and the log begins with that state. Put it "
                f"back, and set the new value in a command or in switch_version"
            )
    for group in _groups(declaration):
        _require_no_renaming(group, outline.groups.get(group.name, {}))
        for name, default in group.packed_defaults().items():
            first = outline.groups.get(group.name, {}).get(name)
            if first is not None and first != default and not _means(first, group, name):
                raise ValueError(
                    f"{group.name} got {name} with the default {unpacked(first)!r:.200}, which is what older data "
                    f"means. Put it back, and pass the new value where you need it"
                )


def _require_no_renaming(group: Group, earlier: _Names) -> None:
    """A stored argument that had its default would be passed over, and get the default of the new name."""
    lost, gained = earlier.keys() - group.parts.keys(), group.parts.keys() - earlier.keys()
    if lost and gained and group.name.endswith("()"):
        raise ValueError(
            f"{group.name} has lost the parameter {min(lost)} and gained {min(gained)}, which may change what logged "
            f"calls mean. Keep the old parameter, or remove it in a release of its own"
        )


def _means(first: bytes, group: Group, name: str) -> bool:
    """Is that the present default?  Its bytes differ if it is a record that has gained a field."""
    try:
        return are_alike(group.parts[name].structure(unpacked(first), None), group.defaults[name])
    except Exception:  # The decoders raise many kinds.
        return False
