"""An attribute that cannot be saved, such as a lock, is left out if the record's constructor makes the same again.

Running the constructor again has side effects.  If it sets attributes that are no fields, a deleted undeclared
attribute may return.  A cached property that it reads may keep a stale value.  If the record shares lists or inner
records with the rest of the state, a restore may replace them with copies.

House rule: only a trial restore proves that.  It runs on copies, because a constructor may change its arguments.
"""

import logging
from collections.abc import Callable, Generator
from contextlib import suppress
from functools import cache
from itertools import islice
from typing import Any, NamedTuple

from trio_raft._state import paths
from trio_raft._state.building import build
from trio_raft._state.declared import Declared, Root
from trio_raft._state.graph import PLAIN, read_graph
from trio_raft._state.layouts import Layout
from trio_raft._state.pieces import Pieces
from trio_raft._values.classes import are_alike, type_of

MAX_SEARCHED_VALUES = 2000
"""The most values that are examined when a record's attribute is searched for a value that cannot be saved.

Without a limit, the search might walk the whole state for each record.
"""

TRIED_TOGETHER = 100
"""How many records are saved and restored at once, to test that constructors recreate their unsaveable attributes."""

SMALL_COPY = 1 << 16
"""The size in bytes of one batch of a trial restore above which all remaining records are tried in a single batch.

Records that are so large may share much data.
"""

Write = Callable[[dict[str, Any]], Generator[None, None, Pieces]]
"""A function that copies a state, given as its attributes by name, into the chunks of a snapshot."""


class Lost(NamedTuple):
    """Names an unsaveable value that a trial restore did not recreate, and the record that holds it."""

    record: object
    value: object
    """The unsaveable value, somewhere within an attribute of ``record``."""


class Rebuilding:
    """Decides which attributes one snapshot leaves out, and tests that constructors make them again."""

    def __init__(self, declared: Declared, label_of: Callable[[type], str | None]) -> None:
        self._declared = declared
        self._doubtful = set(declared.doubtful)
        self._label_of = cache(label_of)

    def concerns(self, layout: Layout) -> bool:
        return any(cls is layout.cls for cls, _ in self._doubtful)

    def leaves_out(self, layout: Layout, name: str, value: object) -> bool:
        return (layout.cls, name) in self._doubtful and self._first_unsaveable(value) is not None

    def learn_from(self, path: list[paths.Step]) -> bool:
        """Let the snapshot omit the last attribute on ``path`` that a constructor may recreate.

        ``path`` leads to an unsaveable value.  Returns whether such an attribute was found and not yet known.
        """
        for layout, name, _, _ in reversed(path):
            if name and layout.is_rebuildable(name):
                is_news = (layout.cls, name) not in self._doubtful
                self._doubtful.add((layout.cls, name))
                return is_news
        return False

    def remember(self) -> None:
        """Keep the list of omitted attributes for later snapshots, and warn of new ones.  Call after ``trial``."""
        for cls, name in self._doubtful - self._declared.doubtful:
            self._declared.doubtful.add((cls, name))
            logging.getLogger("trio_raft").warning(
                "%s.%s cannot be saved, so a restore makes it by the constructor. It must depend only on the fields",
                cls.__name__,
                name,
            )

    def _first_unsaveable(self, value: object) -> object | None:
        """Return ``value`` or the first object within it that cannot be saved; None if the search finds none.

        It skips the attributes of nested records that their own constructors may recreate.
        """
        declared = self._declared
        objects = [value]
        seen: set[int] = set()
        for each in objects:
            cls = type_of(each)
            if cls in PLAIN or id(each) in seen:
                continue
            seen.add(id(each))
            layout = declared.layout_of(cls)
            if layout is None and self._is_factory(each):
                continue
            if (
                layout is None
                or self._label_of(cls) is None
                or (cls is object and not declared.constants.name_of(each))
            ):
                return each
            parts = paths.parts_in(layout, each, lambda layout, name, _: layout.is_rebuildable(name))
            objects += [part for _, _, part in islice(parts, MAX_SEARCHED_VALUES - len(objects))]
        return None

    def _is_factory(self, value: object) -> bool:
        leaf = self._declared.factories.leaf
        try:
            return leaf is not None and bool(leaf.to_plain(value))
        except ValueError:
            return False

    def trial(self, records: list[Any], write: Write) -> Generator[None, None, Lost | None]:
        """Save and restore copies of ``records`` as a test.  Returns a value that is not recreated, or None."""
        count = TRIED_TOGETHER
        done = 0
        while some := records[done : done + count]:
            done += len(some)
            pieces = yield from write({self._any_attribute(): some})
            graph = yield from read_graph(pieces.after(b""))
            copies: list[Any] = [None] * len(some)
            with suppress(ValueError):  # A constructor has failed.
                [copies] = build(graph, self._declared).values()
            twins = {(id(record), id(copy)) for record, copy in zip(some, copies, strict=True)}
            for place, (record, copy) in enumerate(zip(some, copies, strict=True), start=1):
                if (value := self._lost_value(record, copy, twins)) is not None:
                    return Lost(record, value)
                if not place % TRIED_TOGETHER:
                    yield
            if sum(map(len, pieces)) > SMALL_COPY:
                count = len(records)
        return None

    def _any_attribute(self) -> str:
        root: Any = self._declared.layout_of(Root)
        return str(next(iter(root.fields)))

    def _lost_value(self, record: Any, copy: Any, twins: set[tuple[int, int]]) -> object | None:
        layout: Any = self._declared.layout_of(type_of(record))
        made: dict[str, Any] = {} if copy is None else layout.attributes(copy)
        for name, value in layout.attributes(record).items():
            if self.leaves_out(layout, name, value):
                with suppress(RecursionError, TypeError, ValueError):
                    if name in made and are_alike(value, made[name], twins):
                        continue
                return self._first_unsaveable(value)
        return None
