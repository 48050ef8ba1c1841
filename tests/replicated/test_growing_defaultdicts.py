"""Between two steps of a copy, a query may add keys to a ``defaultdict`` by reading them."""

import itertools
from collections import defaultdict
from typing import Any

import pytest

import trio_raft
from tests.replicated.graphs import digest, restored
from trio_raft._server.machine.host import host_of

ENTRIES = 4500


class Tally(defaultdict):
    def keys(self):
        raise AssertionError("a copy calls no method of a subclass")


class Votes(trio_raft.Replicated):
    polls: dict[int, Any] = defaultdict(lambda: defaultdict(int))


def votes_in(polls, cls=defaultdict):
    votes = Votes()
    for poll in range(polls):
        votes.polls[poll] = cls(int, dict.fromkeys(range(ENTRIES // polls), 1 + poll))
    return votes


def snapshot_beside_reads(votes):
    steps = host_of(votes).copier.in_steps(votes.snapshot)
    missing = -1
    while True:
        try:
            next(steps)
        except StopIteration as end:
            assert missing < -1, "the copy took only one step"
            return list(end.value)
        for poll in [*itertools.islice(votes.polls, 50), missing]:
            assert votes.polls[poll][missing] == 0
        missing -= 1


@pytest.mark.parametrize(("polls", "cls"), [(1, defaultdict), (1, Tally), (45, defaultdict), (1125, defaultdict)])
def test_the_copy_has_the_digest_of_the_unread_state(polls, cls):
    votes = votes_in(polls, cls)
    expected = digest(votes)
    assert expected == digest(restored(votes, snapshot_beside_reads(votes)))


def test_the_path_to_an_unsaveable_value_is_found():
    votes = votes_in(1)
    votes.polls[0]["last"] = iter(())
    with pytest.raises(ValueError, match=r"Votes.polls\[0\]\['last'\] cannot be saved"):
        snapshot_beside_reads(votes)
