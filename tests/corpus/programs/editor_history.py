"""An editor whose history is a linked list of frozen revisions, each with a cached property."""

from __future__ import annotations

from dataclasses import dataclass, field
from functools import cached_property

import trio_raft


@dataclass(frozen=True)
class Revision:
    text: str = ""
    previous: Revision | None = field(default=None, repr=False, compare=False)

    @cached_property
    def words(self) -> int:
        return len(self.text.split())


class Editor(trio_raft.Replicated):
    head: Revision = Revision()
    bookmarks: dict[str, Revision] = {}

    @trio_raft.command
    def write(self, keys: str) -> None:
        for key in keys:
            self.head = Revision(self.head.text + key, self.head)

    @trio_raft.command
    def undo(self, steps: int) -> None:
        for _ in range(steps):
            self.head = self.head.previous or self.head

    @trio_raft.command
    def bookmark(self, name: str) -> None:
        self.bookmarks[name] = self.head

    @trio_raft.query
    def show(self) -> tuple[str, int, list[str]]:
        return self.head.text, self.head.words, [name for name, each in self.bookmarks.items() if each is self.head]


MACHINE = Editor


def use():
    yield Editor.write("Dear all, ")
    yield Editor.bookmark("greeting")
    yield Editor.write("the meeting has moved. " * 20)
    yield Editor.show()
    yield Editor.undo(23 * 20)
    yield Editor.show()
    yield Editor.write("see you there.")
    yield Editor.show()
