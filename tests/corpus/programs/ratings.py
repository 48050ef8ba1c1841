"""Ratings of players in a defaultdict whose factory gives a newcomer 1200 points."""

from collections import defaultdict

import trio_raft


class Ladder(trio_raft.Replicated):
    ratings: defaultdict[str, float] = defaultdict(lambda: 1200.0)
    beaten: defaultdict[str, set[str]] = defaultdict(set)
    best: float = float("-inf")

    @trio_raft.command
    def report(self, winner: str, loser: str) -> float:
        expected = 1 / (1 + 10 ** ((self.ratings[loser] - self.ratings[winner]) / 400))
        gain = round(32 * (1 - expected), 3)
        self.ratings[winner] += gain
        self.ratings[loser] -= gain
        self.beaten[winner].add(loser)
        self.best = max(self.best, self.ratings[winner])
        return gain

    @trio_raft.query
    def player(self, name: str) -> tuple[float, list[str]]:
        return self.ratings[name], sorted(self.beaten[name])

    @trio_raft.query
    def record(self) -> float:
        return self.best


MACHINE = Ladder


def use():
    yield Ladder.record()
    yield Ladder.report("ada", "bob")
    yield Ladder.player("eve")
    yield Ladder.report("ada", "default_factory")
    yield Ladder.report("eve", "ada")
    yield Ladder.report("bob", "eve")
    for name in ("ada", "bob", "eve", "default_factory", "nobody"):
        yield Ladder.player(name)
    yield Ladder.record()
