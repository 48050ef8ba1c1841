"""The invariants on whole clusters: no violation without a mistake, and every faulty node is found."""

import errno
from collections.abc import Callable, Mapping
from contextlib import suppress
from typing import Any

import pytest
import trio

from tests.simulation.observed_servers import Words
from trio_raft import OutcomeUnknown
from trio_raft._calls.tickets import EndedCalls
from trio_raft._server.raft.core.journal import Journal
from trio_raft._server.raft.core.server import Server
from trio_raft._server.raft.replication.heartbeat import HeartbeatTask
from trio_raft._types.messages import Heartbeat, HeartbeatReply
from trio_raft.testing import Cluster, InvariantViolation, run, running_cluster
from trio_raft.testing._world.disk import SimDisk
from trio_raft.testing._world.trace import Trace

Deeds = Callable[[Cluster[Words]], Any]


async def write(cluster: Cluster[Words], count: int) -> None:
    """Write so many commands in sequence; the outcome is unknown if the leader changes."""
    client = cluster.client()
    for number in range(count):
        with suppress(OutcomeUnknown):
            await client.propose(b"%d" % number)


async def crashes_and_cuts(cluster: Cluster[Words]) -> None:
    """Cut off, crash and kill leaders while clients write."""
    await write(cluster, 5)
    for harm in (cluster.crash, cluster.kill):
        leader = await cluster.wait_leader()
        await harm(leader.node_id)
        await write(cluster, 5)
        await cluster.start(leader.node_id)
    leader = await cluster.wait_leader()
    cluster.partition([leader.node_id])
    leader.submit_nowait(b"lost")
    await write(cluster, 5)
    cluster.heal()
    await cluster.restart(*cluster.ids)
    await write(cluster, 5)


def simulate(deeds: Deeds, *, seed: int, size: int = 3) -> Trace:
    """Run a cluster with these actions, and return its trace."""
    trace = Trace()

    async def main() -> None:
        async with running_cluster(Words, size=size, seed=seed, trace=trace) as cluster:
            await deeds(cluster)

    run(main, seed=seed)
    return trace


@pytest.mark.gate_cases(1)
@pytest.mark.parametrize("size", [1, 3, pytest.param(5, marks=pytest.mark.soak)])
def test_run_without_a_violation(size: int) -> None:
    """A cluster under crashes and partitions violates nothing (E1, E2, E8, R1, R2, R3, R4, R6, S1, S5, S11, X1)."""
    trace = simulate(crashes_and_cuts if size > 1 else lambda cluster: write(cluster, 5), seed=size, size=size)
    assert trace.count > 20


@pytest.mark.soak
def test_run_twice_has_one_digest() -> None:
    """The same seed gives the same trace; another seed gives another one."""
    digests = [simulate(crashes_and_cuts, seed=seed).digest() for seed in (7, 7, 8)]
    assert digests[0] == digests[1]
    assert digests[0] != digests[2]


# ---------------------------------------------------------------------------------------------- faulty nodes


def acknowledge_before_the_sync(patch: pytest.MonkeyPatch) -> None:
    async def wait_durable(_: Journal, position: int) -> None:
        await trio.lowlevel.checkpoint()

    patch.setattr(Journal, "wait_durable", wait_durable)


def never_sync(patch: pytest.MonkeyPatch) -> None:
    def write_durably(disk: SimDisk, descriptor: int, data: memoryview, *, offset: int) -> None:
        disk.write(descriptor, bytes(data), offset=offset)
        if offset == 0:
            # Without the header of the log, the next check would fail at the start.
            disk.sync(descriptor)

    patch.setattr(SimDisk, "write_durably", write_durably)


def sync_again_after_a_failure(patch: pytest.MonkeyPatch) -> None:
    def write_durably(disk: SimDisk, descriptor: int, data: memoryview, *, offset: int) -> None:
        disk.write(descriptor, bytes(data), offset=offset)
        try:
            disk.sync(descriptor)
        except OSError:
            disk.sync(descriptor)

    patch.setattr(SimDisk, "write_durably", write_durably)


def apply_what_is_only_in_memory(patch: pytest.MonkeyPatch) -> None:
    patch.setattr(Server, "applicable_index", property(lambda server: server.state.commit_index))


def forget_proposals(patch: pytest.MonkeyPatch) -> None:
    patch.setattr(EndedCalls, "add", lambda *_, **__: None)


def date_contact_by_the_reply(patch: pytest.MonkeyPatch) -> None:
    original = HeartbeatTask._note_contact

    def note_contact(self: HeartbeatTask, request: Heartbeat, reply: HeartbeatReply, _sent_at: float) -> None:
        original(self, request, reply, self._clock.now())

    patch.setattr(HeartbeatTask, "_note_contact", note_contact)


async def wait_between_heartbeats(cluster: Cluster[Words]) -> None:
    await write(cluster, 3)
    for _ in range(20):
        await cluster.clock.sleep(0.03)
        cluster.invariants.sweep()


async def only_write(cluster: Cluster[Words]) -> None:
    await write(cluster, 3)


async def fail_a_sync(cluster: Cluster[Words]) -> None:
    leader = await cluster.wait_leader()
    cluster.disks[leader.node_id].fail("sync", errno.EIO)
    await write(cluster, 3)


async def slow_follower(cluster: Cluster[Words]) -> None:
    leader = await cluster.wait_leader()
    slow = next(name for name in cluster.ids if name != leader.node_id)
    cluster.workers[slow].stall(0.5)
    await write(cluster, 20)


async def depose_a_writer(cluster: Cluster[Words]) -> None:
    leader = await cluster.wait_leader()
    cluster.partition([leader.node_id])
    leader.submit_nowait(b"lost")
    await cluster.until(lambda: leader.role != "leader", "the leader that was cut off steps down")


FAULTY: list[tuple[Callable[[pytest.MonkeyPatch], None], Deeds, str]] = [
    (acknowledge_before_the_sync, only_write, "A message leaves only after the state that it promises is durable"),
    (never_sync, only_write, "A message leaves only after the state that it promises is durable"),
    (sync_again_after_a_failure, fail_a_sync, "The journal's durable index matches the disk"),
    (apply_what_is_only_in_memory, slow_follower, "Committed and durable commands are applied"),
    (date_contact_by_the_reply, wait_between_heartbeats, "Contact is dated by the request that was answered"),
    (forget_proposals, depose_a_writer, "Every proposal gets an outcome"),
]


@pytest.mark.parametrize(("fault", "deeds", "rule"), FAULTY, ids=[fault.__name__ for fault, _, _ in FAULTY])
def test_run_of_a_faulty_node(
    fault: Callable[[pytest.MonkeyPatch], None], deeds: Deeds, rule: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A node that breaks a rule fails the run, whatever it believes, and the error names the seed."""
    fault(monkeypatch)
    with pytest.raises(InvariantViolation, match=rule) as caught:
        simulate(deeds, seed=11)
    assert "seed 11" in str(caught.value)


def test_violation_that_the_block_swallows() -> None:
    """A run with a violation fails, even if the block catches every exception."""

    async def swallow(cluster: Cluster[Words]) -> None:
        def never(machines: Mapping[str, Any]) -> bool:
            return False

        cluster.invariants.add(never)
        with suppress(trio.Cancelled):
            await write(cluster, 3)

    with pytest.raises(InvariantViolation, match="Your invariant never"):
        simulate(swallow, seed=5)
