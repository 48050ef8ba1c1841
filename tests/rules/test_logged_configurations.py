"""A follower's configurations are those of its log, whatever its leaders append and replace."""

import random

import pytest

from tests.rules.building import N1, N2, N3, THREE, append, entry, follower, log_of, terms_of
from tests.support.extent import seeds
from trio_raft._rules import append_entries
from trio_raft._rules.state import Role
from trio_raft._types.configuration import Configuration, encode_configuration
from trio_raft._types.entry import EntryKind


@pytest.mark.parametrize("seed", seeds(2, 20))
def test_configurations_match_a_list(seed):
    chance = random.Random(seed)
    state = follower(log_of(), term=1)
    in_force = [THREE]  # By index.
    for term in range(2, 120):
        previous = max(state.commit_index, state.log.last_index - chance.choice([0, 0, 0, 1, 3]))
        index = previous + 1
        if chance.random() < 0.5:
            configuration = Configuration((N1, N2, N3), [f"learner{term}"], index)
            new = entry(index, term, kind=EntryKind.CONFIGURATION, data=encode_configuration(configuration))
        else:
            configuration = in_force[previous]
            new = entry(index, term)
        in_force[index:] = [configuration]
        state.enter(term, Role.FOLLOWER)
        commit = max(0, index - chance.randint(0, 6))
        append_entries.answer(state, append(term, (previous, state.log.term_at(previous)), [new], commit=commit))
        assert state.configuration == configuration
        needed = in_force[state.last_applied :]
        assert [state.configuration_at(each) for each in range(state.last_applied, index + 1)] == needed
        if configuration.index == index:
            assert all(each in needed for each in state.earlier_configurations)
        state.restored(chance.randint(state.last_applied, state.commit_index))


def test_an_unreadable_configuration_deletes_nothing():
    state = follower(log_of(1, 1), term=2)
    with pytest.raises(append_entries.BadRequest, match="no valid configuration"):
        append_entries.answer(state, append(2, (1, 1), [entry(2, 2, kind=EntryKind.CONFIGURATION)]))
    assert terms_of(state.log) == [1, 1]
