"""A link shortener whose second version adds an attribute, and counts visits from the switch on."""

from collections import Counter

import trio_raft


class Links(trio_raft.Replicated):
    targets: dict[str, str] = {}

    @trio_raft.command
    def shorten(self, target: str) -> str:
        code = f"{len(self.targets) + 10:x}"
        self.targets[code] = target
        return code

    @trio_raft.command
    def visit(self, code: str) -> str:
        return self.targets[code]

    @trio_raft.query
    def links(self) -> dict[str, str]:
        return self.targets


class CountingLinks(Links):
    state_version = 2
    visits: Counter[str] = Counter()

    @trio_raft.command
    def visit(self, code: str) -> str:
        target = self.targets[code]
        if self.entry.version >= 2:
            self.visits[code] += 1
        return target

    @trio_raft.query
    def popular(self) -> list[tuple[str, int]]:
        return self.visits.most_common()


MACHINE = Links
NEXT = CountingLinks


def use():
    code = yield Links.shorten("/pricing")
    yield Links.shorten("/jobs")
    yield Links.visit(code)
    yield Links.visit("zz")
    yield Links.links()


def use_next():
    yield CountingLinks.popular()
    code = yield CountingLinks.shorten("/press")
    yield CountingLinks.visit(code)
    yield CountingLinks.visit("a")
    yield CountingLinks.links()
    yield CountingLinks.popular()
