"""Partitions, one-way cuts and half-open links: deposed leaders, and what reads may return meanwhile."""

import math
from collections.abc import Awaitable, Callable
from contextlib import suppress
from functools import partial

import pytest
import trio

import trio_raft
from tests.support.extent import extent, seeds
from tests.support.scenario import Scenario, running_scenario
from trio_raft import LeadershipLost, Node, NoLeader, NotLeader, OutcomeUnknown, RoleChanged
from trio_raft._types.messages import AppendEntries, Message

TIMEOUTS = trio_raft.Timeouts()

NOTICED = TIMEOUTS.leader_lease_timeout + 2 * TIMEOUTS.heartbeat_interval
"""Seconds until a leader without a majority has stepped down, if it is not newly elected."""


def isolate(cluster: Scenario, node: Node) -> list[str]:
    """Cut a node off from all others, and return the others."""
    others = cluster.others(node)
    cluster.partition([node.node_id], others)
    return others


async def test_deposed_leaders_proposals(autojump_clock: object) -> None:
    """A leader that is cut off soon ends its open proposals with LeadershipLost, and none of them is applied (X1)."""
    for seed in seeds(1, 5):
        async with running_scenario(seed=seed) as cluster:
            old = await cluster.elected()
            await trio.sleep(TIMEOUTS.heartbeat_timeout)
            await cluster.write(old, b"before")
            others = isolate(cluster, old)
            began = trio.current_time()
            tickets = [old.submit_nowait(b"lost %d" % n) for n in range(50)]
            for ticket in tickets:
                with pytest.raises(LeadershipLost) as caught:
                    await ticket.wait()
                assert caught.value.term == ticket.term
            assert trio.current_time() - began <= NOTICED
            new = await cluster.elected(*others)
            # These entries get the indexes of the lost ones.
            await cluster.write_many(new, [b"kept %d" % n for n in range(60)])
            assert (await cluster.converged()).node_id == new.node_id
            assert sorted(cluster.commands(old.node_id)) == sorted(cluster.written)
            assert len({tuple(cluster.stored(name)) for name in cluster.ids}) == 1


async def test_deposed_leader_names_the_new_one(autojump_clock: object) -> None:
    """A deposed leader follows the new one, and names it in NotLeader (X3)."""
    async with running_scenario(forwarding=False) as cluster:
        old = await cluster.elected()
        others = isolate(cluster, old)
        new = await cluster.elected(*others)
        with pytest.raises(NoLeader):
            await old.propose(b"to nobody")
        cluster.heal()
        assert await old.wait_leader() == new.node_id
        with pytest.raises(NotLeader) as caught:
            await old.propose(b"to the wrong one")
        assert (caught.value.leader_id, caught.value.leader_address) == (new.node_id, f"{new.node_id}:1")


async def test_reads_of_a_deposed_leader(autojump_clock: object) -> None:
    """A leader that is cut off answers no linearizable read (Q1, Q4)."""
    for seed in seeds(1, 5):
        async with running_scenario(seed=seed, forwarding=False) as cluster:
            old = await cluster.elected()
            await cluster.write(old, b"before")
            others = isolate(cluster, old)
            answered: list[object] = []
            async with trio.open_nursery() as nursery:
                for call in (old.read_index, old.verify_leader, old.barrier, partial(old.read, len_of)):
                    nursery.start_soon(note_answer, call, answered)
                new = await cluster.elected(*others)
                await cluster.write(new, b"after")
                cluster.heal()
            assert answered == []
            assert await new.read(lambda machine: machine.commands) == [b"before", b"after"]
            # A read with consistency "stale" is still answered.
            assert await old.read(lambda machine: machine.commands[0], consistency="stale") == b"before"


@pytest.mark.soak
async def test_reads_return_all_acknowledged_writes(autojump_clock: object) -> None:
    """A read returns all writes acknowledged before it began, whatever links fail (Q1, Q3, Q4)."""
    reads = writes = 0
    runs, seconds = (2, 12)
    for seed in range(runs):
        async with running_scenario(seed=seed) as cluster:
            await cluster.elected()
            counts = [0]
            with trio.move_on_after(seconds):
                async with trio.open_nursery() as nursery:
                    for number in range(3):
                        nursery.start_soon(keep_writing, cluster, b"client %d" % number)
                    nursery.start_soon(keep_reading, cluster, counts)
                    await cut_at_random(cluster)
            await cluster.converged()
            reads += counts[0]
            writes += len(cluster.written)
    assert reads > 270 * runs * seconds / 24
    assert writes > 130 * runs * seconds / 24


async def test_no_read_before_the_first_commit_of_a_term(autojump_clock: object) -> None:
    """A new leader answers no read before it has committed an entry of its own term (Q3)."""
    async with running_scenario() as cluster:
        old = await cluster.elected()
        await trio.sleep(1)
        # The followers have the entry, but do not learn that it is committed.
        await cluster.write(old, b"acknowledged")
        others = cluster.others(old)
        assert [cluster.nodes[name].commit_index for name in others] == [1, 1]
        await cluster.kill(old.node_id)

        def stall(sender: str, receiver: str, message: Message) -> None:
            if isinstance(message, AppendEntries):
                for name in others:
                    cluster.workers[name].stall(math.inf)

        cluster.checker.watchers.append(stall)
        await cluster.until(lambda: any(cluster.nodes[name].role == "leader" for name in others))
        (new,) = [node for node in cluster.running() if node.role == "leader"]
        assert new.commit_index == 1
        with trio.move_on_after(1.0) as scope:
            await new.read(len_of)
        assert scope.cancelled_caught
        cluster.checker.watchers.remove(stall)
        for name in others:
            cluster.workers[name].mend()
        assert await new.read(lambda machine: machine.commands) == [b"acknowledged"]


async def test_reads_share_rounds(autojump_clock: object) -> None:
    """A thousand concurrent reads need only a few heartbeats and no log entry (Q4)."""
    async with running_scenario() as cluster:
        leader = await cluster.elected()
        await cluster.write(leader, b"a")
        beats: list[str] = []
        cluster.checker.watchers.append(
            lambda sender, receiver, message: beats.append(type(message).__name__) if receiver else None
        )
        last_index = leader.statistics().last_index
        async with trio.open_nursery() as nursery:
            for _ in range(1000):
                nursery.start_soon(leader.read, len_of)
        assert beats.count("Heartbeat") <= 6
        assert leader.statistics().last_index == last_index


async def test_leader_cannot_receive(autojump_clock: object) -> None:
    """A leader that can send but not receive steps down, and another one is elected (R11, E9)."""
    for seed in seeds(1, 5):
        async with running_scenario(seed=seed) as cluster:
            old = await cluster.elected()
            await trio.sleep(TIMEOUTS.heartbeat_timeout)
            others = cluster.others(old)
            for name in others:
                cluster.network.cut(name, old.node_id)
            await cluster.until(lambda: old.role != "leader", within=NOTICED)  # noqa: B023
            new = await cluster.elected(*others, within=6)
            await cluster.write(new, b"a")
            await cluster.converged()


async def test_leader_cannot_send(autojump_clock: object) -> None:
    """A leader that can receive but not send steps down, and another one is elected (E9)."""
    for seed in seeds(1, 5):
        async with running_scenario(seed=seed) as cluster:
            old = await cluster.elected()
            await trio.sleep(TIMEOUTS.heartbeat_timeout)
            others = cluster.others(old)
            for name in others:
                cluster.network.cut(old.node_id, name)
            await cluster.until(lambda: old.role != "leader", within=NOTICED)  # noqa: B023
            await cluster.write(await cluster.elected(*others, within=6), b"a")
            await cluster.converged()


@pytest.mark.parametrize("towards_follower", [True, False])
async def test_one_way_cut_to_one_follower(autojump_clock: object, towards_follower: bool) -> None:
    """A one-way cut between a leader and one follower does not depose the leader (E8, W3)."""
    for seed in seeds(1, 2):
        async with running_scenario(seed=seed) as cluster:
            leader = await cluster.elected()
            term, lost = leader.term, cluster.others(leader)[seed % 2]
            if towards_follower:
                cluster.network.cut(leader.node_id, lost)
            else:
                cluster.network.cut(lost, leader.node_id)
            for turn in range(extent(6, 20)):
                began = trio.current_time()
                await cluster.write(leader, b"%d" % turn)
                assert trio.current_time() - began < 0.01
                await trio.sleep(1)
            assert [event.peer for event in cluster.seen(leader.node_id, trio_raft.ContactLost)] == [lost]
            assert (await cluster.converged()).term == term
            # The log may catch up before the next heartbeat is answered.
            await cluster.until(partial(cluster.seen, leader.node_id, trio_raft.ContactResumed), within=2)
            assert [event.peer for event in cluster.seen(leader.node_id, trio_raft.ContactResumed)] == [lost]


async def test_cut_between_two_followers(autojump_clock: object) -> None:
    """A cut between two followers changes nothing (E8)."""
    async with running_scenario() as cluster:
        leader = await cluster.elected()
        cluster.partition(*[[name] for name in cluster.others(leader)])
        await trio.sleep(extent(6, 20))
        await cluster.write(leader, b"a")
        assert len(cluster.leaders_by_term()) == 1


@pytest.mark.soak
async def test_two_halves_share_one_server(autojump_clock: object) -> None:
    """Two halves that share only one server elect a leader that reaches a majority, and keep it (E5, E9)."""
    for seed in seeds(1, 3):
        async with running_scenario(5, seed=seed) as cluster:
            await cluster.elected()
            cluster.partition(["n1", "n2"], ["n4", "n5"])
            await trio.sleep(extent(5, 8))
            terms = {node.term for node in cluster.running()}
            (leader,) = [node for node in cluster.running() if node.role == "leader"]
            await cluster.write(leader, b"over the bridge")
            await trio.sleep(extent(5, 8))
            assert leader.role == "leader"
            assert leader.term == max(terms)
            await cluster.converged()


@pytest.mark.soak
async def test_half_open_follower(autojump_clock: object) -> None:
    """A half-open connection to one follower in five delays no write, and loses none (W3)."""
    async with running_scenario(5) as cluster:
        leader = await cluster.elected()
        lost = cluster.others(leader)[0]
        isolated = [name for name in cluster.ids if name != lost]
        cluster.partition([lost], isolated)
        slowest = 0.0
        for turn in range(100):
            began = trio.current_time()
            await cluster.write_many(leader, [b"%d.%d" % (turn, n) for n in range(3)])
            slowest = max(slowest, trio.current_time() - began)
            await trio.sleep(0.1)
        assert slowest < 0.01
        await cluster.converged()


async def test_reset_connections(autojump_clock: object) -> None:
    """Connections that break again and again neither depose the leader nor lose a write (R10, R13)."""
    for seed in seeds(1, 2):
        async with running_scenario(seed=seed) as cluster:
            leader = await cluster.elected()
            term = leader.term

            async def reset(cluster: Scenario = cluster, leader: Node = leader) -> None:
                while True:
                    await trio.sleep(cluster.random.uniform(0, 0.1))
                    cluster.network.reset(leader.node_id, cluster.random.choice(cluster.others(leader)))

            async with trio.open_nursery() as nursery:
                nursery.start_soon(reset)
                for turn in range(extent(12, 40)):
                    await cluster.write_many(leader, [b"%d.%d" % (turn, n) for n in range(20)])
                    await trio.sleep(0.05)
                nursery.cancel_scope.cancel()
            assert (await cluster.converged()).term == term
            assert cluster.seen(leader.node_id, trio_raft.ReplicationRestarted) == []


async def test_refused_dials(autojump_clock: object) -> None:
    """A stopped server whose machine refuses connections delays no other server (W3)."""
    async with running_scenario() as cluster:
        leader = await cluster.elected()
        down = cluster.others(leader)[0]
        await cluster.kill(down)
        for turn in range(extent(10, 30)):
            began = trio.current_time()
            await cluster.write(leader, b"%d" % turn)
            assert trio.current_time() - began < 0.01
            await trio.sleep(0.5)
        # There is one event when the connection is lost.
        assert len(cluster.seen(leader.node_id, trio_raft.ContactLost)) == 1
        assert [event.role for event in cluster.seen(leader.node_id, RoleChanged)][-1] == "leader"


# ---------------------------------------------------------------------------------------------- clients and faults


def len_of(machine: trio_raft.StateMachine[bytes, int]) -> int:
    """The number of commands that were applied."""
    return len(machine.commands)  # type: ignore[attr-defined]


async def note_answer(call: Callable[[], Awaitable[object]], answered: list[object]) -> None:
    """Make a call and record its answer; errors are ignored."""
    with suppress(NotLeader, NoLeader):
        answered.append(await call())


async def keep_writing(cluster: Scenario, name: bytes) -> None:
    """Write to random nodes as a client does, never the same command twice."""
    number = 0
    while True:
        number += 1
        node = cluster.random.choice(cluster.running())
        try:
            with trio.move_on_after(2):
                await cluster.write(node, b"%s: %d" % (name, number))
        except (NotLeader, NoLeader, OutcomeUnknown):
            await trio.sleep(0.03)
        await trio.sleep(0.02)


async def keep_reading(cluster: Scenario, counts: list[int]) -> None:
    """Read from random nodes, and check that each read contains all writes acknowledged before it."""
    while True:
        node = cluster.random.choice(cluster.running())
        known = len(cluster.written)
        try:
            with trio.move_on_after(2):
                found = await node.read(lambda machine: set(machine.commands))
                assert set(cluster.written[:known]) <= found
                counts[0] += 1
        except (NotLeader, NoLeader):
            pass
        await trio.sleep(0.01)


async def cut_at_random(cluster: Scenario) -> None:
    """Cut and repair links, in one direction or both, and break connections."""
    while True:
        await trio.sleep(cluster.random.uniform(0.1, 2))
        match cluster.random.randrange(4):
            case 0:
                cluster.heal()
            case 1:
                cluster.network.cut(*cluster.random.sample(cluster.ids, 2))
            case 2:
                cluster.network.reset(*cluster.random.sample(cluster.ids, 2))
            case _:
                cluster.heal()
                alone = cluster.random.choice(cluster.ids)
                cluster.partition([alone], [name for name in cluster.ids if name != alone])
