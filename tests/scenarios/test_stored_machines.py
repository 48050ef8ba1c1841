"""Machines with their own storage across restarts, and the change feed with expiries."""

import errno
import json
import math
from contextlib import asynccontextmanager, suppress

import pytest
import trio

import trio_raft
from tests.support.extent import extent
from tests.support.scenario import limits_with, running_scenario
from trio_raft import Expired, LogCompacted, NoLeader, Rejected, SessionExpired, Snapshots
from trio_raft._server.applying import history, machine_notes
from trio_raft.testing import OwnStorage
from trio_raft.testing._world.member import DIRECTORY

EMPTY = {"owners": [], "ends": math.inf, "index": 0}

NOTES = DIRECTORY / "machine.notes"


class Lock(trio_raft.StateMachine[tuple[str, float], int]):
    """Its storage is a list with the state after each transaction."""

    def __init__(self, disk):
        self.disk = disk

    def __eq__(self, other):
        return self.disk[-1] | {"index": 0} == other.disk[-1] | {"index": 0}

    __hash__ = None

    def commit(self, **changes):
        self.disk.append(self.disk[-1] | changes)

    def applied_index(self):
        return self.disk[-1]["index"]

    def apply(self, entry):
        owner, seconds = entry.command
        if self.next_expiry() < math.inf:
            raise Rejected("taken")
        self.commit(owners=[*self.disk[-1]["owners"], owner], ends=entry.time + seconds, index=entry.index)
        return entry.index

    def next_expiry(self):
        return self.disk[-1]["ends"]

    def expire(self, now):
        self.commit(ends=math.inf)

    def snapshot(self):
        return [json.dumps(self.disk[-1]).encode()]

    def restore(self, state):
        self.commit(**json.loads(b"".join(state)) | {"index": state.index})


class IndexedLock(Lock):
    def expire(self, time, *, index):
        self.commit(ends=math.inf, index=index)


class LockInThread(Lock):
    runs_in_thread = True


class LockInMemory(Lock):
    def __init__(self, _):
        super().__init__([EMPTY])

    def applied_index(self):
        return None


STORED = [Lock, IndexedLock, LockInThread]


@asynccontextmanager
async def running(kind, **settings):
    async with running_scenario(size=1, machine=OwnStorage(kind, lambda: [EMPTY]), **settings) as cluster:
        yield cluster, cluster.machines["n1"].disk


async def restarted(cluster):
    await cluster.kill("n1")
    await cluster.start("n1")
    node = await cluster.elected()
    await node.barrier()
    return node


async def contend(node):
    """Causes expiries after a command, at an entry without one, and before a command."""
    await node.propose(("past", -1.0))
    await node.propose(("alice", 1.0))
    with pytest.raises(Rejected):
        await node.propose(("bob", 1.0))
    await trio.sleep(3)
    node._server.log_clock.next_expiry = lambda: math.inf  # As under load, the leader appends no entry for an expiry.
    for number in range(8):
        with suppress(Rejected):
            await node.propose((str(number), 1.0))
        await trio.sleep(0.7)
    await trio.sleep(2)
    await node.propose(("last", 1e6))


async def feed(node, **options):
    found = []
    with trio.move_on_after(0.5):
        async for change in node.changes(**options):
            found.append(change if isinstance(change, Expired) else (change.index, change.command))  # noqa: PERF401
    return found


@pytest.mark.gate_cases(2)
@pytest.mark.parametrize("kind", STORED)
async def test_restart_after_any_transaction(autojump_clock, kind):
    """Whichever transaction was the last that survived, a restart repeats exactly the later ones (S8)."""
    async with running(kind) as (cluster, disk):
        node = await restarted(cluster)
        await contend(node)
        expected, changes = list(disk), await feed(node, after=0, expiries=True)
        for kept in [*range(len(disk), 0, -1), *extent([], range(1, len(disk)))]:
            del disk[kept:]
            node = await restarted(cluster)
            assert disk == expected
            assert await feed(node, after=0, expiries=True) == changes


@pytest.mark.soak
@pytest.mark.parametrize("kind", STORED)
async def test_keys_keep_their_outcomes(autojump_clock, kind, monkeypatch):
    """Results and rejections survive restarts, a torn note and compaction, and the notes stay small (C1, S8)."""
    monkeypatch.setattr(machine_notes, "SPARE_BYTES", 100)
    async with running(kind) as (cluster, _):
        node = await restarted(cluster)
        async with node.session() as session:
            won, lost = await session.new_key(), await session.new_key()
            first = await session.propose(("alice", 1.0), key=won)
            with pytest.raises(Rejected):
                await session.propose(("bob", 1.0), key=lost)
        await trio.sleep(3)
        disk = cluster.disks["n1"]
        for _ in range(2):
            for _ in range(100):
                await node.propose(("nobody", math.inf))
            assert len(disk.contents(NOTES)) < 600
            await cluster.kill("n1")
            disk.overwrite(NOTES, disk.contents(NOTES) + b"\x20\0\0\0torn note")
            node = await restarted(cluster)
            async with node.session() as session:
                assert await session.propose(("alice", 1.0), key=won) == first
                with pytest.raises(Rejected, match="taken"):
                    await session.propose(("bob", 1.0), key=lost)


async def test_restart_without_notes(autojump_clock):
    """A lost result and unknown expiries are errors, and nothing is applied twice (C1)."""
    async with running(IndexedLock) as (cluster, disk):
        node = await restarted(cluster)
        async with node.session() as session:
            key = await session.new_key()
            await session.propose(("alice", -1.0), key=key)
        await cluster.kill("n1")
        cluster.disks["n1"].remove(NOTES)
        node = await restarted(cluster)
        async with node.session() as session:
            with pytest.raises(SessionExpired, match="certainly applied"):
                await session.propose(("alice", -1.0), key=key)
        assert disk[-1]["owners"] == ["alice"]
        with pytest.raises(LogCompacted):
            await feed(node, after=0, expiries=True)


@pytest.mark.gate_cases(2)
@pytest.mark.parametrize("kind", STORED)
async def test_expiry_waits_on_a_full_disk(autojump_clock, kind):
    """An expiry runs only once its note is stored (S8)."""
    async with running(kind) as (cluster, disk):
        node = await restarted(cluster)
        await node.propose(("alice", 1.0))
        cluster.disks["n1"].fail("write", errno.ENOSPC, times=None, prefix=NOTES.name)
        await trio.sleep(3)
        assert disk[-1]["ends"] < math.inf
        cluster.disks["n1"].mend()
        await node.propose(("bob", 1.0))
        assert disk[-1]["owners"] == ["alice", "bob"]


async def test_snapshot_during_replay(autojump_clock):
    """No snapshot has an earlier index than the state in it (S8)."""
    async with running(Lock, limits=limits_with(apply_batch_entries=1)) as (cluster, _):
        node = await restarted(cluster)
        for _ in range(40):
            last = await node.propose(("nobody", math.inf))
        await cluster.restart("n1")
        assert (await cluster.nodes["n1"].snapshot()).position.index >= last


@pytest.mark.parametrize("kind", [Lock, LockInMemory])
async def test_changes_resume_anywhere(autojump_clock, kind):
    """The feed has every expiry, also below a snapshot after a restart, and resuming loses none."""
    async with running(kind) as (cluster, _):
        node = await restarted(cluster)
        await contend(node)
        changes = await feed(node, after=0, expiries=True)
        commands = [each for each in changes if not isinstance(each, Expired)]
        assert len(changes) - len(commands) == len(node.machine.disk[-1]["owners"]) - 1
        await node.snapshot()
        node = await restarted(cluster)
        assert await feed(node, after=0) == commands
        for count, change in enumerate(changes, start=1):
            after = change if isinstance(change, Expired) else change[0]
            assert await feed(node, after=after, expiries=True) == changes[count:]


@pytest.mark.soak
@pytest.mark.parametrize(("remembered", "trailing"), [(100, 8), (1, 100), (1, 8)])
async def test_changes_omit_unapplied_commands(autojump_clock, monkeypatch, remembered, trailing):
    """The history or a whole log says which commands were applied; without both, the feed fails (C1)."""
    monkeypatch.setattr(history, "MAX_SKIPPED_INDEXES", remembered)
    async with running(LockInMemory, snapshots=Snapshots(trailing_entries=trailing)) as (cluster, _):
        node = await restarted(cluster)
        # More than one segment, because a restart finds all entries of the segments that were not deleted.
        for _ in range(24):
            after = await node.propose(("x" * 15_000, math.inf))
        async with node.session() as session:
            key = await session.new_key()
            for _ in range(4):
                index = await session.propose(("alice", 1e6), key=key)
        await node.snapshot()
        node = await restarted(cluster)
        if (remembered, trailing) == (1, 8):
            with pytest.raises(LogCompacted) as caught:
                await feed(node, after=after)
            assert await feed(node, after=caught.value.first_index - 1) == []
        else:
            assert await feed(node, after=after) == [(index, ("alice", 1e6))]


@pytest.mark.parametrize("leads", extent([True], [False, True]))
async def test_changes_require_a_leader(autojump_clock, leads):
    """A reader waits in an idle cluster, fails while its server is cut off, and can go on afterwards."""
    async with running_scenario() as cluster:
        leader = await cluster.elected()
        node = leader if leads else cluster.nodes[cluster.others(leader)[0]]
        changes = node.changes(require_leader=True)
        with pytest.raises(trio.TooSlowError), trio.fail_after(10):
            await anext(changes)
        others = cluster.others(node)
        await cluster.kill(*others)
        with pytest.raises(NoLeader), trio.fail_after(10):
            await anext(changes)
        await cluster.start(*others)
        await cluster.write(await cluster.elected(), b"a")
        assert (await anext(changes)).command == b"a"


async def test_changes_go_on_after_an_undecodable_command(autojump_clock):
    """The error takes the place of the command, and the expiry that followed it still comes."""

    class Retyped(Lock):
        command_type = tuple[str, float]

    async with running(Retyped) as (cluster, _):
        node = await restarted(cluster)
        index = await node.propose(("past", -1.0))
        await node.snapshot()
        Retyped.command_type = int
        changes = (await restarted(cluster)).changes(after=0, expiries=True)
        with pytest.raises(ValueError, match="not a command"):
            await anext(changes)
        with trio.fail_after(1):
            assert (await anext(changes)).index == index
        # The final check applies the whole log again.
        Retyped.command_type = tuple[str, float]
