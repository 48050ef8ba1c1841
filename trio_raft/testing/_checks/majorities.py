"""Counts majorities for the checks, independently of the code under test.

A member is an id with one data directory.  What another directory of this id has stored or promised does not count
(M6).

House rule: these functions know nothing about a run.
"""

from collections.abc import Collection, Mapping

from trio_raft._types.configuration import Configuration
from trio_raft._types.messages import ServerId
from trio_raft.testing._checks.ground_truth import Identity


def voter_sets(configuration: Configuration) -> list[tuple[ServerId, ...]]:
    """The sets of voters; each needs a majority."""
    return [voters for voters in (configuration.voters, configuration.old_voters) if voters]


def is_majority(configuration: Configuration, servers: Collection[Identity]) -> bool:
    """Whether these servers are a majority of every set of voters."""
    known = configuration.incarnations
    members = {server for server, incarnation in servers if known.get(server, incarnation) == incarnation}
    sets = voter_sets(configuration)
    return bool(sets) and all(2 * len(members.intersection(voters)) > len(voters) for voters in sets)


def majority_value(configuration: Configuration, values: Mapping[ServerId, float]) -> float | None:
    """The highest value that a majority of every set of voters has reached."""
    reached = [
        value
        for value in values.values()
        if all(
            2 * sum(voter in values and values[voter] >= value for voter in voters) > len(voters)
            for voters in voter_sets(configuration)
        )
    ]
    return max(reached, default=None)
