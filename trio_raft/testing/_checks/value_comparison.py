"""Compares two values, such as the states of two state machines, and names the parts that differ.

``parts`` describes a value as a flat dict: one text for each number and each string in it, keyed by its *place*, an
access path such as ``accounts['ann'].balance``.  Two values are equal if their parts are equal.  So a comparison needs
no ``__eq__``, works between two processes, and can show the parts that differ instead of two long texts.

What a state machine may change without harm makes no difference here: the order of a set or a plain dict, a tuple in
place of a list, another class of mapping, a ``defaultdict`` entry that only holds the default, and the address of an
object in memory.

Time and space grow with the number of objects (``object_graph``).  A small object is described at each of its places.
Any other is described at its *home*, the first of its least nested places, and its other places refer to the home.

House rule: nothing here changes the value, except ``reorder_sets``, and this changes only the order.
"""

from collections.abc import Iterator, Mapping
from contextlib import suppress
from functools import lru_cache
from typing import Any, NamedTuple

from trio_raft.testing._checks.object_graph import (
    ORDER,
    PLAIN,
    SMALL,
    Object,
    explore,
    fingerprint,
    look_into,
    plain_text,
)

Parts = Mapping[str, str]
"""A flattened value: the text of each nested value, keyed by its access path, such as ``accounts['ann'].balance``."""

MAX_PARTS = 2_000_000
"""The most nested values that are examined in one value; the rest are ignored."""

LINES_SHOWN = 4
"""The most differences that an error message lists."""

TEXT_SHOWN = 60
"""The most characters of each differing value that an error message shows."""

LEVELS_SHOWN = 12
"""The interval, in nesting levels, at which the middle of a long access path is left out.

Otherwise the paths in a long chain of objects would need quadratic space.
"""


class _Home(NamedTuple):
    place: str
    prefix: str
    """The start of the access paths of the object's contents: its own path, abbreviated if deeply nested."""


def parts(value: object, place: str = "", *, with_caches: bool = False) -> Parts:
    """Flatten ``value`` into the text of each nested value, keyed by access path.  ``place`` names the value itself."""
    if isinstance(value, PLAIN):
        return {place: plain_text(value)}
    found: dict[str, str] = {}
    # Several members of a set may get the same name.  They have no order, so their texts are sorted.
    further: dict[str, list[str]] = {}
    for name, text in _described(explore(value, most_objects=MAX_PARTS, with_caches=with_caches), place):
        if len(found) >= MAX_PARTS:
            break
        if name in found:
            further.setdefault(name, [found[name]]).append(text)
        found[name] = text
    return found | {name: " and ".join(sorted(texts)) for name, texts in further.items()}


def _described(root: Object, root_place: str) -> Iterator[tuple[str, str]]:
    """Yield (access path, text) for ``root`` and everything in it.  An object comes just before its contents."""
    homes = _homes(root, root_place)
    done: set[Object] = set()
    waiting: list[tuple[str, Object | str]] = [(root_place, root)]
    while waiting:
        place, part = waiting.pop()
        if isinstance(part, str):
            yield place, part
            continue
        prefix = place
        if part.size > SMALL:
            home = homes[part]
            if place != home.place or part in done:
                yield place, f"the same as {home.place}" if home.place else "an object that contains itself"
                continue
            done.add(part)
            prefix = home.prefix
        yield place, part.summary
        waiting += [(prefix + name, each) for name, each in reversed(part.parts())]


def _homes(root: Object, root_place: str) -> dict[Object, _Home]:
    """Choose the access path at which each large object is described in full: the first of its least nested ones."""
    homes: dict[Object, _Home] = {}
    level = {root: root_place} if root.size > SMALL else {}
    depth = 0
    while level:
        homes |= {each: _Home(place, _shortened(place, depth)) for each, place in level.items()}
        following: dict[Object, str] = {}
        for owner in level:
            for name, part in owner.parts():
                if isinstance(part, Object) and part.size > SMALL and part not in homes:
                    place = homes[owner].prefix + name
                    following[part] = min(following.get(part, place), place)
        level = following
        depth += 1
    return homes


def _shortened(place: str, depth: int) -> str:
    if not depth or depth % LEVELS_SHOWN or len(place) <= TEXT_SHOWN:
        return place
    return f"{place[: TEXT_SHOWN // 2]}… (level {depth}, #{fingerprint(place)}) "


def compare(one: Parts, other: Parts, *, names: tuple[str, str]) -> str:
    """Describe the first few differences between two flattened values, one per line; empty if they are equal.

    ``names`` says where each value was seen, for example ("after a restore", "without").
    """
    places = [place for place in {**one, **other} if one.get(place) != other.get(place)]
    # A plain dict equals an ``OrderedDict`` in any order.
    places = [place for place in places if not place.endswith(ORDER) or (place in one and place in other)]
    lines: list[str] = []
    for place in places[:LINES_SHOWN]:
        texts = _excerpts(one.get(place, "missing"), other.get(place, "missing"))
        label = f"{place}: " if place else ""
        lines.append(f"  {label}{texts[0]} {names[0]}, {texts[1]} {names[1]}")
    if len(places) > LINES_SHOWN:
        lines.append(f"  and {len(places) - LINES_SHOWN} more")
    return "\n".join(lines)


def _excerpts(one: str, other: str) -> tuple[str, str]:
    """Both texts, shortened to the part around their first difference."""
    same = next((place for place, pair in enumerate(zip(one, other, strict=False)) if pair[0] != pair[1]), 0)
    start = max(0, same - TEXT_SHOWN // 2) if max(len(one), len(other)) > TEXT_SHOWN else 0
    return _excerpt(one, start), _excerpt(other, start)


def _excerpt(text: str, start: int) -> str:
    end = start + TEXT_SHOWN
    return f"{'…' if start else ''}{text[start:end]}{'…' if end < len(text) else ''}"


def reorder_sets(value: Any, *, room: int) -> None:
    """Give the sets in the value another order, as a restore may do.  Their members stay the same.

    The order of a set depends on the size of its table.  The table grows with ``room`` more members, and does not
    shrink when they are removed one by one.
    """
    for each in objects_in(value):
        if issubclass(type(each), set):
            fillers = _fillers(room)
            each.update(fillers)
            for filler in fillers:
                each.discard(filler)


@lru_cache
def _fillers(count: int) -> list[object]:
    """Dummy members with which to grow a set.  They are cached, so that the same steps give the same order again."""
    return [object() for _ in range(count)]


def objects_in(value: object) -> list[Any]:
    """List ``value`` and the objects nested in it, each once.  Scalars and the members of sets are left out."""
    return [each for each in values_in(value) if not isinstance(each, PLAIN)]


def values_in(value: object) -> list[Any]:
    """List ``value`` and the objects and strings nested in it, except the members of sets.

    An object that cannot be inspected counts as empty.
    """
    found: dict[int, Any] = {}
    texts: list[Any] = []
    waiting = [value]
    while waiting and len(found) < MAX_PARTS:
        each = waiting.pop()
        if isinstance(each, str):
            texts.append(each)
        elif not isinstance(each, PLAIN) and id(each) not in found:
            found[id(each)] = each
            with suppress(Exception):
                waiting.extend(inner for _, inner in look_into(each)[1])
    return [*found.values(), *texts]
