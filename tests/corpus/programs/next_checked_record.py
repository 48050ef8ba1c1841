"""Scores in a defaultdict of records, which gain a ``__post_init__`` in the second version.  One score is still 0."""

from collections import defaultdict
from dataclasses import dataclass

import trio_raft


def quiz_with(score_class):
    class Quiz(trio_raft.Replicated):
        scores: defaultdict[str, score_class] = defaultdict(score_class)

        @trio_raft.command
        def award(self, player: str, points: int) -> int:
            self.scores[player].points += points
            return self.scores[player].points

        @trio_raft.query
        def table(self) -> dict[str, int]:
            return {player: score.points for player, score in self.scores.items()}

    return Quiz


@dataclass
class Score:
    points: int = 0


MACHINE = Quiz = quiz_with(Score)


@dataclass
class Score:  # The second version keeps the name, which is also that of the factory.
    points: int = 0

    def __post_init__(self):
        if self.points < 0:
            raise ValueError("a score cannot be negative")


NEXT = NewQuiz = quiz_with(Score)


def use():
    for player, points in [("ada", 3), ("bob", 0), ("ada", 2)]:
        yield Quiz.award(player, points)
    yield Quiz.table()


def use_next():
    yield NewQuiz.table()
    yield NewQuiz.award("bob", 1)
    yield NewQuiz.award("eve", 0)
    yield NewQuiz.table()
