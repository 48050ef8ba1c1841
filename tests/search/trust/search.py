"""The search itself: breadth first, so the trace of a violation is a shortest one."""

from collections import deque
from functools import cache
from typing import NamedTuple

from tests.search.trust.properties import Violation, check_member
from tests.search.trust.steps import Member, name, steps


class Bounds(NamedTuple):
    voters: int
    states: str


THREE = Bounds(voters=3, states="ABC")
LONG = (Bounds(voters=4, states="ABCD"), Bounds(voters=5, states="ABC"))
"""``python -m tests.search`` runs these."""


class Counterexample(AssertionError):
    """A history that breaks a promise."""

    def __init__(self, broken, history):
        numbered = [f"{number:4}. {what}" for number, what in enumerate(history, start=1)]
        super().__init__("\n".join([broken.value, *numbered]))
        self.broken = broken
        self.history = history


def search(bounds):
    """Check every cluster, and return one of each shape.  Raises Counterexample."""
    check = cache(check_member)

    @cache
    def outcome(step, *arguments):
        member = step(*arguments)
        check(member.trust, member.past)
        return member

    first = (Member(),) * bounds.voters
    reached = {_shape(first): first}
    unexplored = deque([(first, ())])
    while unexplored:
        cluster, history = unexplored.popleft()
        for place, what, call in steps(cluster, bounds.states):
            try:
                member = outcome(*call)
            except Violation as violation:
                raise Counterexample(violation.args[0], [*history, f"{name(place)} {what}"]) from None
            if member != cluster[place]:
                successor = (*cluster[:place], member, *cluster[place + 1 :])
                if reached.setdefault(_shape(successor), successor) is successor:
                    unexplored.append((successor, (*history, f"{name(place)} {what}")))
    return list(reached.values())


def _shape(cluster):
    """The same for clusters that differ only in the names of their members and states."""
    holders = {}
    for state, trust, past in cluster:
        holders.setdefault(state, []).append((trust.value, past))
    return tuple(sorted(tuple(sorted(each)) for each in holders.values()))
