"""Client sessions and log time on whole clusters: commands are applied once, whatever happens to the leader."""

import math

import pytest
import trio

import trio_raft
from tests.support.extent import extent
from tests.support.scenario import Journal, SavedJournal, limits_with, running_scenario
from trio_raft import LeadershipLost, NoLeader, NotLeader, Rejected
from trio_raft._calls.session_table import LAST_KEY_NUMBER
from trio_raft._types.entry import COMMAND_ID_BYTES, CommandId, EntryKind, in_session, record_size
from trio_raft.testing import OwnStorage


class Counter(Journal):
    """Refuses ``no`` with the number of commands so far."""

    def apply(self, entry: trio_raft.Committed[bytes]) -> int:
        if entry.command == b"no":
            raise Refused(super().apply(entry))
        return super().apply(entry)


class Refused(Rejected):
    def __init__(self, number: int) -> None:
        super().__init__(f"command {number} is refused")
        self.number = number


async def test_session_proposes(autojump_clock: object) -> None:
    """Commands in a session get the results of the state machine, also many at once."""
    async with running_scenario() as cluster:
        leader = await cluster.elected()
        async with leader.session() as session:
            results: list[int] = []

            async def propose(command: bytes) -> None:
                results.append(await session.propose(command))

            async with trio.open_nursery() as nursery:
                for number in range(500):
                    nursery.start_soon(propose, b"%d" % number)
            assert sorted(results) == list(range(1, 501))
        await cluster.converged()


class Stored(SavedJournal):
    """Stores its state itself, in a list that outlives its node."""

    def __init__(self, storage: list[tuple[int, int, bytes]]) -> None:
        super().__init__()
        self.applied = storage

    def applied_index(self) -> trio_raft.LogIndex:
        return trio_raft.LogIndex(self.applied[-1][0] if self.applied else 0)


@pytest.mark.parametrize("snapshot", extent([True], [False, True]))
async def test_session_with_a_machine_that_stores_its_state(autojump_clock: object, snapshot: bool) -> None:
    """After a restart, such a machine applies nothing twice, and its server still knows the sessions (C1, S8)."""
    async with running_scenario(machine=OwnStorage(Stored, list)) as cluster:
        leader = await cluster.elected()
        async with leader.session() as session:
            assert [await session.propose(command) for command in (b"a", b"b")] == [1, 2]
            for name in cluster.others(leader):
                if snapshot:
                    await cluster.nodes[name].snapshot()
                await cluster.restart(name)
            assert await session.propose(b"c") == 3
            await trio.sleep(1)
            assert [machine.commands for machine in cluster.machines.values()] == [[b"a", b"b", b"c"]] * 3
            await cluster.restart(leader.node_id)
            leader = await cluster.elected()
            copy = in_session(CommandId(*session._id, LAST_KEY_NUMBER + 1), b"a")
            ticket = leader._server.proposals.submit_if_possible(copy, EntryKind.SESSION_COMMAND)
            assert ticket is not None
            assert await ticket.wait() == 1
        await cluster.converged()
        assert [machine.commands for machine in cluster.machines.values()] == [[b"a", b"b", b"c"]] * 3


@pytest.mark.parametrize("lifetime", [0, 1 << 32, 1.5])
async def test_session_with_a_wrong_lifetime(autojump_clock: object, lifetime: int) -> None:
    """A lifetime that the log cannot store is refused before anything is sent."""
    async with running_scenario(1) as cluster:
        leader = await cluster.elected()
        with pytest.raises(ValueError, match="a whole number of seconds"):
            async with leader.session(lifetime=lifetime):
                pass


async def test_session_retries_after_a_lost_leadership(autojump_clock: object) -> None:
    """A command that was in the log when the leadership ended is applied once, and its caller gets the result (C1)."""
    async with running_scenario(machine=Counter) as cluster:
        leader = await cluster.elected()
        others = cluster.others(leader)
        async with leader.session() as session:
            await session.propose(b"a")
            outcomes: list[int] = []

            async def propose(command: bytes) -> None:
                try:
                    outcomes.append(await session.propose(command))
                except Refused as error:
                    outcomes.append(error.number)

            await cluster.kill(*others)
            async with trio.open_nursery() as nursery:
                nursery.start_soon(propose, b"b")
                await trio.sleep(0.01)
                nursery.start_soon(propose, b"no")
                await cluster.until(lambda: leader.role != "leader")
                # Only a server with the longest log can win its vote.
                await cluster.start(others[0])
            assert sorted(outcomes) == [2, 3]
            await cluster.start(others[1])
        await cluster.converged()
        assert leader.machine.commands == [b"a", b"b", b"no"]


async def test_session_that_begins_without_a_leader(autojump_clock: object) -> None:
    """A session may begin before there is a leader.  Then all commands fail together, and later ones open it (C1)."""
    async with running_scenario(start=False) as cluster:
        await cluster.start("n1")
        async with cluster.nodes["n1"].session() as session:
            began, ended = trio.current_time(), list[float]()

            async def propose() -> None:
                with pytest.raises(NoLeader):
                    await session.propose(b"no")
                ended.append(trio.current_time() - began)

            async with trio.open_nursery() as nursery:
                for _ in range(20):
                    nursery.start_soon(propose)
            assert max(ended) < 2 * min(ended)
            await cluster.start("n2", "n3")
            await cluster.elected()
            await session.propose(b"a")
        await cluster.converged()
        assert cluster.nodes["n1"].machine.commands == [b"a"]


async def test_session_when_another_server_leads(autojump_clock: object) -> None:
    """A follower refuses sessions, and a command that was sent before the change of leader ends with LeadershipLost."""
    async with running_scenario(forwarding=False) as cluster:
        leader = await cluster.elected()
        others = cluster.others(leader)
        async with cluster.nodes[others[0]].session() as session:
            with pytest.raises(NotLeader):
                await session.propose(b"0")
        async with leader.session() as session:
            await session.propose(b"0")
            cluster.partition([leader.node_id], others)
            async with trio.open_nursery() as nursery:

                async def propose() -> None:
                    with pytest.raises(LeadershipLost):
                        await session.propose(b"a")

                nursery.start_soon(propose)
                await cluster.elected(*others)
                cluster.heal()
            with pytest.raises(NotLeader):
                await session.propose(b"b")


# ---------------------------------------------------------------------------------------------- log time


class Leases(Journal):
    """Each command is a lease of so many seconds."""

    def __init__(self) -> None:
        super().__init__()
        self.ends: list[float] = []
        self.expired: list[tuple[int, float]] = []
        """For each expiry: the number of commands before it, and the log time."""
        self.times: list[float] = []

    def apply(self, entry: trio_raft.Committed[bytes]) -> int:
        self.times.append(entry.time)
        self.ends.append(entry.time + float(entry.command))
        return super().apply(entry)

    def next_expiry(self) -> float:
        return min(self.ends, default=math.inf)

    def expire(self, time: float) -> None:
        self.expired.append((len(self.applied), time))
        self.ends = [end for end in self.ends if end > time]


class SlowLeases(Leases):
    runs_in_thread = True


@pytest.mark.parametrize("machine", extent([Leases], [Leases, SlowLeases]))
async def test_leases_expire_without_commands(autojump_clock: object, machine: type[Leases]) -> None:
    """The leader appends an entry when a lease ends, and every server expires the lease at this entry (C2).

    A lease that has ended before it begins is removed at once.
    """
    async with running_scenario(machine=machine) as cluster:
        leader = await cluster.elected()
        machines = cluster.machines.values()
        leases = [each for each in machines if isinstance(each, Leases)]
        assert len(leases) == 3
        await leader.propose(b"-1")
        assert leader.machine.ends == []
        await leader.propose(b"5")
        began = trio.current_time()
        before = leader.commit_index
        await cluster.until(lambda: all(len(each.expired) == 2 for each in leases))
        # Log time is behind by up to three heartbeat intervals, at both ends of the lease.
        assert abs(trio.current_time() - began - 5) < 3 * trio_raft.Timeouts().heartbeat_interval
        await trio.sleep(extent(10, 100))
        assert [each.expired for each in leases] == 3 * [leases[0].expired]
        assert len(leases[0].expired) == 2
        assert leader.commit_index == before + 1


async def test_sessions_expire_without_commands(autojump_clock: object) -> None:
    """An unused session ends on every server, and its next command opens another one (C1, C2)."""
    async with running_scenario() as cluster:
        leader = await cluster.elected()
        async with leader.session(lifetime=10) as session:
            assert await session.propose(b"a") == 1
            tables = [node._server.sessions for node in cluster.running()]
            await trio.sleep(9)
            assert [len(table) for table in tables] == [1, 1, 1]
            await trio.sleep(2)
            assert [len(table) for table in tables] == [0, 0, 0]
            assert await session.propose(b"b") == 2
        await trio.sleep(1)
        assert [len(table) for table in tables] == [0, 0, 0]


async def test_largest_command_in_a_session(autojump_clock: object) -> None:
    """A command of the largest size fits into the messages of all members, also with its session's id."""
    frame = record_size(20_000 + COMMAND_ID_BYTES)
    limits = limits_with(max_command_bytes=20_000, max_batch_bytes=20_000, max_frame_body=frame)
    async with running_scenario(limits=limits) as cluster:
        leader = await cluster.elected()
        async with leader.session() as session:
            assert await session.propose(bytes(20_000)) == 1
    with pytest.raises(trio_raft.ConfigurationError, match=r"limits\.max_frame_body"):
        limits_with(max_command_bytes=20_000, max_batch_bytes=20_000, max_frame_body=frame - 8)


@pytest.mark.soak
async def test_session_across_leaders(autojump_clock: object) -> None:
    """Tasks share a session while leaders crash: each command is applied once, and each caller gets its result (C1)."""
    async with running_scenario() as cluster:
        leader = await cluster.elected()
        home, results = cluster.nodes[cluster.others(leader)[0]], dict[bytes, int]()

        async def propose(session: trio_raft.Session[bytes, int], task: int) -> None:
            for number in range(30):
                command = b"%d-%d" % (task, number)
                results[command] = await session.propose(command)
                await trio.sleep(0.2)

        async with home.session() as session, trio.open_nursery() as nursery:
            for task in range(10):
                nursery.start_soon(propose, session, task)
            for _ in range(extent(1, 3)):
                leader = await cluster.elected()
                await trio.sleep(0.5)
                victim = leader.node_id if leader is not home else cluster.others(home)[0]
                await cluster.kill(victim)
                await trio.sleep(3)
                await cluster.start(victim)
        await cluster.converged()
        assert sorted(home.machine.commands) == sorted(results)
        assert sorted(results.values()) == list(range(1, 301))
        assert [home.machine.commands[number - 1] for number in results.values()] == list(results)


async def test_log_time_after_a_restart(autojump_clock: object) -> None:
    """A restarted server knows the time of its last entry, also if memory has no room for that entry (C2)."""
    async with running_scenario(1, limits=limits_with(log_memory_bytes=1)) as cluster:
        leader = await cluster.elected()
        await leader.propose(b"a")
        newest = leader._server.sessions.time
        await cluster.restart(leader.node_id)
        assert cluster.nodes["n1"]._server.log_clock.newest >= newest > 0
