"""A trie of nested dicts that completes addresses, with one level for each character."""

from typing import Any

import trio_raft

END = None


def endings(node, prefix):
    todo = [(prefix, node)]
    while todo:
        text, node = todo.pop()
        for letter, child in node.items():
            if letter is END:
                yield text, child
            else:
                todo.append((text + letter, child))


class History(trio_raft.Replicated):
    root: dict[str | None, Any] = {}

    @trio_raft.command
    def visit(self, address: str) -> int:
        node = self.root
        for letter in address:
            node = node.setdefault(letter, {})
        node[END] = node.get(END, 0) + 1
        return node[END]

    @trio_raft.query
    def complete(self, prefix: str) -> list[tuple[str, int]]:
        node = self.root
        for letter in prefix:
            node = node.get(letter, {})
        return list(endings(node, prefix))


MACHINE = History


def use():
    yield History.visit("/docs")
    yield History.visit("/docs/intro")
    yield History.visit("/search?" + "&".join(f"filter{number}=on" for number in range(25)))
    yield History.visit("/docs")
    yield History.complete("/do")
    yield History.visit("/about")
    yield History.complete("/x")
    yield History.complete("")
