"""A vocabulary: the names that a type of commands can decode, as plain data that another server can check against.

It is a list of terms.  The first describes the command, and terms refer to each other by position::

    ["any"]                                   nothing is checked
    ["primitive", name]                       exactly this type
    ["union", {name: term}]
    ["class", name, {field: term}, required, {field that the constructor does not take: term}]
    ["methods", {method: [{parameter: term}, required]}]     see ``method_calls.py``
    ["values", name, values]                  an enum or a Literal
    ["flags", name, bits]
    ["list", term]   ["tuple", terms]   ["dict", term of keys, term of items]

House rule: ``Vocabulary`` objects only to what the decoder (``shapes.py``) would stop at.  It accepts a kind of term
that it does not know, because a later version may have written it.
"""

import enum
import reprlib
from collections.abc import Iterable, Mapping
from contextlib import suppress
from typing import Any, Literal, get_args

from trio_raft._values import classes
from trio_raft._values.defaults import varying_defaults
from trio_raft._values.hints import Hint, Resolver
from trio_raft._values.library import library_shape
from trio_raft._values.method_calls import Signature, are_method_calls
from trio_raft._values.plain import BULK, PRIMITIVES, SCALARS, has_plain_values
from trio_raft._values.records import OTHER_ATTRIBUTES

Term = list[Any]

_ANY: Term = ["any"]


class Lack(Exception):
    """The text continues a sentence that begins with "the command"."""


class Vocabulary:
    """Checks the plain data of commands against the terms of a type."""

    def __init__(self, terms: list[Term]) -> None:
        self.terms = terms

    @classmethod
    def of(cls, kind: Any, *, is_state: bool = False) -> "Vocabulary":
        """That of a type of commands, or of an attribute."""
        return cls(Describer(kind, is_state=is_state).terms)

    def lack(self, plain: Any) -> str:
        """Why the type cannot decode this command, as the text of a ``Lack``; empty if nothing is found."""
        try:
            # The terms may come from another server.  If they are malformed, they say nothing.
            with suppress(TypeError, ValueError, LookupError, AttributeError, RecursionError):
                self._check(0, plain, "")
        except Lack as lack:
            return str(lack)
        return ""

    def _check(self, term: int, plain: Any, place: str) -> None:  # noqa: C901  # one case for each kind of term
        """``place``: the innermost field, as `` in Class.field``."""
        kind = classes.type_of(plain)
        match self.terms[term]:
            case ["primitive", name] if kind.__name__ == name:
                pass
            case ["union", members] if kind is list and len(plain) == 2 and plain[0].__class__ is str:
                self._check_member(members, plain[0], plain[1], place)
            case ["union", members] if kind in PRIMITIVES and kind.__name__ in members:
                self._check(members[kind.__name__], plain, place)
            case ["class", name, fields, required, derived] if kind is dict:
                self._check_fields(name, fields, plain, required)
                if OTHER_ATTRIBUTES in plain:
                    self._check_fields(name, fields | derived, plain[OTHER_ATTRIBUTES], ())
            case ["methods", methods] if kind is list:
                self._check_call(methods, *plain)
            case ["values", name, values] if plain not in values:
                raise Lack(f"has the {name} {reprlib.repr(plain[0] if kind is list else plain)}{place}")
            case ["flags", name, bits] if plain > 0 and plain & ~bits:
                raise Lack(f"has the {name} {plain & ~bits}{place}")
            case ["list", item] if kind is list:
                self._check_all(item, plain, place)
            case ["tuple", items] if kind is list and len(plain) == len(items):
                for item, each in zip(items, plain, strict=True):
                    self._check(item, each, place)
            case ["dict", key, item] if kind is dict:
                self._check_all(key, plain.keys(), place)
                self._check_all(item, plain.values(), place)
            case ["primitive" | "union" | "class" | "list" | "tuple" | "dict" | "methods", *_]:
                raise Lack(f"has a value of another type{place}")
            case _:
                pass

    def _check_member(self, members: dict[str, int], name: str, plain: Any, place: str) -> None:
        if name not in members:
            raise Lack(f"has the class {_shown(name)}{place}")
        self._check(members[name], plain, place)

    def _check_call(self, methods: dict[str, Any], method: str, arguments: dict[Any, Any]) -> None:
        if method not in methods:
            raise Lack(f"calls the new method {_shown(method)}")
        parameters, required = methods[method]
        given = {key.decode() if key.__class__ is bytes else key: item for key, item in arguments.items()}
        for name, item in given.items():
            if name in parameters:
                self._check(parameters[name], item, f" in {method}.{name}")
            elif name in arguments:
                raise Lack(f"uses the new parameter {_shown(name)} of {method}")
        for name in required:
            if name not in given:
                raise Lack(f"lacks the required parameter {_shown(name)} of {method}")

    def _check_fields(self, name: str, fields: dict[str, int], plain: dict[Any, Any], required: Iterable[str]) -> None:
        for field, item in plain.items():
            if field.__class__ is str:  # Other keys stand for what has no declared type.
                if field not in fields:
                    raise Lack(f"has the field {_shown(field)} of {name}")
                self._check(fields[field], item, f" in {name}.{field}")
        for field in required:
            if field not in plain:
                raise Lack(f"lacks the required field {_shown(field)} of {name}")

    def _check_all(self, term: int, items: Any, place: str) -> None:
        if len(items) > BULK and self._depends_only_on_type(term):
            # The bound on a command's steps counts little for these, so one of each type stands for all.
            items = dict(zip(map(classes.type_of, items), items, strict=True)).values()
        for item in items:
            self._check(term, item, place)

    def _depends_only_on_type(self, term: int) -> bool:
        kind, *details = self.terms[term]
        if kind == "union":
            return all(self.terms[member][0] == "primitive" for member in details[0].values())
        return kind in ("any", "primitive")


def _shown(name: str) -> str:
    return repr(name[:200])


class Describer(Resolver):
    """Makes the terms of a type.  It takes the same turns as ``Shapes``."""

    def __init__(self, kind: Any, *, is_state: bool = False) -> None:
        super().__init__()
        self.takes_stand_ins = is_state
        self.terms: list[Term] = []
        self._positions: list[tuple[list[Hint], int]] = []
        """No dict, because annotations need not be hashable."""
        hints = self.members(Hint(kind))
        self.terms.append(_ANY)
        # A single class of commands is a union of one.
        is_named = classes.is_record(hints[0].origin) or classes.is_typed_dict(hints[0].origin)
        self.terms[0] = self._term(hints, is_named=is_named)

    def _of(self, hint: Hint) -> int:
        hints = self.members(hint)
        position = next((position for each, position in self._positions if each == hints), None)
        if position is None:
            position = self._add(_ANY)  # Before its parts, which may refer back to it.
            self._positions.append((hints, position))
            self.terms[position] = self._term(hints)
        return position

    def _add(self, term: Term) -> int:
        self.terms.append(term)
        return len(self.terms) - 1

    def _term(self, hints: list[Hint], *, is_named: bool = False) -> Term:
        if any(each.kind in (Any, object) for each in hints):
            return _ANY
        if len(hints) == 1 and hints[0].origin is not Literal and not is_named:
            return self._single(hints[0])
        members = {_tag(each.origin): self._of(each) for each in hints if each.origin is not Literal}
        literals = [value for each in hints if each.origin is Literal for value in get_args(each.kind)]
        for kind in dict.fromkeys(map(classes.type_of, literals)):
            if kind.__name__ not in members:
                values = [value for value in literals if type(value) is kind]
                is_plain = kind in PRIMITIVES and (kind is not int or all(abs(each) < 1 << 63 for each in values))
                members[kind.__name__] = self._add(["values", "value", values]) if is_plain else self._of(Hint(kind))
        return ["union", members] if is_named or len(members) > 1 else self.terms[next(iter(members.values()))]

    def _single(self, hint: Hint) -> Term:
        kind, arguments = hint.origin, hint.arguments
        if kind in PRIMITIVES:
            return ["primitive", kind.__name__]
        if kind in SCALARS or library_shape(kind):
            return _ANY
        if isinstance(kind, enum.EnumType):
            return _enum_term(hint.kind)
        if are_method_calls(kind):
            return ["methods", {name: self._signature(each) for name, each in kind.signatures.items()}]
        if classes.is_typed_dict(kind):
            keys = hint.typed_keys()
            required = [name for name, key in keys.items() if hint.requires(name, key)]
            return ["class", kind.__name__, {name: self._of(key) for name, key in keys.items()}, required, {}]
        if classes.is_record(kind):
            return self._record(hint)
        if kind is tuple and hint.kind is not tuple and get_args(hint.kind)[1:] != (...,):
            return ["tuple", [self._of(argument) for argument in arguments]]
        if kind in (tuple, list, set, frozenset) and arguments:
            return ["list", self._of(arguments[0])]
        if kind in (dict, Mapping) and len(arguments) == 2:
            return ["dict", *map(self._of, arguments)]
        return _ANY

    def _signature(self, signature: Signature) -> list[Any]:
        required = [name for name in signature.parameters if name not in signature.defaults]
        return [{name: self._of(hint) for name, hint in signature.parameters.items()}, required]

    def _record(self, hint: Hint) -> Term:
        kind = hint.origin
        fields = classes.declared_fields(kind)
        given = [field for field in fields if field.parameter]
        # A server does not use a default that may differ from those of the others.
        required = [field.name for field in given if not field.default or field.name in varying_defaults(kind)]
        derived: dict[str, int] = {}
        for field in fields:
            if not field.parameter:
                with suppress(TypeError):  # Then it is sent without a declared type.
                    derived |= self._fields(hint, [field])
        return ["class", kind.__name__, self._fields(hint, given), required, derived]

    def _fields(self, hint: Hint, fields: Iterable[classes.Field]) -> dict[str, int]:
        return {field.name: self._of(hint.field(field.name, field.kind)) for field in fields}


def _tag(kind: Any) -> str:
    return "dict" if kind is Mapping else str(kind.__name__)


def _enum_term(kind: Any) -> Term:
    if not has_plain_values(kind):
        return ["values", kind.__name__, [[name] for name in kind.__members__]]
    values = [member.value for member in kind.__members__.values()]
    if any(type(value) is int and abs(value) >= 1 << 63 for value in values):
        return _ANY  # msgpack could not carry the term.
    if not issubclass(kind, enum.Flag):
        return ["values", kind.__name__, values]
    flags: Any = kind
    # CONFORM, the default of the first Python 3.11 releases, would drop an unknown flag silently.
    return ["flags", kind.__name__, flags._flag_mask_] if flags._boundary_ in (enum.STRICT, enum.CONFORM) else _ANY
