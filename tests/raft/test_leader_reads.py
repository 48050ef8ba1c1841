"""When a leader may answer a read, by a round or by its lease.  The test plays the followers and the state machine."""

import itertools
import random
from collections import deque

import attrs
import pytest
import trio

from tests.support.extent import seeds
from tests.tasks.calling import WAITING, Call, fence
from tests.tasks.parts import N1, N2, N3, about, acknowledge, lead_term, make_config, make_server, settle
from trio_raft import NoLeader, NotLeader, Timeouts
from trio_raft._rules.reads import ReadRounds
from trio_raft._server.raft.core.confirmations import MAX_ROUNDS, READ_GAP
from trio_raft._server.raft.reads import lease
from trio_raft._server.raft.reads.confirming import (
    WAIT_HEARTBEAT_INTERVALS,
    note_acknowledged,
    send_round,
    watch_rounds,
)
from trio_raft._server.raft.reads.read_index import (
    begin_reads,
    confirm_applied,
    confirm_leadership,
    confirm_own_entry,
    confirm_read_index,
)


async def leader_of(size=3, **settings):
    """It has applied its no-op."""
    server = await make_server(config=make_config(members=[f"n{n + 1}" for n in range(size)], **settings))
    lead_term(server, 1)
    server.state.commit_index = 1
    server.note_applied(1)
    return server


def commit_one(server):
    index = server.append_no_op(server.leadership)
    acknowledge(server, **dict.fromkeys(server.leadership.followers, index))
    return index


def answer_heartbeats(server):
    leadership = server.leadership
    number = leadership.reads.sent()
    for name in leadership.followers:
        note_acknowledged(server, leadership, name, number)


def begin_read(server):
    begun = begin_reads(server, lambda: None)
    send_round(server, server.leadership)
    return begun


class Voter:
    """A ``Confirmer``.  Its answer vouches for the reads that had begun when it was asked."""

    def __init__(self, server, name, reads=()):
        self.server = server
        self.name = name
        self.reads = reads
        self.asked = deque()
        self.begun = deque()
        self.vouches_for = 0
        server.leadership.confirmations.offer(name, self)

    def ask(self, number):
        self.asked.append(number)
        self.begun.append(len(self.reads))
        return True

    def answer(self):
        if self.asked:
            self.vouches_for = self.begun.popleft()
            note_acknowledged(self.server, self.server.leadership, self.name, self.asked.popleft())


@pytest.mark.parametrize("seed", seeds(1, 20))
@pytest.mark.parametrize("size", [1, 3, 4, 5])
async def test_a_read_goes_on_exactly_when_a_majority_has_vouched_for_it(autojump_clock, size, seed):
    draws = random.Random(seed)
    server = await leader_of(size)
    reads = []
    gone_on = []
    voters = [Voter(server, name, reads) for name in server.leadership.followers]
    for _ in range(150):
        autojump_clock.jump(draws.choice([0, 2 * READ_GAP]))
        if voters and draws.random() < 0.75:
            draws.choice(voters).answer()
        else:
            reads.append(begin_reads(server, lambda: gone_on.append(None)))
            send_round(server, server.leadership)
        vouched = sorted([len(reads), *(voter.vouches_for for voter in voters)], reverse=True)[size // 2]
        assert vouched == len(gone_on)
        assert list(range(vouched)) == [number for number, read in enumerate(reads) if read.are_applied]
        assert vouched == len(reads) or any(voter.asked for voter in voters)
    assert sum(voter.vouches_for > 0 for voter in voters) == size // 2


async def test_a_round_goes_to_the_nearest_voter_that_can_take_it(autojump_clock):
    server = await leader_of()
    state = server.leadership.confirmations
    far, near = Voter(server, N2), Voter(server, N3)
    server.leadership.followers[N3].round_trip = 0.001
    for _ in range(2 * MAX_ROUNDS + 2):
        begin_read(server)
        begin_read(server)
        autojump_clock.jump(2 * READ_GAP)
    assert [*near.asked, *far.asked] == list(range(1, 2 * MAX_ROUNDS + 1))
    assert (len(near.asked), state.for_all) == (MAX_ROUNDS, 0)
    near.answer()
    while far.asked:
        far.answer()
    near.answer()
    assert not state.may_ask(near)
    answer_heartbeats(server)
    far.ask = lambda _: False
    begin_read(server)
    assert state.for_all >= state.wanted
    answer_heartbeats(server)
    del far.ask
    state.offer(N2, None)
    begin_read(server)
    assert (state.for_all, len(far.asked)) == (state.wanted, 0)


async def test_a_round_waits_a_moment_for_the_answer_to_the_last(autojump_clock):
    server = await leader_of()
    voter = Voter(server, N2)
    for asked in ([1], [1], [1, 2], [1, 2]):
        begin_read(server)
        assert asked == list(voter.asked)
        autojump_clock.jump(0.6 * READ_GAP)


async def test_all_are_asked_if_a_voter_stays_silent(autojump_clock, nursery):
    server = await leader_of()
    state = server.leadership.confirmations
    patience = WAIT_HEARTBEAT_INTERVALS * server.config.timeouts.heartbeat_interval
    voter = Voter(server, N2)
    watch = Call(nursery, watch_rounds, server, server.leadership)
    for is_silent in (False, True, False, True):
        await trio.sleep(5 * patience)
        assert state.watch_lot
        begin_read(server)
        await trio.sleep(patience / 2)
        if not is_silent:
            voter.answer()
        await trio.sleep(2 * patience)
        assert is_silent == (state.for_all >= state.wanted)
        voter.answer()
        answer_heartbeats(server)
    read = begin_read(server)
    server.state.configuration = attrs.evolve(server.state.configuration, voters=(N1,), learners=(N2, N3))
    await trio.sleep(2 * patience)
    assert (read.are_applied, watch.outcome) == (True, WAITING)


async def read_without_a_task(server):
    if not await begin_read(server).wait():
        raise server.not_leader()


NEEDS = {
    confirm_read_index: ["round"],
    confirm_leadership: ["round"],
    confirm_applied: ["round", "apply"],
    read_without_a_task: ["round", "apply"],
}


@pytest.mark.parametrize("read", NEEDS)
@pytest.mark.parametrize(("end", "error"), [("elect", NotLeader), ("close", trio.ClosedResourceError)])
async def test_a_read_needs_all_its_steps_within_one_leadership(autojump_clock, nursery, read, end, error):
    steps = {
        "round": answer_heartbeats,
        "apply": lambda server: server.note_applied(commit_one(server)),
        "elect": lambda server: lead_term(server, 3),
        "close": lambda server: server.close(None),
    }
    for order in itertools.permutations(["round", "apply", end]):
        server = await leader_of()
        index = commit_one(server)
        call = Call(nursery, read, server)
        missing = set(NEEDS[read])
        for step in order[: order.index(end) + 1]:
            assert bool(missing) == (await call.settled() == WAITING), order
            steps[step](server)
            missing.discard(step)
        result = index if read is confirm_read_index else None
        assert (error if missing else result) == await call.settled(), order


@pytest.mark.parametrize("turns", [1, 2, 3])
async def test_the_leadership_ends_while_reads_gather(autojump_clock, nursery, turns):
    server = await leader_of()
    calls = [Call(nursery, confirm_read_index, server) for _ in range(2)]
    await settle(turns)
    server.step_down("the test says so")
    assert [await call.settled() for call in calls] == [NotLeader, NotLeader]


async def test_reads_wait_for_the_first_commit_of_the_term(autojump_clock, nursery):
    server = await leader_of()
    lead_term(server, 3)
    assert begin_reads(server, lambda: None) is None
    call = Call(nursery, confirm_read_index, server)
    await settle()
    answer_heartbeats(server)
    assert await call.settled() == WAITING
    server.note_applied(commit_one(server))
    await settle()
    answer_heartbeats(server)
    assert await call.settled() == 3


@pytest.mark.parametrize("applied", [2, 3])
async def test_an_own_entry_is_confirmed_only_after_it_is_applied(autojump_clock, nursery, applied):
    server = await leader_of()
    call = Call(nursery, confirm_own_entry, server, commit_one(server))
    await settle()
    answer_heartbeats(server)
    commit_one(server)
    server.note_applied(applied)
    assert await call.settled() == WAITING
    answer_heartbeats(server)
    assert await call.settled() is None


async def test_a_read_that_joins_others_raises_their_index(autojump_clock):
    server = await leader_of()
    reads = begin_read(server)
    index = commit_one(server)
    assert reads.join()
    answer_heartbeats(server)
    assert (reads.join(), reads.are_applied) == (False, False)
    for applied in (index, commit_one(server)):
        server.note_applied(applied)
        assert reads.are_applied
    fence(server)
    assert not reads.are_applied
    with pytest.raises(NoLeader):
        await reads.wait()


@pytest.mark.parametrize(("forwarding", "outcome"), [(True, False), (False, NotLeader)])
async def test_begun_reads_end_with_their_leadership(autojump_clock, nursery, forwarding, outcome):
    server = await leader_of(forwarding=forwarding)
    confirmed = begin_read(server)
    answer_heartbeats(server)
    unsent = begin_read(server)
    lead_term(server, 3)
    for reads in (confirmed, unsent):
        assert (reads.join(), reads.are_applied) == (False, False)
        assert await Call(nursery, reads.wait).settled() is outcome


def test_a_server_has_acknowledged_all_rounds_up_to_its_highest():
    rounds = ReadRounds()
    for _ in range(3):
        rounds.join()
        rounds.sent()
    for number, highest in [(0, 0), (1, 1), (2, 2), (1, 2)]:
        rounds.acknowledge(N2, number)
        assert list(range(highest + 1)) == [each for each in range(4) if rounds.has_acknowledged(N2, each)]
    rounds.forget(N2)
    assert not rounds.has_acknowledged(N2, 1)


@pytest.mark.parametrize("seed", seeds(1, 20))
@pytest.mark.parametrize(("size", "lease_timeout"), [(3, 1.0), (5, 2.0)])
async def test_a_lease_lasts_while_a_majority_is_bound(autojump_clock, size, lease_timeout, seed):
    """With a heartbeat timeout of 2 s, and clocks that may differ by 5 %, a voter is bound for 1.9 s at most."""
    draws = random.Random(seed)
    timeouts = Timeouts(heartbeat_timeout=2, election_timeout=2, leader_lease_timeout=lease_timeout)
    server = await leader_of(size, timeouts=timeouts)
    leadership = server.leadership
    promised = {}
    answered = {}
    for _ in range(600):
        autojump_clock.jump(draws.random() / 4)
        now = server.environment.clock.now()
        if draws.random() < 0.15:
            follower = draws.choice(list(leadership.followers.values()))
            seconds = draws.choice([0, 1, 2, 9])
            answered[follower.id] = follower.answered_at = now - 0.1
            lease.note_promise(server, leadership, follower, now - 0.1, seconds)
            if seconds:
                promised[follower.id] = now - 0.1 + min(0.95 * seconds, 1.9)
        bound = [name for name, until in promised.items() if now < until]
        recent = [name for name, time in answered.items() if now - time < min(lease_timeout, 1.9)]
        assert (len(bound) >= size // 2, len(recent) >= size // 2) == (lease.may_read(server), lease.is_current(server))
    assert (leadership.needs_lease, leadership.confirmations.for_all) == (True, 1)
    server.jobs.leader_replaced_at = now - 0.5
    assert about(min(lease_timeout / 0.95, 2) - 0.5) == lease.earlier_lease_lasts(server)
    autojump_clock.jump(5)
    assert lease.earlier_lease_lasts(server) == 0


@pytest.mark.parametrize("obstacle", [None, "unapplied", "switch", "successor", "leaving", "deposed"])
async def test_promises_alone_allow_no_read(autojump_clock, obstacle):
    server = await leader_of()
    leadership = server.leadership
    match obstacle:
        case "unapplied":
            commit_one(server)
        case "switch":
            leadership.gate.reads_after = 2
        case "successor":
            leadership.successor_asked = True
        case "leaving":
            server.state.configuration = attrs.evolve(server.state.configuration, voters=(N2, N3), learners=(N1,))
        case "deposed":
            server.step_down("the test says so")
    for follower in leadership.followers.values():
        follower.answered_at = server.environment.clock.now()
        lease.note_promise(server, leadership, follower, follower.answered_at, 1)
    assert (obstacle is None) == lease.may_read(server) == lease.is_current(server)
    assert (obstacle in ("successor", "leaving", "deposed")) == bool(lease.why_no_lease(server, leadership))
