"""The changes of a deploy: those that the manual allows, and the everyday ones that it forbids.

Each may also be drawn in reverse, so "add a field" removes one too, and "loosen an annotation" tightens one.
"""

import enum
from collections.abc import Callable
from typing import NamedTuple

from tests.deploys import model
from tests.deploys.model import COMPUTED, PARAMETER, SPARE, STATE, Type


class Excuse(enum.IntEnum):
    """What a change explains in its attribute."""

    NOTHING = 0
    SKIPPING = 1
    """A check may skip the attribute, but ``verify`` still compares the member."""
    CONVERSION = 2


class Change(NamedTuple):
    apply: Callable | None = None
    """Gets a type and its mark, and returns the changed type, or None.  A change of methods is in ``source``."""
    allowed: tuple[str, ...] = ()
    """The places in which the manual allows it.  No node refuses a changed result."""
    is_reversible: bool = False
    """Is the reverse allowed too?"""
    converts: bool = False
    """Do commands then make values of another class?"""
    weight: int = 1


def add_field(prefix):
    def apply(kind, mark):
        if kind.kind not in model.RECORDS:
            return None
        name = f"{prefix}{mark.number}"
        part = Type("str") if prefix == COMPUTED else mark.other
        return kind._replace(names=(*kind.names, name), parts=(*kind.parts, part))

    return apply


def rename_field(kind, _):
    return kind._replace(names=(f"{kind.names[0]}_renamed", *kind.names[1:])) if kind.kind in model.CLASSES else None


def rename_class(kind, _):
    return kind._replace(name=f"Renamed{kind.name}") if kind.kind in (*model.CLASSES, *model.ENUMS) else None


def append_member(kind, _):
    return kind._replace(names=(*kind.names, "D")) if kind.kind in model.ENUMS else None


def rename_member(kind, _):
    return kind._replace(names=("FIRST", *kind.names[1:])) if kind.kind in model.ENUMS else None


def shift_members(kind, _):
    return kind._replace(names=kind.names[::-1]) if kind.kind in model.ENUMS else None


def turn(sources, targets, *, declared=None):
    def apply(kind, mark):
        if kind.kind not in sources or (declared and kind.declared not in declared):
            return None
        style = "" if kind.kind == "defaultdict" else kind.style
        return kind._replace(kind=targets[mark.number % len(targets)], style=style)

    return apply


def declare(*ways):
    def apply(kind, mark):
        return kind._replace(declared=ways[mark.number % len(ways)]) if kind.declared == "exactly" else None

    return apply


def parse_text(kind, _):
    return kind._replace(kind=kind.kind.removesuffix(" as text"))


def make_enum(kind, mark):
    if kind.kind not in ("letter", "Literal"):
        return None
    return Type(("Enum", "StrEnum")[mark.number % 2], name=f"Letter{mark.number}", names=("A", "B", "C"))


def name_tuple(kind, mark):
    if kind.kind != "pair":
        return None
    return kind._replace(kind="NamedTuple", name=f"Pair{mark.number}", names=("field_a", "field_b"))


def strip_records(kind, _):
    """From ``dict[str, Record]`` to a bare ``dict`` of dicts."""
    if kind.kind not in ("dict", "list") or kind.hides_parts or kind.parts[-1].kind not in model.CLASSES:
        return None
    return kind._replace(declared="bare", parts=(*kind.parts[:-1], kind.parts[-1]._replace(kind="dict of fields")))


def restyle(kinds, style):
    return lambda kind, _: kind._replace(style=style) if kind.kind in kinds and not kind.style else None


def conversion(apply, weight=1):
    return Change(apply, (STATE,), is_reversible=True, converts=True, weight=weight)


EVERYWHERE = (STATE, PARAMETER)
ITEMS = (*model.SEQUENCES, *model.SETS)
WRONG = "change a command without a version"

CHANGES = {
    "add a field": Change(add_field(SPARE), EVERYWHERE, weight=4),
    "add a computed field": Change(add_field(COMPUTED)),
    "add a field that old commands set": Change(add_field("added")),
    "rename a field": Change(rename_field),
    "rename a class": Change(rename_class, (STATE,), is_reversible=True, weight=3),
    "change a record's library": Change(turn(model.CLASSES[:4], model.CLASSES[:4]), (STATE,), is_reversible=True),
    "turn a record into a named tuple": conversion(turn(model.CLASSES, ["NamedTuple"])),
    "turn a TypedDict into a dataclass": conversion(turn(["TypedDict"], ["dataclass"])),
    "turn a dict into a record": conversion(turn(["dict of fields"], model.CLASSES)),
    "turn a dict into a TypedDict": Change(turn(["dict of fields"], ["TypedDict"]), (STATE,)),
    "turn records into bare dicts": Change(strip_records, converts=True),
    "append to an enum": Change(append_member, EVERYWHERE),
    "rename an enum's member": Change(rename_member, EVERYWHERE, is_reversible=True),
    "shift an enum's values": Change(shift_members),
    "turn text into an enum": Change(make_enum, converts=True),
    "make optional": Change(lambda kind, _: Type("optional", (kind,)), EVERYWHERE, weight=6),
    "widen to a union": Change(lambda kind, mark: Type("union", (kind, mark.other)), (STATE,), weight=4),
    "widen a Literal": Change(turn(["Literal"], ["letter"]), (STATE,)),
    "widen an int to a float": Change(turn(["int"], ["whole float"]), (STATE,)),
    "loosen an annotation": Change(declare("bare"), (STATE,), is_reversible=True, weight=5),
    "declare as Any": Change(declare("Any"), (STATE,), weight=2),
    "declare a base class": Change(declare("base", "abstract")),
    "wrap an annotation": Change(declare("Annotated", "NewType"), EVERYWHERE, is_reversible=True),
    "change a collection": conversion(turn(ITEMS, ITEMS, declared=["exactly"]), weight=3),
    "change a mapping": Change(turn(model.MAPPINGS, model.MAPPINGS, declared=["exactly"]), converts=True, weight=2),
    "change a mapping, but not its annotation": Change(
        turn(model.MAPPINGS, model.MAPPINGS[:3], declared=["base", "abstract", "Any"]), weight=4
    ),
    "write a factory as a lambda": Change(restyle(["defaultdict"], "lambda")),
    "let a factory make another value": Change(restyle(["defaultdict"], "other value")),
    "parse a text": conversion(parse_text),
    "retype": Change(lambda _, mark: mark.other, converts=True, weight=2),
    "turn a tuple into a named tuple": Change(name_tuple, converts=True),
    "wrap in a list": Change(lambda kind, _: Type("list", (kind,)), converts=True),
    "add an attribute": Change(allowed=EVERYWHERE),
    "add a command": Change(allowed=EVERYWHERE),
    "add a parameter": Change(allowed=EVERYWHERE),
    "add a query": Change(allowed=EVERYWHERE),
    "change a command in a new version": Change(allowed=EVERYWHERE),
    "convert the state in a new version": Change(allowed=EVERYWHERE),
    "rename an attribute": Change(),
    "rename a command": Change(),
    "rename a parameter": Change(),
    "change a default": Change(),
    WRONG: Change(weight=0),
}
VERSIONED = frozenset({"change a command in a new version", "convert the state in a new version"})


class Inapplicable(Exception):
    """A mark does not suit its bearer, or a version of the program would be invalid."""


def slot_in(slot, *, is_new):
    """As one version has it.  Raises Inapplicable."""
    has_change = slot.mark and slot.mark.is_reversed != is_new
    edits = frozenset([slot.mark.change] if has_change else [])
    result = slot._replace(type=type_in(slot.type, is_new=is_new), edits=edits, mark=None)
    if not model.is_supported(result):
        raise Inapplicable
    return result


def type_in(kind, *, is_new):
    result = kind._replace(parts=tuple(type_in(part, is_new=is_new) for part in kind.parts), mark=None)
    if kind.mark is None or kind.mark.is_reversed == is_new:
        return result
    changed = CHANGES[kind.mark.change].apply(result, kind.mark)
    if changed in (None, result):
        raise Inapplicable
    return changed


def marks_of(slot):
    return [each.mark for each in (slot, *dict(slot.type.walk()).values()) if each.mark]


def is_allowed(slot):
    """Does the manual promise that a node accepts all changes of this slot?"""
    for mark in marks_of(slot):
        change = CHANGES[mark.change]
        if not change.allowed or (mark.is_reversed and not change.is_reversible):
            return False
        if any(place in slot.places and place not in change.allowed for place in EVERYWHERE):
            return False
        if mark.change == "add a field" and PARAMETER in slot.places and _needs_code(mark.other):
            return False
    if _changes_factory(slot.type):
        return False
    return all(_is_declared_alone(slot.type, path) for path, kind in slot.type.walk() if kind.mark)


def _needs_code(kind):
    """A new field of an argument needs a constant default, or a factory like ``list``."""
    return kind.kind == "bytearray" or (bool(kind.parts) and kind.kind not in ("list", "dict"))


def _changes_factory(root):
    """That of an attribute is a part of its default."""
    old, new = (type_in(root, is_new=is_new) for is_new in (False, True))
    if not old.kind == new.kind == "defaultdict":
        return False
    if model.has_lambda(old) or model.has_lambda(new):
        return model.has_lambda(old) != model.has_lambda(new)
    return old.parts[1].kind in model.FACTORIES and old.parts[1].kind != new.parts[1].kind


def _is_declared_alone(root, path):
    """A restore finds a class's successor by the annotation, so not behind ``Any``, nor among several in a union."""
    around = [root.at(path[:length]) for length in range(len(path))]
    versions = [type_in(each, is_new=is_new) for each in around for is_new in (False, True)]
    return root.at(path).declared != "Any" and not any(each.hides_parts or each.kind == "union" for each in versions)


def excuse_of(slot):
    stored = [kind for _, kind in slot.type.walk() if STATE in slot.places]
    excuses = [_excuse_of_type(kind) for kind in stored if kind.mark]
    if any(kind.kind == "defaultdict" and _changes_constructor(kind.parts[1]) for kind in stored):
        excuses.append(Excuse.SKIPPING)
    return max(excuses, default=Excuse.NOTHING)


def _changes_constructor(made):
    """That of a computed field calls a function, so only the other version hides what the factory makes."""
    if made.mark and made.mark.change == "add a computed field":
        return True
    return made.kind not in model.COLLECTIONS and any(map(_changes_constructor, made.parts))


def _excuse_of_type(kind):
    if CHANGES[kind.mark.change].converts:
        return Excuse.CONVERSION
    old = type_in(kind, is_new=False)
    new = type_in(kind, is_new=True)
    kinds = {old.kind, new.kind}
    if (
        "defaultdict" in kinds
        and kinds <= {*model.MAPPINGS}
        and (len(kinds) > 1 or "other value" in (old.style, new.style))
    ):
        return Excuse.SKIPPING
    if old.hides_parts != new.hides_parts and any(each.kind in model.CLASSES for _, each in old.walk()):
        return Excuse.CONVERSION  # The dicts in a bare ``dict`` would become records.
    return Excuse.NOTHING


def united(old, new):
    """The type that a refusal advises: a union of the old and the new one, wherever they differ."""
    if model.class_of(old) == model.class_of(new) and len(old.parts) == len(new.parts):
        return new._replace(parts=tuple(map(united, old.parts, new.parts)))
    if old.kind in model.UNIONS:
        return old
    return new if new.kind in model.UNIONS else Type("migrated", (old, _named_apart(new, old)))


def _named_apart(new, old):
    """One module holds both types, so a class that has changed needs another name."""
    renamed = new._replace(parts=tuple(_named_apart(part, old) for part in new.parts))
    is_taken = new.name and any(each.name == new.name and each != renamed for _, each in old.walk())
    return renamed._replace(name=f"New{new.name}") if is_taken else renamed
