"""The types of the manual's table, and the programs that are made of them.

Each type has one value for each small number.  That of 0 is blank: zero, empty, or a record of such values.  Only that
of ``NOVEL`` needs a union's second member, or an enum's last one.
"""

from typing import NamedTuple

NOVEL = 9

STATE, PARAMETER, RESULT = "state", "parameter", "result"


class Leaf(NamedTuple):
    annotation: str
    value: str
    """An expression, in which ``#`` is the number."""
    is_key: bool = False
    is_sendable: bool = True


LEAVES = {
    "int": Leaf("int", "#", is_key=True),
    "str": Leaf("str", "'x' * #", is_key=True),
    "bool": Leaf("bool", "# % 2 == 1"),
    "float": Leaf("float", "# / 2"),
    "whole float": Leaf("float", "float(#)"),
    "bytes": Leaf("bytes", "b'x' * #", is_key=True),
    "bytearray": Leaf("bytearray", "bytearray(b'x' * #)"),
    "Literal": Leaf("Literal['a', 'b', 'c']", "'abc'[# % 3]"),
    "letter": Leaf("str", "'abc'[# % 3]"),
    "Decimal": Leaf("Decimal", "Decimal(f'{#}.50')", is_key=True),
    "Decimal as text": Leaf("str", "f'{#}.50'", is_key=True),
    "date": Leaf("date", "date(2030, 1, 10 + #)", is_key=True),
    "date as text": Leaf("str", "f'2030-01-{10 + #}'", is_key=True),
    "Path": Leaf("Path", "Path(f'a/{#}')"),
    "Path as text": Leaf("str", "f'a/{#}'"),
    "Fraction": Leaf("Fraction", "Fraction(#, 3)"),
    "UUID": Leaf("UUID", "UUID(int=#)", is_key=True),
    "IPv4Address": Leaf("IPv4Address", "IPv4Address(#)"),
    "time": Leaf("time", "time(#)"),
    "timedelta": Leaf("timedelta", "timedelta(days=#)"),
    "datetime": Leaf("datetime", "datetime(2030, 1, 1, #, tzinfo=UTC)"),
    "Pattern": Leaf("re.Pattern", "re.compile('x' * #)"),
    "naive datetime": Leaf("datetime", "datetime(2030, 1, 1, #)", is_sendable=False),
    "large int": Leaf("int", "# << 70", is_sendable=False),
    "complex": Leaf("complex", "complex(#, #)", is_sendable=False),
    "range": Leaf("range", "range(#)", is_sendable=False),
}
ENUMS = ("Enum", "IntEnum", "StrEnum")
SEQUENCES = ("list", "tuple", "deque")
SETS = ("set", "frozenset")
MAPPINGS = ("dict", "defaultdict", "Counter", "OrderedDict")
COLLECTIONS = (*SEQUENCES, *SETS, *MAPPINGS)
WITH_CONSTRUCTORS = ("dataclass", "attrs", "model")
CLASSES = (*WITH_CONSTRUCTORS, "frozen dataclass", "NamedTuple")
RECORDS = (*CLASSES, "TypedDict", "dict of fields")
UNIONS = ("optional", "union", "migrated")
"""The values of ``migrated`` have its first type before the switch of versions, and its second afterwards."""

FACTORIES = ("int", "str", "float", "bool", "list", "set", "dict", "Counter")
JSON = ("int", "str", "bool", "float", "list", "dict of fields", "optional")

SPARE, COMPUTED = "spare", "computed"
"""How the names begin of fields that no command sets: those that keep their default, and those of the constructor."""


class Mark(NamedTuple):
    """Says that a deploy changes the type or the slot that bears it."""

    change: str
    """A name in ``CHANGES``."""
    other: "Type"
    """For a change that needs a further type."""
    number: int
    """Makes new names unique, and chooses among variants."""
    is_reversed: bool = False
    """Then the old version has the change, and the new one undoes it."""


class Type(NamedTuple):
    kind: str
    parts: tuple["Type", ...] = ()
    """Items; keys and values; fields; or the members of a union."""
    name: str = ""
    names: tuple[str, ...] = ()
    """Of a record's fields, or of an enum's members."""
    declared: str = "exactly"
    """Or another of the ways in ``spelling.annotation``."""
    style: str = ""
    """What a record's constructor does, or how a defaultdict's factory is written."""
    has_defaults: bool = False
    mark: Mark | None = None
    names_factory: bool = False
    """Does the annotation of a defaultdict tell pydantic its factory?"""

    @property
    def hides_parts(self):
        return self.declared in ("bare", "Any") or self.kind == "dict of fields"

    def walk(self, path=()):
        """Yields each type in this one, after its path."""
        yield path, self
        for position, part in enumerate(self.parts):
            yield from part.walk((*path, position))

    def at(self, path):
        return self.parts[path[0]].at(path[1:]) if path else self

    def with_at(self, path, new):
        if not path:
            return new
        first, *rest = path
        return self._replace(parts=with_item(self.parts, first, self.parts[first].with_at(rest, new)))


class Slot(NamedTuple):
    """An attribute or a table, with its commands."""

    name: str
    type: Type
    places: tuple[str, ...]
    """Where the type is declared.  Unless ``STATE`` is among them, the state has the values as text."""
    is_keyed: bool = False
    """Is the attribute a dict of such values?"""
    edits: frozenset[str] = frozenset()
    """The names of the changes of its methods that this version has."""
    mark: Mark | None = None


class Step(NamedTuple):
    action: str
    """A method of ``Trial``."""
    arguments: tuple = ()


class Deploy(NamedTuple):
    slots: tuple[Slot, ...]
    is_database: bool
    lone_steps: tuple[Step, ...]
    rolling_steps: tuple[Step, ...]
    follows_advice: bool = False
    """Does the new version declare unions of the old and the new types, and convert in ``switch_version``?"""


def with_item(items, position, *new):
    return (*items[:position], *new, *items[position + 1 :])


def is_supported(slot):
    """Is it valid Python, and does the manual's table of types allow it?"""
    is_sent = slot.places != (STATE,)
    is_attribute = STATE in slot.places and not slot.is_keyed
    return all(
        _is_valid(each, is_attribute=is_attribute and not path) and (not is_sent or _is_sendable(each))
        for path, each in slot.type.walk()
    )


def _is_valid(kind, *, is_attribute):
    if kind.kind in (*SETS, *MAPPINGS) and not _is_key(kind.parts[0]):
        return False
    if kind.declared in ("bare", "base", "abstract") and kind.kind not in COLLECTIONS:
        return False
    if kind.kind == "Counter":
        return kind.parts[1] == Type("int")
    if kind.kind == "defaultdict":
        return is_attribute or not has_lambda(kind)
    if kind.kind in UNIONS:
        if kind.kind != "optional" and any(each.declared == "Any" for each in kind.parts):
            return False
        classes = {class_of(each) for each in kind.parts}
        if {"list", "tuple"} <= classes or len(classes & {*MAPPINGS}) > 1:
            return all(each.declared == "exactly" for each in (kind, *kind.parts))
        return len(classes) == len(kind.parts) and classes.isdisjoint(UNIONS) and kind.declared != "NewType"
    if kind.kind in RECORDS and kind.kind not in WITH_CONSTRUCTORS:
        unset = (COMPUTED,) if kind.kind in CLASSES else (COMPUTED, SPARE)
        return not kind.style and not any(name.startswith(unset) for name in kind.names)
    return True


def has_lambda(kind):
    """Of a defaultdict."""
    value = kind.parts[1]
    return bool(kind.style) or not (value.kind in FACTORIES or (value.kind in CLASSES and value.has_defaults))


def class_of(kind):
    if kind.kind in LEAVES:
        return "str" if kind.kind == "Literal" else LEAVES[kind.kind].annotation
    return {"pair": "tuple", "dict of fields": "dict", "TypedDict": "dict"}.get(kind.kind, kind.name or kind.kind)


def _is_key(kind):
    if kind.kind in ("pair", "frozen dataclass", "NamedTuple", "optional", "union"):
        return all(map(_is_key, kind.parts))
    return kind.kind in ENUMS or (kind.kind in LEAVES and LEAVES[kind.kind].is_key)


def _is_sendable(kind):
    if kind.kind in LEAVES and not LEAVES[kind.kind].is_sendable:
        return False
    if kind.kind in ("deque", *MAPPINGS[1:]) or kind.style == "shares":
        return False
    if kind.kind == "dict" and (kind.parts[0].parts or kind.parts[0].declared == "Any"):
        return False
    if kind.declared == "abstract":
        return kind.kind in ("list", "dict")
    return not kind.hides_parts or _is_json(kind)


def _is_json(kind):
    is_object = kind.kind == "dict" and kind.parts[0].kind == "str"
    return (is_object or kind.kind in JSON) and all(map(_is_json, kind.parts))
