"""Heartbeat rounds for linearizable reads: which acknowledgements confirm which reads."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from tests.rules.building import N1, N2, N3, N4, THREE
from trio_raft._rules.log import Log
from trio_raft._rules.progress import Progress
from trio_raft._rules.reads import Asker, BadRound, ReadRounds, is_confirmed_by
from trio_raft._rules.state import RaftState, Role
from trio_raft._types.configuration import Configuration
from trio_raft._types.messages import ServerId


def test_join_shares_a_round_until_it_is_sent() -> None:
    """Reads that arrive before a heartbeat is sent share its round; later ones need the next round (Q4)."""
    rounds = ReadRounds()
    assert (rounds.current, rounds.join(), rounds.join(), rounds.current) == (0, 1, 1, 1)
    assert rounds.sent() == 1
    assert (rounds.join(), rounds.join(), rounds.sent(), rounds.join()) == (2, 2, 2, 3)


def test_sent_without_reads_repeats_the_round() -> None:
    """Heartbeats without a waiting read repeat the same round."""
    rounds = ReadRounds()
    assert (rounds.sent(), rounds.sent(), rounds.join(), rounds.sent(), rounds.sent()) == (0, 0, 1, 1, 1)


def test_confirmed_needs_a_quorum_of_voters() -> None:
    """A round is confirmed by a majority of the voters, including the leader; learners do not count (Q4)."""
    configuration = Configuration((N1, N2, N3), (N4,))
    rounds = ReadRounds()
    rounds.join()
    rounds.sent()
    assert rounds.confirmed(configuration, N1) == 0
    rounds.acknowledge(N4, 1)
    assert rounds.confirmed(configuration, N1) == 0
    rounds.acknowledge(N3, 1)
    assert rounds.confirmed(configuration, N1) == 1


def test_confirmed_by_a_single_voter() -> None:
    """A leader that is the only voter confirms its rounds itself."""
    rounds = ReadRounds()
    assert rounds.join() == rounds.confirmed(Configuration((N1,)), N1) == 1


def test_acknowledge_an_earlier_round_confirms_no_later_one() -> None:
    """An acknowledgement of a heartbeat that was sent before a read arrived does not confirm that read (Q4)."""
    rounds = ReadRounds()
    rounds.join()
    rounds.sent()
    late = rounds.join()
    rounds.sent()
    rounds.acknowledge(N2, 1)
    assert rounds.confirmed(THREE, N1) == 1 < late
    assert (rounds.has_acknowledged(N2, late), rounds.has_acknowledged(N3, late)) == (False, False)
    rounds.acknowledge(N2, 2)
    rounds.acknowledge(N2, 1)
    assert rounds.confirmed(THREE, N1) == late
    assert (rounds.has_acknowledged(N2, late), rounds.has_acknowledged(N3, late)) == (True, False)


def test_acknowledge_refuses_a_future_round() -> None:
    """Acknowledging a round that does not exist yet raises BadRound (Q4)."""
    rounds = ReadRounds()
    rounds.join()
    with pytest.raises(BadRound, match="round 2, but the newest is 1"):
        rounds.acknowledge(N2, 2)
    rounds.join()
    assert rounds.confirmed(THREE, N1) == 0


@given(
    steps=st.lists(
        st.one_of(
            st.just(("read", N1)),
            st.sampled_from([("send", N2), ("send", N3)]),
            st.sampled_from([("answer", N2), ("answer", N3)]),
        ),
        max_size=40,
    )
)
def test_confirmed_reads_were_acknowledged_after_they_arrived(steps: list[tuple[str, ServerId]]) -> None:
    """A read is confirmed exactly when a heartbeat that was sent after it arrived is acknowledged (Q4)."""
    rounds = ReadRounds()
    reads: list[tuple[int, int]] = []  # (time of arrival, round)
    in_flight: dict[ServerId, list[tuple[int, int]]] = {N2: [], N3: []}  # (time of sending, round)
    newest_answered = -1  # when the newest acknowledged heartbeat was sent
    for time, (what, server) in enumerate(steps):
        if what == "read":
            reads.append((time, rounds.join()))
        elif what == "send":
            in_flight[server].append((time, rounds.sent()))
        elif in_flight[server]:
            sent_at, number = in_flight[server].pop()  # the newest first: replies may overtake each other
            rounds.acknowledge(server, number)
            newest_answered = max(newest_answered, sent_at)
        confirmed = rounds.confirmed(THREE, N1)
        assert [number <= confirmed for _, number in reads] == [at < newest_answered for at, _ in reads]


@pytest.mark.parametrize(
    ("role", "disk", "confirms"),
    [(Role.LEADER, "first", True), (Role.LEADER, "second", False), (Role.FOLLOWER, "first", False)],
)
def test_is_confirmed_by_needs_a_leader_and_the_named_directory(role, disk, confirms):
    """A member with a new directory has forgotten its votes (M6, Q4)."""
    configuration = Configuration((N1, N2, N3), incarnations={N2: "first"})
    state = RaftState(node_id=N1, log=Log(memory_bytes=0), configuration=configuration, current_term=1, role=role)
    assert is_confirmed_by(state, Asker(N2, disk, 1), Progress(next_index=1)) is confirms
