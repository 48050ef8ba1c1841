"""Filters for mail that keep their compiled regular expressions."""

import re
from dataclasses import dataclass

import trio_raft


@dataclass(slots=True)
class Filter:
    pattern: re.Pattern[str]
    folder: str
    hits: int = 0


class Mailbox(trio_raft.Replicated):
    filters: list[Filter] = []

    @trio_raft.command
    def add_filter(self, pattern: str, folder: str, ignore_case: bool = False) -> None:
        try:
            compiled = re.compile(pattern, re.IGNORECASE if ignore_case else 0)
        except re.error as error:
            raise trio_raft.Rejected(f"bad pattern: {error}") from error
        self.filters.append(Filter(compiled, folder))

    @trio_raft.command
    def deliver(self, subject: str) -> str:
        for each in self.filters:
            if match := each.pattern.search(subject):
                each.hits += 1
                return match.expand(each.folder)
        return "inbox"

    @trio_raft.query
    def rules(self) -> list[tuple[str, int, str, int]]:
        return [(each.pattern.pattern, each.pattern.flags, each.folder, each.hits) for each in self.filters]


MACHINE = Mailbox


def use():
    yield Mailbox.add_filter(r"\[(\w+)\]", r"lists/\1")
    yield Mailbox.add_filter("invoice", "bills", ignore_case=True)
    yield Mailbox.add_filter("(oops", "trash")
    for subject in ("[trio] release", "Your INVOICE", "hello", "[tax] invoice"):
        yield Mailbox.deliver(subject)
    yield Mailbox.rules()
