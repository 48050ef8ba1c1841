"""Cancels every public call, and the most important inner tasks, at each of their awaits.

The docstring of each call says what a cancel leaves behind.  These tests check that at every suspension.
"""

from collections.abc import Awaitable, Callable

import pytest
import trio
import trio.lowlevel
from trio.testing import MockClock

import trio_raft
from tests.support.scenario import Scenario, limits_with, running_scenario
from tests.tasks.cancelling import Cut, every_cut
from tests.tasks.leftovers import nothing_left, tasks_now
from tests.tasks.parts import N1, about, commands, make_config, make_server, store_of
from tests.tasks.saving import Saving, SnapshotsUnderControl
from tests.tasks.test_open_node import Machine, NodeParts
from trio_raft import Node, open_node
from trio_raft._server.raft.membership.bootstrap import settle_first_configuration
from trio_raft._types.entry import LogIndex, Term


async def warm(cluster: Scenario) -> Node:
    """A leader that has committed and applied a command."""
    leader = await cluster.elected()
    await cluster.write(leader, b"before")
    return leader


def occurrences(cluster: Scenario, command: bytes) -> list[int]:
    """How often each running server applied this command."""
    return [cluster.commands(name).count(command) for name in cluster.ids]


# ------------------------------------------------------------------------------------------- the tool


@pytest.mark.real_clock
async def test_every_cut_counts_suspensions() -> None:
    """``every_cut`` cancels at each suspension in turn, and ends with the first run that is not cancelled."""
    reached: list[int] = []

    async def three_steps(steps: list[int]) -> str:
        for step in range(3):
            steps.append(step)
            await trio.lowlevel.checkpoint()
        return "done"

    values = []
    for cut in every_cut():
        steps: list[int] = []
        values.append(await cut.run(three_steps(steps)))
        reached.append(len(steps))
    assert values[-1] == "done"
    assert set(values[:-1]) == {None}
    assert reached[-1] == 3
    assert reached == sorted(reached)
    assert set(reached) == {1, 2, 3}


async def test_every_cut_allows_cleanup_and_errors(autojump_clock: MockClock) -> None:
    """A coroutine that is cut may clean up, and its exceptions are raised."""

    async def cleaning() -> None:
        try:
            await trio.sleep(1)
        finally:
            with trio.CancelScope(shield=True):
                await trio.sleep(1)
                cleaned.append(trio.current_time())

    cleaned: list[float] = []
    for cut in every_cut():
        await cut.run(cleaning())
    assert len(cleaned) >= 2
    with pytest.raises(ZeroDivisionError):
        await Cut(1000).run(failing())


async def failing() -> None:
    await trio.lowlevel.checkpoint()
    raise ZeroDivisionError


# ------------------------------------------------------------------------------------------- writes


async def test_propose_cancelled_everywhere(autojump_clock: MockClock) -> None:
    """A proposal that is cancelled before it is queued is never applied; one cancelled later, at most once (X1)."""
    for cut in every_cut():
        async with running_scenario(3, seed=cut.number) as cluster:
            leader = await warm(cluster)
            last_before = leader.statistics().last_index
            result = await cut.run(leader.propose(b"cut"))
            was_queued = leader.statistics().last_index > last_before
            assert result == (None if cut.was_made else 2)
            assert was_queued or cut.was_made
            await cluster.write(leader, b"after")
            await cluster.converged()
            assert occurrences(cluster, b"cut") == [int(was_queued)] * 3
            assert leader.statistics().pending_proposals == 0


async def test_propose_at_the_byte_bound_cancelled_everywhere(autojump_clock: MockClock) -> None:
    """A proposal that is cancelled while it waits for room is never applied, and others are not affected (X1)."""
    for cut in every_cut():
        async with running_scenario(3, seed=cut.number, limits=limits_with(pending_bytes=200)) as cluster:
            leader = await warm(cluster)
            tickets = []
            with pytest.raises(trio.WouldBlock):
                while True:
                    tickets.append(leader.submit_nowait(b"f"))
            last_before = leader.statistics().last_index
            await cut.run(leader.submit(b"cut"))
            was_queued = leader.statistics().last_index > last_before
            assert was_queued is not cut.was_made
            for ticket in tickets:
                await ticket.wait()
            await cluster.converged()
            assert occurrences(cluster, b"cut") == [int(was_queued)] * 3


async def test_submit_cancelled_everywhere(autojump_clock: MockClock) -> None:
    """A cancelled ``submit`` has queued nothing, wherever it was cancelled (X1)."""
    async with running_scenario(3, seed=1) as cluster:
        leader = await warm(cluster)
        for number in range(130):
            last_before = leader.statistics().last_index
            with trio.CancelScope() as scope:
                scope.cancel()
                await leader.submit(b"cut %d" % number)
            assert scope.cancelled_caught
            assert leader.statistics().last_index == last_before
            await leader.submit(b"s%d" % number)
        await leader.barrier()
        await cluster.converged()
        assert not any(command.startswith(b"cut") for command in cluster.commands("n1"))


async def test_propose_without_a_leader_cancelled_everywhere(autojump_clock: MockClock) -> None:
    """A proposal without a leader ends with NoLeader, and is never applied if it is cancelled (X1, X3)."""
    async with running_scenario(3, seed=2) as cluster:
        await warm(cluster)
        await cluster.kill("n1", "n2")
        survivor = cluster.nodes["n3"]
        await survivor.wait_for(lambda node: node.leader is None)
        last_before = survivor.statistics().last_index
        given_up: list[tuple[bool, float]] = []
        for cut in every_cut():
            try:
                await cut.run(survivor.propose(b"cut"))
            except trio_raft.NoLeader as error:
                given_up.append((cut.was_made, error.waited))
            if cut.number > 40:
                break  # each change of role wakes the call again
        assert survivor.statistics().last_index == last_before
        no_leader_after = 2 * trio_raft.Timeouts().election_timeout
        assert given_up in ([], [(False, about(no_leader_after))])
        await cluster.start("n1", "n2")
        await cluster.converged()
        assert occurrences(cluster, b"cut") == [0, 0, 0]


async def test_ticket_wait_cancelled_everywhere(autojump_clock: MockClock) -> None:
    """Cancelling ``Ticket.wait`` does not cancel the command, and a later wait works (X1)."""
    async with running_scenario(3, seed=3) as cluster:
        leader = await warm(cluster)
        for number, cut in enumerate(every_cut(), start=2):
            ticket = leader.submit_nowait(b"%d" % number)
            result = await cut.run(ticket.wait())
            assert result == (None if cut.was_made else number)
            assert await ticket.wait() == number


# ------------------------------------------------------------------------------------------- reads and waits

CALLS: dict[str, Callable[[Node], Awaitable[object]]] = {
    "read": lambda node: node.read(lambda machine: machine.commands),
    "read, stale": lambda node: node.read(lambda machine: machine.commands, consistency="stale"),
    "read_index": lambda node: node.read_index(),
    "barrier": lambda node: node.barrier(),
    "verify_leader": lambda node: node.verify_leader(),
    "wait_applied": lambda node: node.wait_applied(LogIndex(1)),
    "wait_leader": lambda node: node.wait_leader(),
}


async def test_read_or_wait_cancelled_everywhere(autojump_clock: MockClock) -> None:
    """A cancelled read or wait has no effect, and the next one works (X3)."""
    async with running_scenario(3, seed=4) as cluster:
        leader = await warm(cluster)
        before = leader.statistics()
        for name, call in CALLS.items():
            for cut in every_cut():
                await cut.run(call(leader))
                after = leader.statistics()
                assert (after.last_index, after.term, after.role) == (before.last_index, before.term, before.role), name
                assert await leader.read(lambda machine: list(machine.commands)) == [b"before"], name
            for lot in (
                leader._server.require_leadership().read_lot,
                *leader._server.require_leadership().confirmations.lots.values(),
                leader._server.change_lot,
                leader._server.require_leadership().waiting,
            ):
                assert not lot, name


async def test_snapshot_cancelled_everywhere(autojump_clock: MockClock) -> None:
    """A cancelled ``snapshot`` keeps the old snapshot and leaves nothing unfinished, and the next one works (X2)."""
    store = SnapshotsUnderControl()
    parts = NodeParts()
    async with open_node(
        parts.config,
        Saving(),
        log_store=parts.store,
        snapshot_store=store,
        transport=parts.network.transport(N1),
        environment=parts.environment,
    ) as node:
        await node.wait_leader()
        for cut in every_cut():
            await node.propose(b"x")
            before = node.statistics().snapshots.index
            snapshot = await cut.run(node.snapshot())
            assert (snapshot is None) is cut.was_made
            await trio.sleep(1)
            assert store.unfinished == []
            assert node.statistics().snapshots.index in (before, node.last_applied)
            assert (await node.snapshot()).position.index == node.last_applied


# ------------------------------------------------------------------------------------------- opening and closing


async def test_open_node_cancelled_everywhere(autojump_clock: MockClock) -> None:
    """A node that is cancelled at any moment from opening to closing leaves nothing behind, and opens again (X2)."""

    async def open_use_close(parts: NodeParts) -> None:
        async with parts.open() as node:
            await node.wait_leader()
            await node.propose(b"a")

    for cut in every_cut():
        parts = NodeParts()
        with nothing_left(parts.network):
            await cut.run(open_use_close(parts))
        assert parts.store.closed
        async with parts.open() as node:
            await node.wait_leader()
            await node.barrier()
            machine = node.machine
            assert isinstance(machine, Machine)
            assert machine.count <= 1
        assert cut.was_made or machine.count == 1


async def test_aclose_cancelled_everywhere(autojump_clock: MockClock) -> None:
    """A node whose ``aclose`` is cancelled ends and leaves nothing behind (X2)."""
    for cut in every_cut():
        parts = NodeParts()
        with nothing_left(parts.network):
            async with parts.open() as node:
                await node.wait_leader()
                ticket = node.submit_nowait(b"a")
                await cut.run(node.aclose())
                await node.wait_closed()
                with pytest.raises(trio_raft.LeadershipLost):
                    await ticket.wait()
                await node.aclose()


async def test_serve_node_start_cancelled_everywhere(autojump_clock: MockClock) -> None:
    """A node whose start in a nursery is cancelled leaves nothing behind (X2)."""
    for cut in every_cut():
        parts = NodeParts()
        with nothing_left(parts.network):
            async with trio.open_nursery() as nursery:
                node = await cut.run(nursery.start(parts.serve))
                if node is not None:
                    await node.aclose()
                assert cut.was_made or node is not None


# ------------------------------------------------------------------------------------------- inner tasks


async def test_journal_run_cancelled_everywhere(autojump_clock: MockClock) -> None:
    """After a cancel of the journal, the disk has a prefix of the queue, with all that is durable (S1, S2)."""
    entries = commands(1, [1, 1, 2])
    for cut in every_cut():
        server = await make_server()
        journal, store = server.journal, store_of(server)

        async def feed(cut: Cut = cut) -> None:
            async with trio.open_nursery() as nursery:
                nursery.start_soon(write, nursery)
                await cut.run(journal.run(server))  # noqa: B023  # awaited before the next turn
                nursery.cancel_scope.cancel()

        async def write(_: trio.Nursery) -> None:
            for entry in entries:
                journal.append(entry)  # noqa: B023  # runs within this turn of the loop
                journal.save_vote(Term(entry.term), None)  # noqa: B023
                await trio.sleep(0.0003)
            journal.close()  # noqa: B023

        await feed()
        assert store.on_disk == entries[: len(store.on_disk)]
        assert journal.durable_index <= len(store.on_disk)
        executed = sum(len(batch) for batch in store.batches)
        assert journal.durable_position <= executed
        # At most one write was executed but not recorded as durable.
        assert len(store.batches) - len(store.noted) <= 1
        if not cut.was_made:
            assert journal.durable_index == 3


async def test_settle_first_configuration_cancelled_everywhere(autojump_clock: MockClock) -> None:
    """A cancelled first start leaves no task behind, and the next attempt finishes it (O1, X2)."""
    for cut in every_cut():
        server = await make_server(config=make_config(members=(N1,)), settled=False)
        before = tasks_now()
        async with trio.open_nursery() as nursery:
            nursery.start_soon(server.journal.run, server)
            await cut.run(settle_first_configuration(server))
            await settle_first_configuration(server)
            assert server.standing.ready
            nursery.cancel_scope.cancel()
        assert tasks_now() == before
