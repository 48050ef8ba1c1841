"""Real processes, sockets and disks that are killed, interrupted, stopped and continued under write load."""

import random
import re
import shutil
import signal
import subprocess
from pathlib import Path

import pytest
import trio

from tests.processes.child_nodes import ChildNodes, run_child_nodes
from tests.support.extent import extent

pytestmark = pytest.mark.usefixtures("warm_starts")

KILLS = extent(2, 4)
INTERRUPTS = extent(2, 4)
PAUSES = extent(1, 2)


async def test_kill_loop(tmp_path: Path, request: pytest.FixtureRequest) -> None:
    """Nodes are killed again and again under load: no acknowledged write is lost or applied twice, and all nodes have
    the same commands (S1, X1).
    """
    rng = random.Random(request.config.option.schedule_seed)
    async with run_child_nodes(tmp_path) as children:
        async with trio.open_nursery() as nursery:
            for node_id in children.ids:
                nursery.start_soon(children.start, node_id)
        for round_number in range(KILLS):
            await children.more_writes(30)
            victim = children.leader() if round_number % 2 else rng.choice(children.ids)
            await children.kill(victim)
            await children.more_writes(30)
            await children.start(victim)
        await children.more_writes(30)
        for node_id in children.ids:
            await children.kill(node_id)
        commands = await children.check_logs()
        assert len(commands) >= 30 * (2 * KILLS + 1)


@pytest.mark.soak
async def test_ctrl_c_under_load(tmp_path: Path, request: pytest.FixtureRequest) -> None:
    """Ctrl-C at a random moment ends a program with three nodes under load cleanly; the logs open again and agree
    (X2, S1).
    """
    rng = random.Random(request.config.option.schedule_seed)
    all_nodes = "n1,n2,n3"
    async with run_child_nodes(tmp_path) as children:
        for round_number in range(INTERRUPTS):
            await children.start(all_nodes)
            if round_number:
                await children.more_writes(rng.randrange(1, 60))
            before = len(children.messages)
            assert await children.end(all_nodes, signal.SIGINT) == 0, children.errors()
            await children.until(lambda before=before: children.said(all_nodes, "interrupted", since=before))  # type: ignore[misc]
            # Warnings are allowed: the nodes close one after the other. And if Ctrl-C arrives between the creation of a
            # coroutine and its first await, Python warns about it.
            assert not re.search(r"Traceback|ERROR", children.errors()[all_nodes])
        await children.check_logs()


@pytest.mark.alone  # No other process may cause an election.
async def test_stop_and_continue(tmp_path: Path) -> None:
    """A follower that was stopped while heartbeats waited in its socket starts no election afterwards (E10, K2)."""
    async with run_child_nodes(tmp_path) as children:
        async with trio.open_nursery() as nursery:
            for node_id in children.ids:
                nursery.start_soon(children.start, node_id)
        await children.more_writes(10)
        for _ in range(PAUSES):
            await pause_a_follower(children)


async def pause_a_follower(children: ChildNodes) -> None:
    leader = children.leader()
    follower = next(node_id for node_id in children.ids if node_id != leader)
    before = len(children.messages)
    applied = len(children.said(follower, "applied"))
    children.processes[follower].send_signal(signal.SIGSTOP)
    # Stop it for longer than its election timeout: the leader has lost contact and has dialled it several times.
    await children.until(lambda: children.said(leader, "lost", peer=follower, since=before))
    lost = len(children.messages)
    await children.more_writes(100)
    stopped_until = trio.current_time() + 0.7
    while trio.current_time() < stopped_until:
        await children.more_writes(10)
    children.processes[follower].send_signal(signal.SIGCONT)
    await children.until(lambda: children.said(leader, "resumed", peer=follower, since=lost))
    await children.until(lambda: len(children.said(follower, "applied")) > applied + 5)
    assert children.said(follower, "role", since=before) == []
    assert children.said(leader, "role", since=before) == []


# ------------------------------------------------------------------------------------------- syncs


def why_no_strace() -> str:
    """Why strace cannot be used; empty if it can."""
    if shutil.which("strace") is None:
        return "strace is not installed"
    done = subprocess.run(
        ["strace", "-f", "--seccomp-bpf", "-o", "/dev/null", "true"], check=False, capture_output=True
    )
    return "" if done.returncode == 0 else f"strace may not trace here: {done.stderr.decode().strip()}"


async def durable_writes_of(directory: Path, writes: int) -> tuple[int, int]:
    """Make writes on a single node. Returns the number of journal batches, and of durable writes to its log."""
    # Only the active segment: how far the next ones are prepared depends on how long the process lives.
    call = r"pwritev2\(\d+<[^>]*01\.segment>.* RWF_DSYNC|fdatasync\(\d+<[^>]*01\.segment>"
    directory.mkdir()
    trace = directory / "trace"
    async with run_child_nodes(directory, size=1) as children:
        strace = ["strace", "-f", "--seccomp-bpf", "-y", "-e", "trace=pwritev2,fdatasync", "-o", str(trace)]
        process = await children.start("n1", "--writes", str(writes), wrapper=strace)
        await children.until(lambda: children.said("n1", "wrote"))
        [wrote] = children.said("n1", "wrote")
        assert process.stdin is not None
        await process.stdin.aclose()
        await process.wait()
    return wrote["batches"], len(re.findall(call, trace.read_text()))


async def test_one_durable_write_per_batch(tmp_path: Path) -> None:
    """Each batch of the journal costs exactly one durable write. The start costs some more, but always as many (S1)."""
    reason = why_no_strace()
    if reason:
        pytest.skip(reason)
    few_batches, few_syncs = await durable_writes_of(tmp_path / "few", 5)
    many_batches, many_syncs = await durable_writes_of(tmp_path / "many", 45)
    assert many_batches - few_batches == 40
    assert many_syncs - few_syncs == 40
