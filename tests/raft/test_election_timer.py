"""The election timer: election timeout, leader stickiness and fast failover."""

import trio
from trio.testing import MockClock

from trio_raft._server.raft.core.election_timer import ElectionTimer
from trio_raft._settings.config import Timeouts
from trio_raft._types.entry import Term
from trio_raft.testing._world.environment import test_environment

TIMEOUTS = Timeouts()
HEARTBEAT_TIMEOUT = TIMEOUTS.heartbeat_timeout


def remaining(timer: ElectionTimer) -> float:
    """Seconds until the timer fires."""
    return timer.election_deadline - trio.current_time()


def make_timer(seed: int = 1) -> ElectionTimer:
    return ElectionTimer(test_environment(seed), TIMEOUTS)


async def test_leader_heard(autojump_clock: MockClock) -> None:
    """After a message of the leader, a server is sticky for the heartbeat timeout and waits somewhat longer (E9)."""
    timer = make_timer()
    assert not timer.leader_is_fresh()
    timer.leader_heard()
    await trio.sleep(HEARTBEAT_TIMEOUT - 0.001)
    assert timer.leader_is_fresh()
    assert remaining(timer) > 0
    await trio.sleep(0.001)
    assert not timer.leader_is_fresh()


async def test_restarted(autojump_clock: MockClock) -> None:
    """For the heartbeat timeout after a restart, a server is sticky to the leader that it may have heard (E12)."""
    timer = ElectionTimer(test_environment(1), TIMEOUTS, restarted=True)
    await trio.sleep(HEARTBEAT_TIMEOUT - 0.001)
    assert timer.leader_is_fresh()
    assert remaining(timer) > 0
    await trio.sleep(0.001)
    assert not timer.leader_is_fresh()


async def test_restarted_and_leader_lost(autojump_clock: MockClock) -> None:
    """A leader that was heard after the restart, and is gone, replaced any earlier one (E11, E12).

    But it may be the one to which this server had promised a lease, unless its heartbeats ask for none (Q2).
    """
    timer = ElectionTimer(test_environment(1), TIMEOUTS, restarted=True)
    timer.leader_heard()
    timer.leader_lost("the test says so", took=0.0)
    assert timer.leader_is_fresh()
    timer.leader_heard()
    assert timer.promise(Term(2), wanted=False) == 0.0
    timer.leader_lost("the test says so", took=0.0)
    assert not timer.leader_is_fresh()


async def test_promise(autojump_clock: MockClock) -> None:
    """A promised lease outlasts the proof that the leader is gone; only an order to take over ends it (Q2, Q5)."""
    for resigned in (False, True):
        timer = make_timer(1)
        timer.leader_heard()
        assert timer.promise(Term(2), wanted=True) == HEARTBEAT_TIMEOUT
        timer.leader_lost("the test says so", took=0.0)
        assert timer.leader_is_fresh()
        assert remaining(timer) >= HEARTBEAT_TIMEOUT
        if resigned:
            timer.leader_resigned()
        else:
            await trio.sleep(HEARTBEAT_TIMEOUT)
        assert not timer.leader_is_fresh()


async def test_timeout_is_longer_than_a_blocked_leader(autojump_clock: MockClock) -> None:
    """No follower campaigns before a leader is heard that was blocked for the whole heartbeat timeout (E9, K1)."""
    waits: list[float] = []
    for seed in range(200):
        timer = make_timer(seed)
        timer.leader_heard()
        waits.append(remaining(timer))
    assert min(waits) >= HEARTBEAT_TIMEOUT + 2 * TIMEOUTS.heartbeat_interval
    assert 1.95 * HEARTBEAT_TIMEOUT < max(waits) < 2 * HEARTBEAT_TIMEOUT


async def test_leader_lost(autojump_clock: MockClock) -> None:
    """When the leader is gone, the server is not sticky any more, and its timeouts are short (E11)."""
    waits: list[float] = []
    for seed in range(20):
        timer = make_timer(seed)
        timer.leader_heard()
        timer.leader_lost("the test says so", took=0.0)
        assert not timer.leader_is_fresh()
        waits.append(remaining(timer))
        timer.restart()
        waits.append(remaining(timer))
    assert all(0 <= each < TIMEOUTS.failover_delay for each in waits)
    assert len(set(waits)) == len(waits)


async def test_leader_lost_on_a_slow_network(autojump_clock: MockClock) -> None:
    """Long round trips widen the range of failover delays; otherwise the votes would split (E9, E11)."""
    waits: list[float] = []
    for seed in range(50):
        timer = make_timer(seed)
        timer.leader_heard()
        timer.leader_lost("the test says so", took=0.1)
        waits.append(remaining(timer))
    assert 0 <= min(waits) < 0.05
    assert 0.3 < max(waits) < 0.4


async def test_votes_split(autojump_clock: MockClock) -> None:
    """Each split vote doubles the range of delays, up to the heartbeat timeout (E9, E11)."""
    longest: list[float] = []
    timer = make_timer()
    timer.leader_heard()
    timer.leader_lost("the test says so", took=0.0)
    for _ in range(8):
        longest.append(max(timer.draw_delay() for _ in range(500)))
        timer.votes_split()
    spreads = [min(TIMEOUTS.failover_delay * 2**n, HEARTBEAT_TIMEOUT) for n in range(8)]
    assert all(0.9 * spread < pause < spread for pause, spread in zip(longest, spreads, strict=True))


async def test_newer_term_seen(autojump_clock: MockClock) -> None:
    """A candidate with a higher term gets a heartbeat interval to win, without a failover a full timeout (E9, E11)."""
    for lost in (False, True):
        timer = make_timer()
        timer.leader_heard()
        if lost:
            timer.leader_lost("the test says so", took=0.0)
        timer.newer_term_seen()
        shortest = TIMEOUTS.heartbeat_interval if lost else HEARTBEAT_TIMEOUT
        assert shortest <= remaining(timer) < 2 * shortest


async def test_leader_heard_in_a_failover(autojump_clock: MockClock) -> None:
    """A message of a leader ends a fast failover (E9, E11)."""
    timer = make_timer()
    timer.leader_heard()
    timer.leader_lost("the test says so", took=0.0)
    timer.leader_heard()
    assert timer.leader_is_fresh()
    assert not timer.in_fast_failover()
    assert remaining(timer) >= HEARTBEAT_TIMEOUT


async def test_failover_ends(autojump_clock: MockClock) -> None:
    """A fast failover ends after the heartbeat timeout (E9, E11)."""
    timer = make_timer()
    timer.leader_heard()
    timer.leader_lost("the test says so", took=0.0)
    await trio.sleep(HEARTBEAT_TIMEOUT - 0.001)
    assert timer.in_fast_failover()
    await trio.sleep(0.001)
    timer.restart()
    assert remaining(timer) >= HEARTBEAT_TIMEOUT
    assert not timer.leader_is_fresh()


async def test_vote_granted(autojump_clock: MockClock) -> None:
    """A candidate that got this server's vote gets a full timeout to win, also in a fast failover (E9)."""
    timer = make_timer()
    timer.leader_lost("the test says so", took=0.0)
    timer.vote_granted()
    assert remaining(timer) >= HEARTBEAT_TIMEOUT


async def test_elected(autojump_clock: MockClock) -> None:
    """A former leader waits for a full timeout (E9)."""
    timer = make_timer()
    timer.leader_lost("the test says so", took=0.0)
    timer.elected()
    timer.restart()
    assert remaining(timer) >= HEARTBEAT_TIMEOUT


async def test_elected_in_a_failover(autojump_clock: MockClock) -> None:
    """A leader that was elected in a fast failover and steps down is not sticky to the old leader (E8, E11)."""
    timer = make_timer()
    timer.leader_heard()
    timer.leader_lost("the test says so", took=0.0)
    await trio.sleep(0.05)
    timer.elected()
    await trio.sleep(0.1)
    timer.restart()
    assert not timer.leader_is_fresh()
    assert not timer.in_fast_failover()
    timer.leader_heard()
    assert timer.leader_is_fresh()
