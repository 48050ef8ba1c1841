"""Programs that follow the committed commands, wait for a condition, or check commands before they are logged."""

import pytest
import trio

import trio_raft
from tests.support.extent import extent
from tests.support.scenario import Journal, limits_with, running_scenario
from trio_raft import Committed, LogCompacted, Node, Rejected, Snapshots
from trio_raft._types.entry import CommandId, EntryKind, in_session

WAITERS = extent(1000, 5000)


async def take(changes: trio_raft.Changes[bytes], count: int) -> list[Committed[bytes]]:
    """The next changes."""
    return [await anext(changes) for _ in range(count)]


async def send_twice(leader: Node, session: trio_raft.Session[bytes, int], command: bytes) -> list[object]:
    """Send a command again under its own number, as after a leadership that was lost.  Returns both results."""
    data = in_session(CommandId(*session._id, 100), command)
    tickets = [leader._server.proposals.submit_if_possible(data, EntryKind.SESSION_COMMAND) for _ in range(2)]
    return [await ticket.wait() for ticket in tickets if ticket is not None]


# ------------------------------------------------------------------------------------------------ changes


async def test_changes_first_from_the_log_and_then_live(autojump_clock: object) -> None:
    """Every server yields all commands in order, with index and term: old ones from the log, and then new ones."""
    async with running_scenario(limits=limits_with(log_memory_bytes=1)) as cluster:
        leader = await cluster.elected()
        await cluster.write_many(leader, [b"%d" % number for number in range(300)])
        follower = cluster.nodes[cluster.others(leader)[0]]
        found: list[Committed[bytes]] = []

        async def follow() -> None:
            async for entry in follower.changes(after=0):
                found.append(entry)
                assert entry.index <= follower.last_applied

        async with trio.open_nursery() as nursery:
            nursery.start_soon(follow)
            await cluster.until(lambda: len(found) == 300)
            await leader.transfer_leadership()
            leader = await cluster.elected()
            await cluster.write(leader, b"live")
            await cluster.until(lambda: len(found) == 301)
            nursery.cancel_scope.cancel()
        assert [(entry.index, entry.term, entry.command) for entry in found] == follower.machine.applied
        assert [entry.time for entry in found] == sorted(entry.time for entry in found)
        # From any known index on, and by default only what comes later.
        assert [entry.index for entry in await take(leader.changes(after=found[10].index), 2)] == [
            found[11].index,
            found[12].index,
        ]
        later = leader.changes()
        await cluster.write(leader, b"later")
        assert [entry.command for entry in await take(later, 1)] == [b"later"]


async def test_changes_cancelled(autojump_clock: object) -> None:
    """A cancelled reader goes on with the entry that it has not got."""
    async with running_scenario(size=1) as cluster:
        leader = await cluster.elected()
        changes = leader.changes()
        with trio.move_on_after(1):
            await anext(changes)
        await cluster.write(leader, b"a")
        await cluster.write(leader, b"b")
        assert [entry.command for entry in await take(changes, 1)] == [b"a"]
        with trio.move_on_after(0):
            await trio.lowlevel.checkpoint()
            await anext(changes)
        assert [entry.command for entry in await take(changes, 1)] == [b"b"]


async def test_changes_that_a_snapshot_covers(autojump_clock: object) -> None:
    """A reader that asks for removed entries gets an error with the first index that it can read."""
    snapshots = Snapshots(threshold_entries=20, trailing_entries=5)
    async with running_scenario(size=1, snapshots=snapshots) as cluster:
        leader = await cluster.elected()
        slow = leader.changes(after=0)
        assert [entry.index for entry in await take(slow, 0)] == []
        for number in range(60):
            await cluster.write(leader, b"%d" % number)
        await trio.sleep(1)
        with pytest.raises(LogCompacted, match="the log begins at index") as caught:
            await anext(slow)
        first_index = caught.value.first_index
        assert first_index == leader.statistics().first_index > 1
        [entry] = await take(leader.changes(after=first_index - 1), 1)
        assert entry.index == first_index


async def test_changes_of_a_session(autojump_clock: object) -> None:
    """A command that a session sent twice is one change."""
    async with running_scenario(size=1) as cluster:
        leader = await cluster.elected()
        changes = leader.changes()
        async with leader.session() as session:
            await session.open()
            assert await send_twice(leader, session, b"a") == [1, 1]
            await session.propose(b"b")
            assert [entry.command for entry in await take(changes, 2)] == [b"a", b"b"]


async def test_changes_of_a_closed_node(autojump_clock: object) -> None:
    """Closing a node ends the wait for its next change."""
    async with running_scenario(size=1) as cluster:
        leader = await cluster.elected()

        async def wait() -> None:
            with pytest.raises(trio.ClosedResourceError):
                await anext(leader.changes())

        async with trio.open_nursery() as nursery:
            nursery.start_soon(wait)
            await trio.sleep(1)
            await leader.aclose()


# ------------------------------------------------------------------------------------------------ waits


class Turns(trio.abc.Instrument):
    """Counts the looks at conditions in each turn of the event loop."""

    looks = most = 0

    def before_io_wait(self, timeout: float) -> None:
        self.most, self.looks = max(self.most, self.looks), 0


@pytest.mark.soak
async def test_wait_for_with_many_waiters(autojump_clock: object) -> None:
    """Each condition is looked at once after a change, a bounded number in one turn, and wakes only its task (X5)."""
    async with running_scenario(size=1) as cluster:
        leader = await cluster.elected()
        looks, woken, turns = [0], list[int](), Turns()

        async def wait(number: int) -> None:
            def reached(node: Node) -> bool:
                looks[0] += 1
                turns.looks += 1
                return len(node.machine.applied) > number

            await leader.wait_for(reached)
            woken.append(number)

        async with trio.open_nursery() as nursery:
            for number in range(WAITERS):
                nursery.start_soon(wait, number)
            await trio.sleep(1)
            before = looks[0]
            # The journal and the commit index change more often than the state machine's state.
            await cluster.write_many(leader, [b"%d" % number for number in range(3)])
            turns.looks = 0
            trio.lowlevel.add_instrument(turns)
            await cluster.write(leader, b"a")
            await cluster.until(lambda: len(woken) == 4)
            trio.lowlevel.remove_instrument(turns)
            assert sorted(woken) == [0, 1, 2, 3]
            assert looks[0] - before < 12 * WAITERS
            assert 0 < turns.most <= 200
            nursery.cancel_scope.cancel()


async def test_wait_for_an_error_of_the_predicate(autojump_clock: object) -> None:
    """An exception of the predicate reaches its caller, and no other one."""
    async with running_scenario(size=1) as cluster:
        leader = await cluster.elected()

        async def wait_for_error() -> None:
            with pytest.raises(ZeroDivisionError):
                await leader.wait_for(lambda node: 1 // (1 - len(node.machine.applied)) == 2)

        async with trio.open_nursery() as nursery:
            nursery.start_soon(wait_for_error)
            nursery.start_soon(leader.wait_for, lambda node: len(node.machine.applied) == 2)
            await trio.sleep(1)
            await cluster.write(leader, b"a")
            await trio.sleep(1)
            await cluster.write(leader, b"b")


# ------------------------------------------------------------------------------------------------ checks


class Names(Journal):
    """Takes each name once, and no empty one."""

    def apply(self, entry: Committed[bytes]) -> int:
        self.check(entry.command)
        return super().apply(entry)

    def check(self, command: bytes) -> None:
        if not command:
            raise ValueError("a name must not be empty")
        if command in self.commands:
            raise Rejected(f"{command!r} is taken")


async def test_check_refuses_before_the_log(autojump_clock: object) -> None:
    """A command that ``check`` refuses leaves no entry, and stops no node."""
    async with running_scenario(machine=Names) as cluster:
        leader = await cluster.elected()
        await cluster.write(leader, b"a")
        last_index = leader.statistics().last_index
        with pytest.raises(Rejected, match="is taken"):
            await leader.propose(b"a")
        with pytest.raises(Rejected, match="is taken"):
            await leader.submit(b"a")
        with pytest.raises(Rejected, match="is taken"):
            leader.submit_nowait(b"a")
        with pytest.raises(ValueError, match="must not be empty"):
            await leader.propose(b"")
        follower = cluster.nodes[cluster.others(leader)[0]]
        with pytest.raises(Rejected, match="is taken"):
            await follower.propose(b"a")
        with pytest.raises(ValueError, match="must not be empty"):
            await follower.propose(b"")
        async with leader.session() as session:
            with pytest.raises(Rejected, match="is taken"):
                await session.propose(b"a")
            # The copy is not checked: the first one took the name (C1).
            assert await send_twice(leader, session, b"b") == [2, 2]
        assert leader.statistics().last_index - last_index <= 5
        assert cluster.commands(leader.node_id) == [b"a", b"b"]


async def test_check_while_a_command_waits_for_room(autojump_clock: object) -> None:
    """The caller gets the refusal also if its command had to wait, and those behind it go on."""
    limits = limits_with(pending_bytes=1)
    async with running_scenario(machine=Names, limits=limits) as cluster:
        leader = await cluster.elected()
        refused: list[str] = []

        async def propose(command: bytes) -> None:
            try:
                await leader.propose(command)
            except (Rejected, ValueError) as error:
                refused.append(str(error))

        async with trio.open_nursery() as nursery:
            for command in (b"a", b"a", b"", b"b"):
                nursery.start_soon(propose, command)
        assert sorted(refused) == ["a name must not be empty", "b'a' is taken"]
        assert sorted(cluster.commands(leader.node_id)) == [b"a", b"b"]


async def test_check_after_a_change_of_leader(autojump_clock: object) -> None:
    """A new leader checks no command before it has applied everything that it inherited (C1)."""
    async with running_scenario(machine=Names) as cluster:
        old = await cluster.elected()
        refused: list[str] = []

        async def propose(node: Node) -> None:
            await node.wait_for(lambda node: node.role == "leader")
            with pytest.raises(Rejected):
                await node.propose(b"a")
            refused.append(node.node_id)

        async with trio.open_nursery() as nursery:
            for name in cluster.others(old):
                nursery.start_soon(propose, cluster.nodes[name])
            await cluster.write(old, b"a")
            # The others have the command, but do not know yet that it is committed.
            await cluster.kill(old.node_id)
            await cluster.until(lambda: refused)
            nursery.cancel_scope.cancel()
        assert [data for _, data in cluster.stored(refused[0])] == [b"a"]
