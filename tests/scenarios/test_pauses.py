"""Processes that are stopped and continue, and single calls that block the event loop."""

import logging
from collections.abc import Iterator
from contextlib import contextmanager, suppress

import pytest
import trio
import trio.testing

import trio_raft
from tests.support.extent import extent, seeds
from tests.support.scenario import Journal, running_scenario
from trio_raft import LoopBlocked, Node, NotLeader, RoleChanged

TIMEOUTS = trio_raft.Timeouts()


# ---------------------------------------------------------------------------------------------- stopped processes


async def test_paused_follower_does_not_campaign(autojump_clock: object) -> None:
    """A follower that was stopped reads the heartbeats that have arrived before it campaigns (E10, K2)."""
    for seed in seeds(1, 8):
        async with running_scenario(seed=seed) as cluster:
            leader = await cluster.elected()
            paused = cluster.others(leader)[0]
            await trio.sleep(cluster.random.uniform(0, 0.3))
            cluster.pause(paused)
            await trio.sleep(2.2 + seed / 3)
            cluster.resume(paused)
            roles_before = len(cluster.seen(paused, RoleChanged))
            await trio.sleep(5)
            assert cluster.seen(paused, RoleChanged)[roles_before:] == []
            await cluster.write(leader, b"a")
            assert (await cluster.converged()) is leader


async def test_paused_leader_answers_no_stale_read(autojump_clock: object) -> None:
    """A leader that was stopped while another one wrote answers no linearizable read (Q1, K2)."""
    for seed in seeds(2, 6):
        async with running_scenario(seed=seed, forwarding=False) as cluster:
            old = await cluster.elected()
            await cluster.write(old, b"before")
            await trio.sleep(cluster.random.uniform(0, 0.3))
            outcomes: list[object] = []
            async with trio.open_nursery() as nursery:
                if seed % 2:
                    # This read begins while a heartbeat may already be in flight.
                    nursery.start_soon(read_all, old, outcomes)
                    await trio.sleep(0.0007)
                cluster.pause(old.node_id)
                new = await cluster.elected(*cluster.others(old))
                await cluster.write(new, b"after")
                nursery.start_soon(read_all, old, outcomes)
                cluster.resume(old.node_id)
                for _ in range(5):
                    nursery.start_soon(read_all, old, outcomes)
                    await trio.sleep(0.0003)
            assert outcomes[-6:] == ["NotLeader"] * 6
            assert await cluster.converged() is new
            with pytest.raises(NotLeader):
                await old.propose(b"too late")


async def test_paused_leader_proposals(autojump_clock: object) -> None:
    """Proposals of a stopped leader end soon after it continues: committed, or LeadershipLost (X1, K2)."""
    for seed in extent([2], range(6)):
        async with running_scenario(seed=seed) as cluster:
            old = await cluster.elected()
            tickets = [old.submit_nowait(b"%d" % n) for n in range(10)]
            await trio.sleep(0.0002 * seed)
            cluster.pause(old.node_id)
            new = await cluster.elected(*cluster.others(old))
            await cluster.write_many(new, [b"other %d" % n for n in range(20)])
            cluster.resume(old.node_id)
            committed = cluster.commands(new.node_id)
            for n, ticket in enumerate(tickets):
                with trio.fail_after(1):
                    with suppress(trio_raft.LeadershipLost):
                        assert committed[await ticket.wait() - 1] == b"%d" % n
            await cluster.converged()


async def test_paused_majority(autojump_clock: object) -> None:
    """A cluster whose majority was stopped continues without losing a write (K2)."""
    for seed in extent([5], range(6)):
        async with running_scenario(seed=seed) as cluster:
            leader = await cluster.elected()
            await cluster.write(leader, b"before")
            others = cluster.others(leader)
            cluster.pause(*others)
            await trio.sleep(0.3 * (seed + 1))
            cluster.resume(*others)
            await cluster.write(await cluster.elected(), b"after")
            await cluster.converged()


async def test_paused_machine(autojump_clock: trio.testing.MockClock) -> None:
    """After the whole machine was suspended, no follower campaigns against the leader (E10, K2)."""
    for seed in seeds(1, 10):
        async with running_scenario(seed=seed) as cluster:
            leader = await cluster.elected()
            await trio.sleep(cluster.random.uniform(0, 0.5))
            # Also at a random moment of a round trip.
            await leader.submit(b"in flight")
            await trio.sleep(cluster.random.choice([0, 0.0003, 0.0006, 0.001]))
            cluster.pause(*cluster.ids)
            autojump_clock.jump(3 + seed)
            cluster.resume()
            await trio.sleep(5)
            assert cluster.leaders_by_term() == {leader.term: [leader.node_id]}
            assert leader.role == "leader"
            await cluster.converged()


async def read_all(node: Node, outcomes: list[object]) -> None:
    """Make a linearizable read and record its result or its error."""
    try:
        outcomes.append(await node.read(lambda machine: tuple(machine.commands)))
    except trio_raft.RaftError as error:
        outcomes.append(type(error).__name__)


# ---------------------------------------------------------------------------------------------- blocked event loop


def block_loop(seconds: float) -> None:
    """Let time pass as if a call had blocked the event loop."""
    clock = trio.lowlevel.current_clock()
    assert isinstance(clock, trio.testing.MockClock)
    clock.jump(seconds)


class Slow(Journal):
    """A state machine that needs a long time for some commands."""

    def apply(self, entry: trio_raft.Committed[bytes]) -> int:
        if entry.command == b"slow":
            block_loop(0.3)
        return super().apply(entry)


async def test_apply_blocks(autojump_clock: object) -> None:
    """An ``apply`` that blocks the event loop is reported on every server and causes no election (K1)."""
    async with running_scenario(machine=Slow) as cluster:
        leader = await cluster.elected()
        await cluster.write(leader, b"quick")
        ticket = leader.submit_nowait(b"slow")
        await ticket.wait()
        await trio.sleep(1)
        for name in cluster.ids:
            (event,) = cluster.seen(name, LoopBlocked)
            assert event.call == f"apply of entry {ticket.index}"
            assert event.seconds == pytest.approx(0.3)
        assert len(cluster.leaders_by_term()) == 1


async def test_read_function_blocks(autojump_clock: object) -> None:
    """A read function that blocks the event loop is reported (K1)."""

    def long_sum(machine: Journal) -> int:
        block_loop(0.2)
        return len(machine.commands)

    async with running_scenario() as cluster:
        leader = await cluster.elected()
        for consistency in ("linearizable", "stale"):
            await leader.read(long_sum, consistency=consistency)
        await trio.sleep(0.1)
        events = cluster.seen(leader.node_id, LoopBlocked)
        assert [event.seconds for event in events] == [pytest.approx(0.2)] * 2
        assert all("long_sum" in event.call for event in events)


@contextmanager
def slow_log_handler(seconds: float) -> Iterator[None]:
    """Every line that the package logs blocks the event loop for this time."""

    class Handler(logging.Handler):
        def emit(self, record: logging.LogRecord) -> None:
            block_loop(seconds)

    handler = Handler()
    logger = logging.getLogger("trio_raft")
    level = logger.level
    logger.addHandler(handler)
    logger.setLevel(logging.INFO)
    try:
        yield
    finally:
        logger.removeHandler(handler)
        logger.setLevel(level)


async def test_log_handler_blocks(autojump_clock: object) -> None:
    """A log handler that blocks the event loop is reported, and the cluster still accepts writes (K1)."""
    with slow_log_handler(0.1):
        async with running_scenario() as cluster:
            leader = await cluster.elected()
            await cluster.write(leader, b"a")
            events = [event for name in cluster.ids for event in cluster.seen(name, LoopBlocked)]
            assert {event.call for event in events} >= {"a log handler of trio_raft.election"}
            assert {round(event.seconds, 3) for event in events} == {0.1}


async def test_quick_calls_are_not_reported(autojump_clock: object) -> None:
    """Calls below the threshold are never reported (K1)."""
    async with running_scenario() as cluster:
        leader = await cluster.elected()
        await cluster.write_many(leader, [b"%d" % n for n in range(500)])
        for _ in range(50):
            await leader.read(lambda machine: len(machine.commands))
        assert [event for _, _, event in cluster.events if isinstance(event, LoopBlocked)] == []
