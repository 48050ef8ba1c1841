"""The rules for a follower that has lost data, and for a peer with an impossible reply or term."""

from itertools import product

import pytest

from tests.rules.building import N2, compacted, follower, leader, log_of, progress
from trio_raft._errors import Contradiction
from trio_raft._rules.append_entries import BadReply, ReplyOutcome, handle_reply
from trio_raft._rules.state import HIGHEST_JUMP, NEXT_TERMS
from trio_raft._types.messages import AppendEntriesReply, Rejection


def handle(peer, *, sent, held, is_ready=False, committed=0):
    """The request had the entries after 2, up to ``sent``."""
    state = leader(log_of(*[1] * 6), term=2)
    state.raise_commit(committed)
    rejection = Rejection.NONE if is_ready else Rejection.NOT_READY
    reply = AppendEntriesReply(term=2, success=is_ready, match_index=held, rejection=rejection)
    return handle_reply(state, peer, prev_log_index=2, last_index=sent, reply=reply)


def told_of_its_loss():
    peer = progress(3, 2)
    peer.note_lost_data()
    peer.knows_loss = True
    return peer


def test_a_follower_that_takes_entries_without_acknowledging_them_has_lost_data():
    peer = progress(3, 2)
    assert handle(peer, sent=4, held=4) is ReplyOutcome.LOST_DATA
    assert (peer.counts_for_quorum, peer.match_index, peer.earlier_match_index, peer.next_index) == (False, 0, 2, 5)


def test_it_gets_the_next_entries_at_once_unless_it_has_all():
    for sent, expected in (
        (2, ReplyOutcome.NOT_READY),
        (3, ReplyOutcome.NEXT_INDEX_MOVED),
        (4, ReplyOutcome.NEXT_INDEX_MOVED),
    ):
        peer = told_of_its_loss()
        assert handle(peer, sent=sent, held=sent) is expected
        assert (peer.counts_for_quorum, peer.match_index, peer.next_index) == (False, 0, sent + 1)


def test_it_cannot_hold_other_entries_than_were_sent():
    for held in 3, 5:
        with pytest.raises(BadReply):
            handle(told_of_its_loss(), sent=4, held=held)


def test_it_counts_again_once_it_has_the_committed_entry_of_its_readmission():
    for knows_loss, sent, committed in product((False, True), (3, 4, 5), (3, 4, 5)):
        peer = told_of_its_loss()
        peer.knows_loss = knows_loss
        peer.readmission_index = 4
        outcome = handle(peer, sent=sent, held=sent, is_ready=True, committed=committed)
        if knows_loss and sent >= 4 and committed >= 4:
            assert (outcome, peer.counts_for_quorum, peer.match_index) == (ReplyOutcome.ADVANCED, True, sent)
        else:
            assert (outcome, peer.counts_for_quorum, peer.match_index) == (ReplyOutcome.LOST_DATA, False, 0)
            assert (peer.knows_loss, peer.readmission_index) == (False, 0)


@pytest.mark.parametrize("base", [1, 2])
def test_a_follower_cannot_reject_an_entry_that_it_has(base):
    state = leader(compacted(log_of(1, 1, 1), base), term=2)
    reply = AppendEntriesReply(2, False, rejection=Rejection.LOG_MISMATCH, conflict_index=1, conflict_term=1)
    with pytest.raises(BadReply, match="has that entry"):
        handle_reply(state, progress(3), prev_log_index=2, last_index=3, reply=reply)


@pytest.mark.parametrize(("own", "highest"), [(1, HIGHEST_JUMP), (HIGHEST_JUMP, HIGHEST_JUMP + NEXT_TERMS)])
def test_no_message_uses_up_the_terms(own, highest):
    state = follower(log_of(), term=own)
    state.check_later_term(highest - 1, N2)
    state.check_later_term(highest, N2)
    with pytest.raises(Contradiction):
        state.check_later_term(highest + 1, N2)
