"""A member copies a large state in steps, and reports a value that cannot be saved."""

import threading
from typing import Any

import attrs
import pytest
import trio

import trio_raft
from tests.support.status import problem, problems, until_status
from trio_raft import command
from trio_raft._classes.copier import ClassCopier
from trio_raft._cli.cluster.output import verification_lines
from trio_raft._server.divergence import hashing
from trio_raft._server.snapshots import closing
from trio_raft.store import StoreMachine, use_store
from trio_raft.testing import ClusterSettings

STEP_SECONDS = 0.02


class Shelf(trio_raft.Replicated):
    count: int = 0
    items: dict[str, Any] = {}

    @command
    def add(self) -> int:
        self.count += 1
        self.items[f"item {self.count}"] = [self.count]
        return self.count

    @command
    def fill(self, count: int) -> None:
        self.items.update({str(number): [number] for number in range(count)})

    @command
    def spoil(self) -> None:
        self.items["secret"] = [0, threading.Lock()]

    @command
    def mend(self) -> None:
        del self.items["secret"]


class InThread(Shelf):
    runs_in_thread = True


class Unguarded(Shelf):
    guards_state = False


class OwnDigest(Shelf):
    def state_digest(self):
        return self.count


class ExtendedDigest(Shelf):
    def state_digest(self):
        return super().state_digest(), self.count


@attrs.define
class SlowCopies:
    """Makes the next copies of some machines take virtual time."""

    due: dict = attrs.field(factory=dict)
    """Seconds, by the id of the machine."""
    running: int = 0
    made: int = 0

    def next_takes(self, seconds, *machines):
        self.due |= {id(machine): seconds for machine in machines}

    async def begun(self):
        while not self.running:  # noqa: ASYNC110
            await trio.sleep(STEP_SECONDS)


@pytest.fixture
def slow(monkeypatch):
    copies = SlowCopies()
    copy = ClassCopier.copy

    def slowly(copier):
        count = copier._machine.count
        ends = trio.current_time() + copies.due.pop(id(copier._machine), 0)
        copies.made += 1
        copies.running += 1
        try:
            while trio.current_time() < ends:
                trio.lowlevel.current_clock().jump(STEP_SECONDS / copies.running)
                yield
                assert copier._machine.count == count
        finally:
            copies.running -= 1
        return (yield from copy(copier))

    monkeypatch.setattr(ClassCopier, "copy", slowly)
    return copies


async def begin(cluster):
    leader = await cluster.wait_leader()
    await leader.propose(Shelf.add())
    await trio.sleep(3)
    return leader


@pytest.mark.soak
@pytest.mark.slow
@pytest.mark.parametrize(
    ("call", "cls"),
    [
        ("snapshot", Shelf),
        pytest.param("snapshot", InThread, marks=pytest.mark.soak),
        pytest.param("verify", Shelf, marks=pytest.mark.soak),
        ("verify", InThread),
    ],
)
async def test_a_long_copy_only_delays_commands(raft_cluster, slow, cls, call):
    """It takes longer than every timeout."""
    timeouts = trio_raft.Timeouts(replication_stall_timeout=5.0)
    async with raft_cluster(cls, ClusterSettings(timeouts=timeouts)) as cluster, trio.open_nursery() as nursery:
        leader = await begin(cluster)
        term = leader.term
        began = trio.current_time()
        slow.next_takes(9, cluster.machines[leader.node_id])
        nursery.start_soon(getattr(leader, call))
        await slow.begun()
        if cls is Shelf:
            assert await leader.read(lambda shelf: shelf.count) == 1
        nursery.start_soon(leader.propose, Shelf.add())
        await trio.sleep_until(began + 6.5)
        assert {each.code for each in (await leader.status()).problems} <= {"lagging"}
        assert [machine.count for machine in cluster.machines.values()].count(2) == 2
        assert slow.running
        assert await leader.propose(Shelf.add()) == 3
        verification = await leader.verify()
        assert (verification.diverged, verification.missing, leader.term) == ((), (), term)


@pytest.mark.slow
async def test_verify_waits_for_a_member_that_copies(raft_cluster, slow):
    async with raft_cluster(Shelf) as cluster:
        leader = await begin(cluster)
        slow.next_takes(2, *cluster.machines.values())
        verification = await leader.verify()
        assert (len(verification.digests), verification.diverged) == (3, ())


@pytest.mark.slow
async def test_followers_that_copy_store_entries_and_elect_a_leader(raft_cluster, slow):
    async with raft_cluster(Shelf) as cluster, trio.open_nursery() as nursery:
        leader = await begin(cluster)
        followers = [node for node in cluster.nodes.values() if node is not leader]
        for node in followers:
            slow.next_takes(1000, cluster.machines[node.node_id])
            nursery.start_soon(node.snapshot)
        await cluster.until(lambda: slow.running == 2, "both copy")
        with trio.fail_after(1):
            assert await leader.propose(Shelf.add()) == 2
        await cluster.kill(leader.node_id)
        await cluster.until(lambda: any(node.role == "leader" for node in followers), "one of them leads", within=8)
        assert slow.running == 2
        nursery.cancel_scope.cancel()


@pytest.mark.slow
async def test_a_leaders_snapshot_is_restored_only_after_a_copy(raft_cluster, slow):
    settings = ClusterSettings(snapshots=trio_raft.Snapshots(trailing_entries=0))
    async with raft_cluster(Shelf, settings) as cluster, trio.open_nursery() as nursery:
        leader = await begin(cluster)
        follower = next(node for node in cluster.nodes.values() if node is not leader)
        cluster.partition([follower.node_id], {*cluster.ids} - {follower.node_id})
        await leader.propose(Shelf.add())
        await trio.sleep(15)
        await leader.snapshot()
        slow.next_takes(4, cluster.machines[follower.node_id])
        nursery.start_soon(follower.snapshot)
        await slow.begun()
        cluster.heal()
        await cluster.until(lambda: follower.statistics().snapshots.installed, "it has installed the snapshot")
        await trio.sleep(0.5)
        assert (slow.running, cluster.machines[follower.node_id].count) == (1, 1)
        assert await follower.read(lambda shelf: shelf.count) == 2


@pytest.mark.parametrize("was_copied_before", [False, True])
async def test_an_orderly_close_outlasts_close_timeout_for_its_snapshot(raft_cluster, slow, caplog, was_copied_before):
    class Tenfold(Shelf):
        @command
        def add(self) -> int:
            self.count += 10
            return self.count

    settings = ClusterSettings(size=1, timeouts=trio_raft.Timeouts(close_timeout=1.0), compares_code=True)
    async with raft_cluster(Shelf, settings) as cluster:
        node = await begin(cluster)
        if was_copied_before:
            slow.next_takes(0.6, *cluster.machines.values())
            await node.verify()
        slow.next_takes(5, *cluster.machines.values())
        await cluster.deploy(Tenfold, orderly=True)
        assert "closes without a snapshot" not in caplog.text
        assert await (await cluster.wait_leader()).propose(Tenfold.add()) == 11


@pytest.mark.slow
async def test_a_copy_that_never_ends_holds_a_close_only_for_a_bounded_time(raft_cluster, slow, caplog, monkeypatch):
    monkeypatch.setattr(closing, "MAX_COPY_SECONDS", 3.0)
    async with raft_cluster(Shelf, size=1) as cluster:
        await begin(cluster)
        slow.next_takes(1000, *cluster.machines.values())
        began = trio.current_time()
        await cluster.deploy(Shelf, orderly=True)
        assert trio.current_time() - began < 4
        assert "closes without a snapshot" in caplog.text
        assert await (await cluster.wait_leader()).propose(Shelf.add()) == 2


async def test_a_disk_that_hangs_during_the_closing_snapshot_ends_the_close(raft_cluster, slow, caplog):
    async with raft_cluster(Shelf, size=1) as cluster, trio.open_nursery() as nursery:
        node = await begin(cluster)
        slow.next_takes(3, *cluster.machines.values())
        closed = trio.Event()

        async def close():
            await node.aclose()
            closed.set()

        nursery.start_soon(close)
        await slow.begun()
        cluster.workers["n1"].pause()
        with trio.fail_after(3 + 2 * cluster.settings.timeouts.replication_stall_timeout):
            await closed.wait()
        assert "closes without a snapshot" in caplog.text
        cluster.workers["n1"].resume()


async def test_hashing_pauses_while_commands_wait_for_a_copy(raft_cluster, slow, monkeypatch):
    copies_beside = []
    begun = trio.Event()
    hash_in_steps = hashing._steps

    def watched(*arguments):
        begun.set()
        for _ in range(200):
            copies_beside.append(slow.running)
            yield
        return (yield from hash_in_steps(*arguments))

    async with raft_cluster(Shelf, size=1) as cluster, trio.open_nursery() as nursery:
        node = await begin(cluster)
        monkeypatch.setattr(hashing, "_steps", watched)
        nursery.start_soon(node.verify)
        await begun.wait()
        slow.next_takes(0.5, *cluster.machines.values())
        await node.snapshot()
    assert set(copies_beside) == {0}


async def test_a_cancelled_snapshot_lets_commands_go_on(raft_cluster, slow):
    async with raft_cluster(Shelf, size=1) as cluster:
        node = await begin(cluster)
        slow.next_takes(1000, *cluster.machines.values())
        with trio.move_on_after(0.5) as scope:
            await node.snapshot()
        assert scope.cancelled_caught
        with trio.fail_after(1):
            assert await node.propose(Shelf.add()) == 2


@pytest.mark.soak
@pytest.mark.slow
async def test_one_snapshot_after_the_other_does_not_starve_commands(raft_cluster, slow):
    async def take_snapshots():
        while True:
            slow.next_takes(0.5, *cluster.machines.values())
            await node.snapshot()

    limits = trio_raft.Limits(apply_batch_entries=1)
    async with raft_cluster(Shelf, ClusterSettings(size=1, limits=limits)) as cluster, trio.open_nursery() as nursery:
        node = await begin(cluster)
        nursery.start_soon(take_snapshots)
        await slow.begun()
        with trio.fail_after(1):
            async with trio.open_nursery() as callers:
                for _ in range(100):
                    callers.start_soon(node.propose, Shelf.add())
        assert await node.read(lambda shelf: shelf.count) == 101
        nursery.cancel_scope.cancel()


@pytest.mark.slow
async def test_a_read_that_changes_the_state_during_a_copy_fails_only_the_snapshot(raft_cluster):
    async def disturb():
        for number in range(1000):
            machine.items[f"new {number}"] = None
            await trio.lowlevel.checkpoint()

    async with raft_cluster(Shelf, size=1) as cluster:
        node = await begin(cluster)
        [machine] = cluster.machines.values()
        await node.propose(Shelf.fill(10_000))
        async with trio.open_nursery() as nursery:
            nursery.start_soon(disturb)
            with pytest.raises(trio_raft.SnapshotUnavailable, match="changed"):
                await node.snapshot()
        for number in range(1000):
            del machine.items[f"new {number}"]
        assert await node.propose(Shelf.add()) == 2
        await until_status(node, "healthy", within=3)


@pytest.mark.parametrize(("cls", "copies"), [(Shelf, 1), (OwnDigest, 0), (ExtendedDigest, 1)])
async def test_a_digest_has_a_copy_only_if_it_needs_one(raft_cluster, slow, cls, copies):
    async with raft_cluster(cls, size=1) as cluster:
        node = await begin(cluster)
        await trio.sleep(0.2)
        before = slow.made
        assert (await node.verify()).missing == ()
        assert slow.made - before == copies


@pytest.mark.slow
async def test_a_large_state_is_built_off_the_loop_for_a_digest_that_calls_ours(raft_cluster):
    async with raft_cluster(ExtendedDigest, size=1) as cluster:
        node = await begin(cluster)
        await node.propose(Shelf.fill(3000))
        await trio.sleep(2)
        quick = await node.verify()
        cluster.slow_restores(3, node.node_id)
        began = trio.current_time()
        assert (await node.verify()).digests == quick.digests != {}
        assert trio.current_time() - began >= 3


@pytest.mark.slow
@pytest.mark.parametrize(
    ("cls", "size", "seconds"),
    [(Shelf, 3, 3), (Shelf, 1, 3), (InThread, 1, 3), (OwnDigest, 1, 3), (ExtendedDigest, 1, 3), (Unguarded, 1, 11)],
)
async def test_status_reports_an_unsaveable_value_until_it_is_gone(raft_cluster, cls, size, seconds):
    async with raft_cluster(cls, size=size) as cluster:
        leader = await begin(cluster)
        await leader.propose(Shelf.spoil())
        failed = [("snapshot_failed", name) for name in cluster.ids]
        status = await until_status(leader, "degraded", *failed, within=seconds)
        for each in status.problems:
            assert f"{cls.__name__}.items[...][1] cannot be saved: its type is lock" in each.text
            assert "secret" not in each.text
            assert each.remedy.startswith("Remove or replace that value by a command")
        assert (await leader.verify()).problems == status.problems
        with pytest.raises(trio_raft.SnapshotUnavailable, match=r"items\['secret'\]\[1\]"):
            await leader.snapshot()
        assert await leader.propose(Shelf.add()) == 2
        await leader.propose(Shelf.mend())
        await until_status(leader, "healthy", within=seconds)


async def reports_unsaveable(node):
    return ("snapshot_failed", node.node_id) in problems(await node.status())


def set_costs(monkeypatch, *, copy_seconds, hash_seconds):
    """Make each copy and each hashing of a state take virtual time."""

    def delayed(steps, seconds):
        def run(*arguments):
            trio.lowlevel.current_clock().jump(seconds)
            return (yield from steps(*arguments))

        return run

    monkeypatch.setattr(ClassCopier, "copy", delayed(ClassCopier.copy, copy_seconds))
    monkeypatch.setattr(hashing, "_steps", delayed(hashing._steps, hash_seconds))


@pytest.mark.parametrize(
    ("cls", "copy_seconds", "is_found_soon"),
    [(Shelf, 0.06, False), (Shelf, 0.04, True), (OwnDigest, 0.06, True), (Unguarded, 0.06, True)],
)
async def test_only_long_copies_are_left_to_digests(raft_cluster, monkeypatch, cls, copy_seconds, is_found_soon):
    set_costs(monkeypatch, copy_seconds=copy_seconds, hash_seconds=0.2)
    async with raft_cluster(cls, size=1) as cluster:
        node = await begin(cluster)
        await trio.sleep(11)
        await node.propose(Shelf.spoil())
        await trio.sleep(22)
        assert await reports_unsaveable(node) is is_found_soon


@pytest.mark.parametrize("size", [1, pytest.param(3, marks=pytest.mark.soak)])
async def test_digests_find_an_unsaveable_value_without_comparisons(raft_cluster, monkeypatch, size):
    set_costs(monkeypatch, copy_seconds=0.06, hash_seconds=0.06)
    settings = ClusterSettings(size=size, timeouts=trio_raft.Timeouts(verify_interval=3600))
    async with raft_cluster(Shelf, settings) as cluster:
        leader = await begin(cluster)
        await trio.sleep(2)
        await leader.propose(Shelf.spoil())
        await trio.sleep(27)
        assert all([await reports_unsaveable(node) for node in cluster.nodes.values()])
        await leader.propose(Shelf.mend())
        await trio.sleep(15)
        assert not await reports_unsaveable(leader)


@pytest.mark.slow
async def test_an_unsaveable_value_beside_the_store(raft_cluster):
    async with raft_cluster(lambda: StoreMachine(Shelf()), size=1) as cluster:
        node = await cluster.wait_leader()
        async with use_store(node) as store:
            await store.propose(Shelf.spoil())
            status = await until_status(node, "degraded", ("snapshot_failed", node.node_id), within=3)
            assert "Shelf.items[...][1]" in status.problems[0].text
            await store.propose(Shelf.mend())
            await until_status(node, "healthy", within=3)


async def test_verify_reports_an_unsaveable_value_at_once(raft_cluster):
    async with raft_cluster(Shelf, size=1) as cluster:
        node = await begin(cluster)
        await node.propose(Shelf.spoil())
        verification = await node.verify()
        assert "Shelf.items[...][1]" in problem(verification, "snapshot_failed").text
        assert "Shelf.items[...][1]" in "\n".join(verification_lines(attrs.asdict(verification)))
        await node.propose(Shelf.mend())
        verification = await node.verify()
        assert (verification.missing, verification.problems) == ((), ())


@pytest.mark.slow
async def test_an_unsaveable_value_is_logged_once_a_minute(raft_cluster):
    async with raft_cluster(Shelf, size=1) as cluster:
        node = await begin(cluster)
        seen = []
        with node.events() as events:
            await node.propose(Shelf.spoil())
            for _ in range(9):
                await node.propose(Shelf.add())
                await node.verify()
                await trio.sleep(10)
            await node.propose(Shelf.mend())
            with trio.move_on_after(1):
                async for event in events:
                    seen.append(type(event))  # noqa: PERF401  # A cancel ends the loop.
        assert (seen.count(trio_raft.events.SnapshotFailed), seen.count(trio_raft.events.DigestFailed)) == (2, 0)
