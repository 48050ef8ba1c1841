"""The search itself, and the bounds within which it runs."""

import gc
from collections import deque

from tests.search.memo import forget_all
from tests.search.properties import check
from tests.search.steps import Bounds, first_cluster, steps

QUICK = {
    "three-terms": Bounds(voters=3, learners=0, terms=3, entries=2, commands=1),
    "elections": Bounds(voters=3, learners=0, terms=3, entries=2, commands=1, restarts=1),
    "two-voters": Bounds(voters=2, learners=0, terms=3, entries=5, changes=2, restarts=2, wipes=1),
    "one-voter": Bounds(voters=1, learners=1, terms=3, entries=5, changes=3, restarts=1, wipes=1),
    "whole-change": Bounds(voters=2, learners=1, terms=2, entries=4, changes=1, restarts=1),
    "readmission": Bounds(voters=3, learners=0, terms=2, entries=3, restarts=1, wipes=1),
    "fourth-voter": Bounds(voters=3, learners=1, terms=2, entries=2, changes=1),
    "four-voters": Bounds(voters=4, learners=0, terms=2, entries=2, wipes=1),
    "late-read": Bounds(voters=3, learners=0, terms=2, entries=2, changes=1, reads=1),
}
"""The slow tests run the small ones, and under ``make soak`` all."""

LONG = {
    "fourth-voter-long": Bounds(voters=3, learners=1, terms=2, entries=3, changes=1),
    "wipe-and-change": Bounds(voters=3, learners=0, terms=3, entries=3, changes=1, wipes=1),
    "two-changes": Bounds(voters=2, learners=1, terms=3, entries=4, changes=2),
    "two-learners": Bounds(voters=2, learners=2, terms=2, entries=3, changes=1, wipes=1),
    "every-fault": Bounds(voters=3, learners=1, terms=2, entries=2, changes=1, restarts=1, wipes=1),
    "rival-changes": Bounds(voters=4, learners=0, terms=2, entries=3, changes=2),
}
"""``python -m tests.search`` runs these."""

STATES = {
    "three-terms": 20_176,
    "elections": 116_242,
    "two-voters": 49_864,
    "one-voter": 19_699,
    "whole-change": 15_563,
    "readmission": 26_431,
    "fourth-voter": 127_231,
    "four-voters": 88_775,
    "late-read": 10_614,
    "fourth-voter-long": 259_396,
    "wipe-and-change": 179_640,
    "two-changes": 134_486,
    "two-learners": 518_171,
    "every-fault": 1_607_137,
    "rival-changes": 1_921_976,
}
"""How many each search reaches."""


class Counterexample(AssertionError):
    """An execution that breaks a property, or in which a rule raises an error."""


def search(bounds):
    """Check every cluster within the bounds, and return how many there are.  Raises Counterexample."""
    first = first_cluster(bounds)
    reached_from = {first: None}
    unexplored = deque([first])
    gc.disable()  # The search makes no cycles, and the collector would walk all its clusters again and again.
    try:
        while unexplored:
            cluster = unexplored.popleft()
            try:
                check(cluster)
                successors = [successor for _, successor in steps(cluster)]
            except Exception as error:
                raise Counterexample(_story(error, cluster, reached_from)) from error
            for successor in successors:
                if successor not in reached_from:
                    reached_from[successor] = cluster
                    unexplored.append(successor)
        return len(reached_from)
    finally:
        gc.enable()
        forget_all()


def _story(error, last, reached_from):
    """The problem, the steps that lead to it, and the servers at the end."""
    happened, cluster = [], last
    while (before := reached_from[cluster]) is not None:
        happened.append(next(what for what, successor in steps(before) if successor == cluster))
        cluster = before
    numbered = [f"{number:4}. {what}" for number, what in enumerate(reversed(happened), start=1)]
    return "\n".join([str(error), *numbered, *map(str, last.servers)])
