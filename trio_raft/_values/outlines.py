"""An *outline* says where a result is encoded otherwise than under ``Any``, so that no caller misreads it there.

A caller who declares ``Any`` cannot tell the JSON list ``["Order", {"id": 1}]`` from the member of a union, nor a text
from a ``Decimal``.  So a result comes with the *paths* at which its writer's type is no JSON, and the caller refuses it
if one of them leads into a part that its own type declares as ``Any``.  A path has these steps:

    ``[]``, ``[2]``    each item of a collection, or one of a tuple
    ``[|]``            a union's value, which is item 1 behind its tag
    ``*``              each value of a dict
    ``Order.total``    a field of a record or a TypedDict

A caller who declares a list may also take a union's ``["date", "2030-01-01"]`` for one.  Only the value can tell that.

House rule: a caller never refuses the outline of its own type.
"""

import types
from collections import deque
from collections.abc import Callable, Iterable, Iterator, Mapping
from contextlib import suppress
from typing import Any, Literal

from trio_raft._values import classes
from trio_raft._values.hints import Hint, Resolver
from trio_raft._values.plain import PRIMITIVES
from trio_raft._values.sql_rows import is_row_class

MAX_PARTS = 500
"""How many parts of a type are looked at, the outermost first."""

MAX_PATHS = 32
"""The most paths in an outline, the shortest first.  Each result carries them."""

Path = tuple[str, ...]

_TAGGED = "[|]"


class Outline:
    """The outline of one declared type, which must have a shape."""

    def __init__(self, kind: Any) -> None:
        self._untyped: set[Path] = set()
        """The paths at which the type is ``Any``."""
        self._typed: set[Path] = set()
        """The paths at which the type is no JSON."""
        self._untagging: set[Path] = set()
        """The paths of a union that a tuple of this type would unwrap, because its first item cannot be the tag."""
        self._records: set[Path] = set()
        """The path of each record or TypedDict, followed by its name."""
        self._sequences: dict[Path, set[str]] = {}
        """The paths at which the type may be a list, a tuple or a set, each with the tags of its alternatives."""
        self._walk(Hint(kind))
        # A longer path leads through all that its beginning does.
        paths = self._typed - {path[:end] for path in self._typed for end in range(len(path))}
        shortest = sorted(paths, key=lambda path: (len(path), path))[:MAX_PATHS]
        self.text = " ".join("/" + "/".join(path) for path in shortest)
        """The form in which a result carries the outline; empty for a type that is all JSON."""

    def would_misread(self, text: str) -> bool:
        """Would a caller with this type misread a result whose writer's outline is ``text``?"""
        if text == self.text or not self._untyped:
            return False
        paths = _paths_in(text) - self._typed - self._untagging
        return any(self._leads_into(path, untyped) for path in paths for untyped in self._untyped)

    def would_take_tag(self, text: str, unpack: Callable[[], Any]) -> bool:
        """Does a result have the tag of another class where this type has a sequence?  ``text`` is its outline."""
        unions = {path[:-1] for path in _paths_in(text) if path[-1:] == (_TAGGED,)}
        paths = unions & self._sequences.keys()
        plain = unpack() if paths else None
        return any(tag not in self._sequences[path] for path in paths for tag in _tags_at(plain, path, unions))

    def _leads_into(self, path: Path, part: Path) -> bool:
        return len(path) >= len(part) and all(self._may_meet(path[:at], path[at], own) for at, own in enumerate(part))

    def _may_meet(self, before: Path, step: str, own: str) -> bool:
        """May a writer's step and one of this type lead to the same value, from the path ``before``?"""
        if step.startswith("[") or own.startswith("["):
            return step[0] == own[0] and (step.replace("|", "1") == own or "[]" in (step, own))
        is_known_record = (*before, step.partition(".")[0]) in self._records
        return step in (own, "*") or (own == "*" and not is_known_record)

    def _walk(self, root: Hint) -> None:
        parts = deque[tuple[Hint, Path, tuple[Any, ...]]]([(root, (), ())])
        for _ in range(MAX_PARTS):
            if not parts:
                return
            hint, path, outer = parts.popleft()
            with suppress(TypeError, IndexError):  # A field that no constructor takes may have any annotation.
                for member in self._members(hint, path):
                    if member not in outer:
                        parts += [(part, (*path, step), (*outer, member)) for step, part in _parts_of(member)]

    def _members(self, hint: Hint, path: Path) -> list[Hint]:
        """Note what the type at ``path`` is, and return its alternatives that may have parts."""
        members = Resolver().members(hint)
        if any(each.kind in (Any, object) for each in members):
            self._untyped.add(path)
            return []
        others = [each for each in members if not _is_primitive(each)]
        if others and (len(members) > 1 or (not path and _has_fields(others[0]))):
            self._typed.add((*path, _TAGGED))
        elif others and others[0].origin is tuple and not _may_hold_tag(others[0]):
            self._untagging.add((*path, _TAGGED))
        self._records.update((*path, each.origin.__name__) for each in others if _has_fields(each))
        if any(each.origin in (list, tuple, set, frozenset) for each in others):
            self._sequences[path] = {each.origin.__name__ for each in others}
        if not all(map(_is_as_under_any, others)):
            self._typed.add(path)
        return others


def _paths_in(text: str) -> set[Path]:
    return {tuple(filter(None, each.split("/"))) for each in text.split()}


def _tags_at(plain: Any, path: Path, unions: set[Path]) -> list[str]:
    """The tags of the values at ``path`` in a result, whose writer's type has ``unions`` at these paths."""
    values: list[Any] = [plain]
    for at, step in enumerate(path):
        if path[:at] in unions:
            values = [each[1] for each in values if _is_tagged(each)]
        values = [item for each in values for item in _items_at(each, step)]
    return [each[0] for each in values if _is_tagged(each)]


def _is_tagged(plain: Any) -> bool:
    return plain.__class__ is list and len(plain) == 2 and plain[0].__class__ is str


def _items_at(plain: Any, step: str) -> Iterable[Any]:
    if plain.__class__ is list and step.startswith("["):
        return plain if step == "[]" else plain[int(step[1:-1]) :][:1]
    if plain.__class__ is dict:
        return plain.values() if step == "*" else [plain.get(step.partition(".")[2])]
    return ()


def _is_primitive(hint: Hint) -> bool:
    return hint.origin is Literal or hint.origin in PRIMITIVES


def _has_fields(hint: Hint) -> bool:
    return classes.is_record(hint.origin) or classes.is_typed_dict(hint.origin)


def _may_hold_tag(hint: Hint) -> bool:
    """May a tuple of this type be mistaken for a union's tag and value?"""
    items = hint.arguments
    return len(items) in (1, 2) and any(each.origin in (str, Any, object) for each in Resolver().members(items[0]))


def _is_as_under_any(hint: Hint) -> bool:
    """Is a value of this type, apart from its items, encoded as it would be under ``Any``?"""
    if hint.origin in (dict, Mapping):
        return all(_is_primitive(each) or each.kind in (Any, object) for each in Resolver().members(hint.arguments[0]))
    return hint.origin is list or classes.is_typed_dict(hint.origin) or is_row_class(hint.origin)


def _parts_of(hint: Hint) -> Iterator[tuple[str, Hint]]:
    """Yield the type of each item or field, with the step that leads to it."""
    kind, arguments = hint.origin, hint.arguments
    if classes.is_typed_dict(kind):
        yield from ((f"{kind.__name__}.{name}", key) for name, key in hint.typed_keys().items())
    elif classes.is_record(kind):
        fields = classes.declared_fields(kind)
        yield from ((f"{kind.__name__}.{each.name}", hint.field(each.name, each.kind)) for each in fields)
    elif kind in (dict, Mapping):
        yield "*", arguments[1]
    elif kind is tuple and not any(isinstance(each.kind, types.EllipsisType) for each in arguments):
        yield from ((f"[{number}]", each) for number, each in enumerate(arguments))
    elif kind in (tuple, list, set, frozenset):
        yield "[]", arguments[0]
