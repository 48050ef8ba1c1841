"""The one list of exceptions to the rules.  Each is rare, would need a mechanism of its own, and is documented.

No exception excuses a deploy that works on the last release.
"""

import re
from collections.abc import Callable
from typing import NamedTuple

from tests.deploys import model
from tests.deploys.changes import marks_of, type_in
from tests.deploys.model import SEQUENCES, SETS, STATE, class_of
from tests.deploys.source import case_of, versions_of
from tests.deploys.trial import REPAIRED, Fault

PRIMITIVES = ("int", "float", "str", "bytes")

TEXTS = ("str", "Literal", "letter", "StrEnum", "Decimal as text", "date as text", "Path as text")
LISTS = (*SEQUENCES, "pair")
DICTS = (*model.MAPPINGS, "TypedDict", "dict of fields")
ENCODINGS = (
    {*TEXTS, "Enum", "Decimal", "Path", "IPv4Address", "date", "time", "timedelta", "datetime", "naive datetime"},
    {"bytes", "bytearray", "UUID"},
    {"int", "large int", "float", "whole float", "IntEnum"},
    {*LISTS, *SETS, "Fraction", "Pattern"},
    {*DICTS, *model.CLASSES},
)
"""The kinds that are stored as a text, as bytes, as a number, as a list and as a map."""


class Known(NamedTuple):
    name: str
    reference: str
    """Words of its sentence in the manual, or in the docstring of a module."""
    faults: tuple[Fault, ...] = ()
    """Those that it excuses.  None, if the generator does not draw the case, or sees a changed behaviour in it."""
    applies: Callable | None = None
    """Gets the deploy and the fault's detail."""


def edits_records(deploy, _):
    return "'edit'" in repr(deploy.rolling_steps)


def changes_a_factory(deploy, _):
    return any(mark.change == "let a factory make another value" for slot in deploy.slots for mark in marks_of(slot))


def changes_a_complex_factory(deploy, _):
    kinds = [kind for slots in versions_of(deploy) for slot in slots for _, kind in slot.type.walk()]
    made = [kind.parts[1] for kind in kinds if kind.style == "other value"]
    return any(part.kind == "complex" for kind in made for _, part in kind.walk())


def has_run_with_another_default(deploy, detail):
    is_for_default = any(_refuses_default(slot, detail) for slot in deploy.slots) or "which gives the factory" in detail
    return REPAIRED in detail and is_for_default


def lacks_a_hidden_class(deploy, detail):
    kinds = [kind for slots in versions_of(deploy) for slot in slots for _, kind in slot.type.walk()]
    hidden = {part.name for kind in kinds if kind.hides_parts for _, part in kind.walk()}
    lack = "the snapshot has an object of the class '{0}'|restoring snapshot .* which {0} does not have"
    return any(re.search(lack.format(name), detail) for name in hidden)


def orders_a_set(deploy, _):
    """On the way there, or on the way back."""
    stored = [kind for slot in deploy.slots if STATE in slot.places for _, kind in slot.type.walk()]
    return any(kinds & {*SETS} and kinds & {*SEQUENCES} for kinds in map(_kinds_of, stored))


def shifts_a_hidden_enum(deploy, _):
    stored = [kind for slot in deploy.slots if STATE in slot.places for _, kind in slot.type.walk()]
    hiding = [kind for kind in stored for is_new in (False, True) if type_in(kind, is_new=is_new).hides_parts]
    hidden = [part for kind in hiding for _, part in kind.walk()]
    return any(kind.mark and kind.mark.change == "shift an enum's values" for kind in hidden)


def hides_a_default(deploy, detail):
    def hidden(slot):
        return [path for path, kind in slot.type.walk() if kind.hides_parts]

    return any(
        _refuses_default(old, detail)
        for old, new in zip(*versions_of(deploy), strict=True)
        if hidden(old) != hidden(new)
    )


def adds_a_typed_dict(deploy, detail):
    added = [mark.other for slot in deploy.slots for mark in marks_of(slot) if mark.change == "add a field"]
    has_one = any(part.kind == "TypedDict" for kind in added for _, part in kind.walk())
    return has_one and "may give each member another default" in detail


def blurs_a_default(deploy, detail):
    """As from ``Decimal`` to ``Decimal | str``, of which either may have written the stored default."""
    refused = [slot for slot in deploy.slots if not slot.is_keyed and _refuses_default(slot, detail)]
    marked = [kind for slot in refused for _, kind in slot.type.walk() if kind.mark]
    widened = [kind for kind in marked if kind.mark.change == "widen to a union" and class_of(kind) not in PRIMITIVES]
    return any({kind.kind, kind.mark.other.kind} <= alike for kind in widened for alike in ENCODINGS)


def _refuses_default(slot, detail):
    return re.search(rf"the default of App.{slot.name} was|the stored App.{slot.name} does not fit its type, ", detail)


def mixes_kinds(deploy, detail):
    """Beside a converted attribute."""
    skipped = [slot for slot in deploy.slots if f"App.{slot.name}" in detail]
    return case_of(deploy).converted and all(STATE in slot.places and _is_mixed([slot.type]) for slot in skipped)


def _is_mixed(kinds):
    """Has this place, or one below it, two kinds of value of which a deploy could turn one into the other?"""
    kinds = [each for kind in kinds for each in (kind.parts if kind.kind in model.UNIONS else [kind])]
    names = {kind.kind for kind in kinds}
    others = {*model.LEAVES, *model.ENUMS} - {*TEXTS, "int", "bool", "float", "whole float"}
    families = (DICTS, model.CLASSES), (LISTS, SETS, model.CLASSES), (TEXTS, *([each] for each in others))
    if any(sum(not names.isdisjoint(sort) for sort in family) > 1 for family in families):
        return True
    parts = [each for kind in kinds for each in _placed_parts(kind)]
    return any(_is_mixed([part for at, part in parts if at == place]) for place in dict(parts))


def _placed_parts(kind):
    """A dict's keys have the same place as a list's items."""
    if kind.kind in model.CLASSES:
        return zip(kind.names, kind.parts, strict=True)
    if kind.kind in model.RECORDS:
        return [(0, model.Type("str")), *((1, part) for part in kind.parts)]
    return enumerate(kind.parts) if kind.kind in model.MAPPINGS else [(0, part) for part in kind.parts]


def replays_another_library(deploy, detail):
    """A model's call has the set of its given fields, for which other records have no place."""
    sent = [kind for slot in deploy.slots if model.PARAMETER in slot.places for _, kind in slot.type.walk()]
    changed = [kind for kind in sent if len(_kinds_of(kind) & {*model.CLASSES}) == 2]
    return any(re.search(rf"failed on entry .* which {kind.name} does not have", detail) for kind in changed)


def _kinds_of(kind):
    """In both versions."""
    return {type_in(kind, is_new=is_new).kind for is_new in (False, True)}


def unites_like_collections(deploy, detail):
    kinds = [kind for slots in versions_of(deploy) for slot in slots for _, kind in slot.type.walk()]
    unions = [{*map(class_of, kind.parts)} for kind in kinds if kind.kind in model.UNIONS]
    are_alike = any(each == {"list", "deque"} or len(each & {*model.MAPPINGS}) > 1 for each in unions)
    return are_alike and "the members of a union must be of classes with different names" in detail


EXCEPTIONS = [
    Known(
        "the source of a new computed field changes",
        "A new field that a constructor computes",
        (Fault.COMPUTED_DIFFERS,),
        edits_records,
    ),
    Known(
        "a factory makes another value", "If a factory makes another value", (Fault.REPLAY_REFUSED,), changes_a_factory
    ),
    Known(
        "a factory makes another complex", "values both contain a `complex`", (Fault.FENCED,), changes_a_complex_factory
    ),
    Known(
        "a snapshot needs an undeclared class",
        "If you change only a class that no annotation names",
        (Fault.STOPPED_AT_START,),
        lacks_a_hidden_class,
    ),
    Known(
        "a class runs with the leader's state, and closes the way back",
        "a node may refuse the rollback because the default has changed",
        (Fault.STRANDED,),
        has_run_with_another_default,
    ),
    Known("a set becomes a sequence", "Before you turn a set into a sequence", (Fault.ORDER_DIFFERS,), orders_a_set),
    Known(
        "only unused members of an undeclared enum shift",
        "even if your data holds none of the changed values",
        (Fault.FENCED, Fault.REPLAY_REFUSED),
        shifts_a_hidden_enum,
    ),
    Known(
        "an annotation no longer tells the class of a default",
        "If an annotation becomes `Any`",
        (Fault.CHANGE_REFUSED,),
        hides_a_default,
    ),
    Known(
        "the factory of a new field calls a TypedDict",
        "a module or your `TypedDict` class",
        (Fault.CHANGE_REFUSED,),
        adds_a_typed_dict,
    ),
    Known(
        "two members of a new union can read a default",
        "A new union is refused if its stored default is ambiguous",
        (Fault.CHANGE_REFUSED,),
        blurs_a_default,
    ),
    Known(
        "a union has a deque and a list, or two dicts",
        "In an attribute's union",
        (Fault.CRASH,),
        unites_like_collections,
    ),
    Known("an old list looks like a union's value", "the new code misreads that list"),
    Known("an announcement does not tell all that a decoder refuses", "The leader misses a few changes of type"),
    Known("a tuple becomes a named tuple", "A named tuple is a record"),
    Known("a new computed field counts for a hash", "If the new field counts for the record's `hash()`"),
    Known("a constructor sets an undeclared attribute", "a deleted undeclared attribute may return"),
    Known("a constructor makes a lock and a shared part", "a restore may replace them with copies"),
    Known("one place has values of several kinds", "if it mixes kinds", (Fault.NEEDLESS_SKIP,), mixes_kinds),
    Known("a type of another kind converts no value", "if you retype it while its values are all `None`"),
    Known(
        "an old call does not fit a type with the same outline",
        "a start may fail with `StateMachineError` when it replays an old call",
        (Fault.STOPPED_AT_START,),
        replays_another_library,
    ),
    Known("a class has very many fields", "more than about 150 fields"),
]


def exception_for(deploy, fault, detail):
    return next((each for each in EXCEPTIONS if fault in each.faults and each.applies(deploy, detail)), None)
