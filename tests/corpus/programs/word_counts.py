"""Counts of words in a Counter, where ties keep the order of first use and counts may fall below zero."""

import re
from collections import Counter

import trio_raft

WORD = re.compile(r"\w+")


class Words(trio_raft.Replicated):
    counts: Counter[str] = Counter()

    @trio_raft.command
    def add(self, text: str) -> int:
        self.counts.update(WORD.findall(text.casefold()))
        return self.counts.total()

    @trio_raft.command
    def retract(self, text: str) -> None:
        self.counts.subtract(WORD.findall(text.casefold()))

    @trio_raft.command
    def tidy(self) -> int:
        self.counts = +self.counts
        return len(self.counts)

    @trio_raft.query
    def count(self, word: str) -> int:
        return self.counts[word]

    @trio_raft.query
    def top(self, limit: int | None = None) -> list[tuple[str, int]]:
        return self.counts.most_common(limit)


MACHINE = Words


def use():
    yield Words.add("Zebras and apes and Straße")
    yield Words.add("mice, apes; STRASSE 猫")
    yield Words.retract("zebras owls")
    yield Words.top()
    yield Words.count("unicorns")
    yield Words.tidy()
    yield Words.add("zebras")
    yield Words.retract("mice")
    yield Words.top(2)
    yield Words.top()
