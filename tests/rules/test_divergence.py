"""A leader notices a follower whose committed log contradicts its own, and raises no false alarm."""

import hashlib
from itertools import product

from tests.rules.building import compacted, entries, entry, follower, log_of
from trio_raft._rules import divergence
from trio_raft._types.messages import HelloReply

TERMS = (1, 1, 3, 3, 5, 5, 5)
"""Of the leader of term 5."""


def reply_of(log, commit_index):
    state = follower(log, term=5)
    state.raise_commit(commit_index)
    return divergence.with_committed(state, HelloReply(accepted=True))


def differs(base, index, term, *, has_met=True):
    reply = HelloReply(accepted=True, commit_index=index, commit_term=term)
    return divergence.position_differs(compacted(log_of(*TERMS), base), reply, term=5, no_op_index=5, has_met=has_met)


def test_a_position_differs_if_the_leader_cannot_have_had_it():
    for base, index, term in product(range(8), range(1, 9), range(1, 6)):
        if index >= min(base, 5):
            possible = TERMS[index - 1 : index]
        else:  # It knows only that this entry was before its base and its own term.
            possible = range(1, min(TERMS[base - 1], 4) + 1)
        assert differs(base, index, term) is (term not in possible), (base, index, term)


def test_a_follower_that_the_leader_has_not_met_has_nothing_of_its_term():
    assert [index for index, term in enumerate((0, *TERMS)) if differs(0, index, term, has_met=False)] == [5, 6, 7]


def test_the_newest_committed_entries_are_compared():
    for base, committed in (0, 0), (0, 1), (0, 19), (0, 20), (10, 10), (10, 19):
        reply = reply_of(compacted(log_of(*[2] * 20), base), committed)
        assert (reply.term, reply.commit_index, reply.commit_term) == (5, committed, 2 if committed else 0)
        assert not divergence.entries_differ(entries(1, [2] * 21), reply)
        noticed = [index for index in range(1, 22) if divergence.entries_differ([entry(index, 2, data=b"x")], reply)]
        assert noticed == list(range(base + 1, committed + 1))[-divergence.COMPARED_ENTRIES :]


def test_only_entries_in_memory_are_compared():
    log = log_of(*TERMS, memory_bytes=0)
    log.release(4)
    assert [each.index for each in divergence.entries_up_to(log, 9)] == [5, 6, 7]


def test_the_fingerprint_is_that_of_other_releases():
    large = entry(1, 1, data=bytes(1000))
    assert divergence.fingerprint(large) == int(hashlib.sha256(large.record[:256]).hexdigest()[:8], 16)
