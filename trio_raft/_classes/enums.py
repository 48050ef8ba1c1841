"""Finds enums whose names and values have shifted since the class last opened its directory.

A member is stored as its value, so its name must keep that value.  If a new member is put before others that ``auto()``
counts, stored values would still decode, but as the wrong members.

The outline (``evolution.py``) describes the stored types (``_values/vocabulary.py``).  An enum continues the earlier
one that stood in the same place of these types, whatever the names of their classes.  If there was none, it continues
the one of the same name.

An enum that no annotation names is in no outline.  A database never checks its values.  From format 4 on, a
``Replicated`` class checks those that occur in its snapshot.  Its digests also depend on the unused values.

Aliases and combinations of flags may move: their values are stored under the names of other members, too.
"""

import enum
from collections.abc import Iterable, Iterator, Mapping
from itertools import pairwise
from typing import Any, NamedTuple, cast

import msgpack

from trio_raft._values.hints import Hint
from trio_raft._values.plain import has_plain_values
from trio_raft._values.vocabulary import Describer, Term

_Values = dict[str, str]
"""An enum's member names, each with the ``repr`` of its value, because msgpack cannot carry every integer."""


class _Noted(NamedTuple):
    """The names and values of one enum, as recorded in the data directory (``evolution.py``)."""

    title: str
    members: _Values
    former: _Values
    """The enum's former member names, with their values, which stored data may still contain."""


class StoredEnums:
    """Compares the enums in a class's stored types with those of its previous version, to find changed values."""

    def __init__(self, kinds: Mapping[str, Any], earlier: bytes | None) -> None:
        """``kinds``: the stored types by name.  ``earlier``: what ``packed`` returned for the previous version."""
        self._enums: list[type[enum.Enum]] = []
        self._terms = {name: _EnumDescriber(kind, self._enums).terms for name, kind in kinds.items()}
        self._earlier: list[list[_Noted]] = [[] for _ in self._enums]
        """For each current enum, the enums of the class's previous version that it corresponds to."""
        if earlier is not None:
            terms, noted = cast("list[Any]", msgpack.unpackb(earlier))
            self._match(terms, [_Noted(*each) for each in noted])

    def _match(self, terms: Mapping[str, list[Term]], noted: list[_Noted]) -> None:
        names = terms.keys() & self._terms.keys()
        for old, new in sorted({pair for name in names for pair in _in_same_place(terms[name], self._terms[name])}):
            self._earlier[new].append(noted[old])
        titles = [kind.__name__ for kind in self._enums]
        for title, earlier in zip(titles, self._earlier, strict=True):
            namesakes = [each for each in noted if each.title == title]
            if not earlier and len(namesakes) == 1 and titles.count(title) == 1:
                earlier.extend(namesakes)

    def packed(self) -> bytes | None:
        """Encode the enums' names and values, for comparison at a later start; None if there is no enum."""
        noted = [_noted(kind, earlier) for kind, earlier in zip(self._enums, self._earlier, strict=True)]
        return msgpack.packb([self._terms, noted]) if noted else None

    def shift(self) -> str:
        """Describe an enum change that would alter the meaning of stored values, with the remedy; empty if none."""
        for kind, earlier in zip(self._enums, self._earlier, strict=True):
            for each in earlier:
                if problem := _moved_member(kind, each) or _doubtful_renaming(kind, each):
                    return problem
        return ""


def _members(kind: type[enum.Enum]) -> _Values:
    """Map each member's name to the ``repr`` of its value, leaving out aliases and combinations of flags."""
    return {member.name: repr(member.value) for member in kind}


def _noted(kind: type[enum.Enum], earlier: Iterable[_Noted]) -> _Noted:
    members = _members(kind)
    values = set(members.values())
    former = {
        name: value
        for each in earlier
        for name, value in (each.former | each.members).items()
        if name not in members and _may_be_stored(kind, value, values)
    }
    return _Noted(kind.__name__, members, former)


def _may_be_stored(kind: type[enum.Enum], value: str, values: set[str]) -> bool:
    """May stored data contain ``value``, if the enum's members now have ``values``?

    A node does not start on data with a value that no member has.  But a ``Flag`` may accept any value.
    """
    return value in values or issubclass(kind, enum.Flag)


def _moved_member(kind: type[enum.Enum], earlier: _Noted) -> str:
    members = _members(kind)
    values = set(members.values())
    before = earlier.former | earlier.members
    taken = set(before.values())
    for name, value in members.items():
        was = before.get(name, value)
        if was != value and (value in taken or _may_be_stored(kind, was, values)):
            return (
                f"{kind.__name__}.{name} had the value {was} and now has {value}, so stored values would change their "
                f"meaning. Give each member its earlier value, as in {name} = {was}, and new members unused ones"
            )
    return ""


def _doubtful_renaming(kind: type[enum.Enum], earlier: _Noted) -> str:
    """Describe an ambiguous renaming of an enum's member, with the remedy; empty if there is none.

    If ``auto()`` numbers A, B, C in place of A, X, nothing tells whether X has become B or C.
    """
    members = _members(kind)
    names = {value: name for name, value in earlier.members.items()}
    kept = [name for name, value in members.items() if value in names]
    if not kept or len(members) == len(names) == len(kept) or not _is_counted(kind):
        return ""
    # A shift moves all later members, so the last one shows it.
    name = kept[-1]
    value = members[name]
    old_name = names[value]
    if kind.__members__.get(old_name) is kind[name] or earlier.former.get(name) == value:
        return ""
    return (
        f"the value {value} was {kind.__name__}.{old_name} and is now {name}, and members were added or removed, so "
        f"stored values may change their meaning. Give each member its earlier value. If {old_name} has become {name}, "
        f"keep the alias {old_name} = {value}, or rename it in a release of its own"
    )


def _is_counted(kind: type[enum.Enum]) -> bool:
    """Could the enum's values follow from the order of its members, as with ``auto()``?"""
    values = [member.value for member in kind]
    if any(type(value) is not int for value in values):
        return False
    return all(
        after == (2 * before if issubclass(kind, enum.Flag) else before + 1) for before, after in pairwise(values)
    )


# ---------------------------------------------------------------------------------------------- places


class _EnumDescriber(Describer):
    """Describes a type, and lists its enums that are stored by value.  Each becomes ``["enum", list position]``."""

    def __init__(self, kind: Any, enums: list[type[enum.Enum]]) -> None:
        self._enums = enums
        super().__init__(kind, is_state=True)

    def _single(self, hint: Hint) -> Term:
        if not isinstance(hint.origin, enum.EnumType) or not has_plain_values(hint.kind):
            return super()._single(hint)
        if hint.kind not in self._enums:
            self._enums.append(hint.kind)
        return ["enum", self._enums.index(hint.kind)]


def _in_same_place(old: list[Term], new: list[Term]) -> Iterator[tuple[int, int]]:
    """Walk an old and a new type in parallel, and yield the list positions of each two enums at the same place."""
    seen = {(0, 0)}
    pending = [(0, 0)]
    while pending:
        one, other = pending.pop()
        if old[one][0] == new[other][0] == "enum":
            yield old[one][1], new[other][1]
        old_parts = _parts(old[one])
        found = {(old_parts[place], part) for place, part in _parts(new[other]).items() if place in old_parts}
        pending.extend(found - seen)
        seen |= found


def _parts(term: Term) -> dict[object, int]:
    """The indexes of the types nested in a type's description, by their place, such as a field's name."""
    match term:
        case ["union", members]:
            return {("class", name): part for name, part in members.items()}
        case ["class", _, fields, _, derived]:
            return {("field", name): part for name, part in (fields | derived).items()}
        case ["methods", methods]:
            return {(method, name): part for method, (given, _) in methods.items() for name, part in given.items()}
        case ["list", item]:
            return {"item": item}
        case ["tuple", items]:
            return dict(enumerate(cast("list[int]", items)))
        case ["dict", key, item]:
            return {"key": key, "value": item}
        case _:
            return {}
