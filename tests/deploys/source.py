"""Writes the two programs of a deploy.  Each has a class ``App``, and ``calls``, which makes a call from a number."""

import re
from typing import NamedTuple

from tests.deploys import changes, model
from tests.deploys.changes import VERSIONED, WRONG, Excuse, Inapplicable
from tests.deploys.model import PARAMETER, RESULT, SPARE, STATE
from tests.deploys.spelling import annotation, block, definitions, edit, for_pydantic, value

OLD, NEW = "old", "new"

MODULES = ("re", "attrs", "pydantic", "trio_raft")
NAMES = {
    "collections": "Counter OrderedDict defaultdict deque",
    "collections.abc": "Mapping Sequence",
    "dataclasses": "dataclass field",
    "datetime": "UTC date datetime time timedelta",
    "decimal": "Decimal",
    "enum": "Enum IntEnum StrEnum",
    "fractions": "Fraction",
    "ipaddress": "IPv4Address",
    "pathlib": "Path",
    "typing": "Annotated Any Literal NamedTuple NewType",
    "typing_extensions": "TypedDict",
    "uuid": "UUID",
    "tests.deploys.values": "text_of",
}
OF_ATTRIBUTES = VERSIONED | {"add an attribute", "rename an attribute", "change a default"}


class Case(NamedTuple):
    """All that a trial needs to know of a deploy.  It survives JSON."""

    sources: dict[str, str]
    lone_steps: tuple
    rolling_steps: tuple
    is_allowed: bool
    """Does the manual allow all its changes?"""
    changes_calls: bool
    changes_results: bool
    converted: list[str]
    """The attributes whose values a restore may convert."""
    skippable: list[str]
    """Those, and the others that a check may skip."""
    unshared: list[str]
    """The attributes and fields that only one version has."""


def case_of(deploy):
    """Raises Inapplicable."""
    old, new = versions_of(deploy)
    excuses = {slot.name: changes.excuse_of(slot) for slot in deploy.slots}
    retyped = {place for one, other in zip(old, new, strict=True) if one.type != other.type for place in one.places}
    return Case(
        sources={OLD: _program(old, new, deploy.is_database), NEW: _program(new, old, deploy.is_database)},
        lone_steps=deploy.lone_steps,
        rolling_steps=deploy.rolling_steps,
        is_allowed=all(map(changes.is_allowed, deploy.slots)),
        changes_calls=PARAMETER in retyped or any(slot.mark for slot in deploy.slots),
        changes_results=RESULT in retyped,
        converted=[name for name, excuse in excuses.items() if excuse is Excuse.CONVERSION],
        skippable=[name for name, excuse in excuses.items() if excuse],
        unshared=sorted(_names_in(old) ^ _names_in(new)),
    )


def versions_of(deploy):
    """The slots of the old version, and those of the new one.  Raises Inapplicable."""
    old = [changes.slot_in(slot, is_new=False) for slot in deploy.slots]
    new = [changes.slot_in(slot, is_new=True) for slot in deploy.slots]
    if any(slot.edits & VERSIONED for slot in old):
        raise Inapplicable
    if any(slot.edits & OF_ATTRIBUTES and STATE not in slot.places for slot in old + new):
        raise Inapplicable
    return old, [*map(_as_advised, old, new)] if deploy.follows_advice else new


def _as_advised(old, new):
    if old.type == new.type or STATE not in old.places:
        return new
    return new._replace(
        type=changes.united(old.type, new.type), edits=new.edits | {"convert the state in a new version"}
    )


def _as_sent(kind):
    """The advice is about the state.  In a call, a key cannot be a union, so it keeps its old type."""
    parts = tuple(map(_as_sent, kind.parts))
    if kind.kind == "dict" and parts[0].kind == "migrated":
        parts = parts[0].parts[0], parts[1]
    return kind._replace(parts=parts)


def _names_in(slots):
    records = [kind for slot in slots for _, kind in slot.type.walk() if kind.kind in model.RECORDS]
    tally = ["tally"] if _shares(slots) else []
    return {*map(_attribute_of, slots), *(name for kind in records for name in kind.names), *tally}


def _attribute_of(slot):
    return f"{slot.name}_renamed" if "rename an attribute" in slot.edits else slot.name


def _shares(slots):
    return any(kind.style == "shares" for slot in slots for _, kind in slot.type.walk())


def _program(slots, twins, is_database):
    writers = [(TableWriter if is_database else SlotWriter)(*each) for each in zip(slots, twins, strict=True)]
    body = _database(slots) if is_database else _state(slots, writers)
    methods = [method for writer in writers for method in writer.methods()]
    base = "ReplicatedSQLite" if is_database else "Replicated"
    parts = [
        *dict.fromkeys(each for slot in slots for each in definitions(for_pydantic(slot.type))),
        block(f"class App(trio_raft.{base}):", [*body, *methods]),
        block("calls = {", [call for writer in writers for call in writer.calls()]) + "\n}",
    ]
    text = "\n\n".join(parts)
    return "\n".join([*_imports(text), "", text, ""])


def _imports(text):
    words = set(re.findall(r"\w+", text))
    yield from (f"import {module}" for module in MODULES if module in words)
    for module, names in NAMES.items():
        if used := [name for name in names.split() if name in words]:
            yield f"from {module} import {', '.join(used)}"


def _state(slots, writers):
    if any(slot.edits & VERSIONED for slot in slots):
        yield "state_version = 2"
    if _shares(slots):
        yield "tally: list[list[int]] = [[0]]"
    for writer in writers:
        yield from writer.attributes()
    if conversions := [line for writer in writers for line in writer.conversion()]:
        yield block("\ndef switch_version(self, entry):", ["n = 2", *conversions])


def _database(slots):
    tables = " ".join(f"create table {slot.name} (key integer primary key, value text);" for slot in slots)
    yield f"migrations = [{tables!r}]"
    rows = ", ".join(f"'{slot.name}': dict(self.db.execute('select key, value from {slot.name}'))" for slot in slots)
    yield _method("query", "tables(self) -> dict[str, dict[int, str]]", [f"return {{{rows}}}"])


def _method(decorator, signature, statements):
    return block(f"\n@trio_raft.{decorator}\ndef {signature}:", statements)


class SlotWriter:
    """Writes an attribute, and the commands that create, change and delete its values."""

    def __init__(self, slot, twin):
        """``twin``: the same slot in the other version."""
        self._slot = slot
        self._twin = twin
        self._type = slot.type
        self._sent = _as_sent(slot.type)
        self._target = f"self.{_attribute_of(slot)}"
        self._is_keyed = slot.is_keyed or STATE not in slot.places
        self._put = f"store_{slot.name}" if "rename a command" in slot.edits else f"put_{slot.name}"

    def attributes(self):
        slot = self._slot
        declared = annotation(self._type) if STATE in slot.places else "str"
        is_changed = "change a default" in slot.edits
        default = value(self._type, "1" if is_changed else "0")
        if self._is_keyed:
            declared = f"dict[int, {declared}]"
            default = f"{{7: {default}}}" if is_changed else "{}"
        yield f"{_attribute_of(slot)}: {declared} = {default}"
        if "add an attribute" in slot.edits:
            yield f"{SPARE}_{slot.name}: {declared} = {default}"

    def conversion(self):
        if "convert the state in a new version" in self._slot.edits:
            yield from self._store(value(self._type, "n"))

    def methods(self):
        slot = self._slot
        yield self._put_method(self._put)
        yield _method("command", f"edit_{slot.name}(self, n: int) -> None", self._edit())
        yield _method("command", f"drop_{slot.name}(self, n: int) -> None", self._drop())
        if "add a command" in slot.edits:
            yield self._put_method(f"also_{self._put}")
        if "add a query" in slot.edits:
            yield _method("query", f"has_{slot.name}(self) -> bool", ["return True"])

    def calls(self):
        """The first argument stands for the machine, whose version some values depend on."""
        slot = self._slot
        arguments = f"n, {value(self._sent, 'n')}" if PARAMETER in slot.places else "n"
        put = f"App.{self._put}({arguments})"
        if "add a command" in slot.edits:
            put = f"App.also_{self._put}({arguments}) if n > 2 else {put}"
        if "add a parameter" in slot.edits:
            put = f"App.{self._put}({arguments}, urgent=n > 2)"
        yield f"'put {slot.name}': lambda self, n: {put},"
        for verb in "edit", "drop":
            yield f"'{verb} {slot.name}': lambda self, n: App.{verb}_{slot.name}(n),"

    def _put_method(self, name):
        slot = self._slot
        is_renamed = "rename a parameter" in slot.edits
        parameters = ["self", "number: int" if is_renamed else "n: int"]
        statements = ["n = number"] if is_renamed else []
        if WRONG in slot.edits:
            statements.append("n += 1")
        if "change a command in a new version" in slot.edits:
            statements.append("n += 0 if self.entry.version < 2 else 1")
        if PARAMETER in slot.places:
            default = " = None" if self._type.kind == "optional" else ""
            parameters.append(f"value: {annotation(self._sent)}{default}")
        else:
            statements.append(f"value = {value(self._type, 'n')}")
        if "add a parameter" in slot.edits:
            parameters.append("urgent: bool = False")
        statements += self._store("value" if STATE in slot.places else self._as_text())
        statements += ["return value"] if RESULT in slot.places else []
        result = annotation(self._sent) if RESULT in slot.places else "None"
        return _method("command", f"{name}({', '.join(parameters)}) -> {result}", statements)

    def _as_text(self):
        return "text_of(value)" if PARAMETER in self._slot.places else "str(n)"

    @property
    def _is_filled_in_place(self):
        """An attribute that is a mapping keeps its default's factory."""
        return self._type.kind in model.MAPPINGS and self._twin.type.kind in model.MAPPINGS

    def _store(self, expression):
        if self._is_keyed:
            return [f"{self._target}[n % 4] = {expression}"]
        if self._is_filled_in_place:
            return [block(f"for key, item in {expression}.items():", [f"{self._target}[key] = item"])]
        if self._type.kind == "defaultdict":
            return [f"{self._target}.clear()", f"{self._target}.update({expression})"]
        return [f"{self._target} = {expression}"]

    def _edit(self):
        if STATE not in self._slot.places:
            return self._store("'edited'")
        statement = edit("each" if self._is_keyed else self._target, self._type, self._twin.type)
        if statement is None:
            return []
        return [block(f"for each in {self._target}.values():", [statement]) if self._is_keyed else statement]

    def _drop(self):
        if self._is_keyed:
            return [f"{self._target}.pop(n % 4, None)"]
        if self._is_filled_in_place:
            return [f"{self._target}.pop({value(self._type.parts[0], 'n')}, None)"]
        return self._store(value(self._type, "0"))


class TableWriter(SlotWriter):
    def _store(self, expression):
        return [f"self.db.execute('replace into {self._slot.name} (key, value) values (?, ?)', (n % 4, {expression}))"]

    def _drop(self):
        return [f"self.db.execute('delete from {self._slot.name} where key = ?', (n % 4,))"]
