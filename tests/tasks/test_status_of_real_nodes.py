"""What ``Node.status`` says about files and certificates."""

import time
from contextlib import AsyncExitStack, asynccontextmanager

import pytest
import trio

import trio_raft
import trio_raft.testing
from tests.support.ports import held_ports
from tests.support.status import Total, problems, until_status
from tests.support.tls import Authority
from trio_raft._storage.files import OsFiles
from trio_raft._transport import credentials

pytestmark = pytest.mark.real_clock

HOUR = 1 / 24


@pytest.fixture
def free(monkeypatch):
    """The free bytes of the disk."""
    free = [1 << 40]
    monkeypatch.setattr(OsFiles, "free_bytes", lambda *_: free[0])
    return free


@asynccontextmanager
async def two_nodes(directory, authority=None, days=(-1, 90), machine=Total, **timeouts):
    with held_ports(2) as ports:
        members = {f"n{number}": f"127.0.0.1:{port}" for number, port in enumerate(ports, start=1)}
        async with AsyncExitStack() as stack:
            nodes = []
            for name in members:
                config = trio_raft.Config(
                    node_id=name,
                    cluster_id="demo",
                    members=members,
                    data_directory=directory / name,
                    tls=authority and authority.issue(name, days=days),
                    limits=trio_raft.testing.SIMULATION_LIMITS,
                    timeouts=trio_raft.Timeouts(loop_blocked_threshold=60, **timeouts),
                )
                nodes.append(await stack.enter_async_context(trio_raft.open_node(config, machine())))
            yield nodes


async def test_disk_low(tmp_path, free):
    """A file system that does not tell its free space is not taken for full."""
    async with two_nodes(tmp_path) as (node, _):
        status = await until_status(node, "healthy")
        assert [(each.disk_free, each.certificate_expires) for each in status.members] == [(1 << 40, None)] * 2
        assert all(each.disk_used >= trio_raft.testing.SIMULATION_LIMITS.segment_bytes for each in status.members)
        free[0] = 2 << 20
        await until_status(node, "healthy", ("disk_low", "n1"), ("disk_low", "n2"))
        free[0] = None
        assert (await until_status(node, "healthy")).members[1].disk_free is None


@pytest.mark.slow
@pytest.mark.usefixtures("free")
async def test_certificates(tmp_path, monkeypatch):
    """A fresh certificate is no problem, however short its life."""
    monkeypatch.setattr(credentials, "POLL_SECONDS", 0.05)
    authority = Authority(tmp_path / "authority")
    async with two_nodes(tmp_path, authority, days=(-HOUR / 60, HOUR)) as (node, other):
        status = await until_status(node, "healthy")
        assert status.members[1].certificate_expires == other.statistics().certificate_expires > 0
        left = other.statistics().certificate_expires - other.statistics().certificate_overdue
        assert left == pytest.approx(61 * 60 / 4, abs=2)
        authority.issue("n2", days=(-80, 10))
        await until_status(node, "degraded", ("certificate_expires", "n2"))
        key = authority.issue("n2").key
        await until_status(node, "healthy")
        good = key.read_bytes()
        key.write_bytes(b"")
        await until_status(node, "degraded", ("certificate_not_loaded", "n2"))
        key.write_bytes(good)  # Nothing is loaded anew.
        await until_status(node, "healthy")


@pytest.mark.usefixtures("free")
async def test_figures_and_digests_of_a_machine_in_a_real_thread(tmp_path):
    """The simulator has no threads."""

    class InThread(Total):
        runs_in_thread = True

        def state_digest(self):
            return self.total

        def status_figures(self, time):
            return [trio_raft.Figure("total", self.total, limit=5)]

    async with two_nodes(tmp_path, machine=InThread) as (node, _):
        await until_status(node, "healthy")
        await node.propose(5)
        await until_status(node, "degraded", ("full", ""))
        assert (await node.verify()).diverged == ()


@pytest.mark.slow
@pytest.mark.usefixtures("free")
async def test_slow_disk_is_told_from_a_busy_event_loop(tmp_path, monkeypatch):
    """A write whose end the event loop notices late was not slow."""

    async def block_the_loop():
        while True:
            time.sleep(0.11)  # noqa: ASYNC251  # the point of the test
            await trio.lowlevel.checkpoint()

    async def write_for(seconds):
        with trio.move_on_after(seconds):
            while True:
                node.submit_nowait(1)
                await trio.sleep(0.05)

    async with two_nodes(tmp_path, disk_stall_timeout=1, heartbeat_timeout=3, election_timeout=3) as nodes:
        await nodes[0].wait_leader()
        (node,) = [each for each in nodes if each.role == "leader"]
        # A disk that is fast whatever else runs on this machine.
        monkeypatch.setattr(OsFiles, "write_durably", lambda *_, **__: None)
        async with trio.open_nursery() as nursery:
            nursery.start_soon(block_the_loop)
            await write_for(3.5)
            nursery.cancel_scope.cancel()
        assert "disk_slow" not in {code for code, _ in problems(await node.status())}
        await until_status(node, "healthy")
        monkeypatch.setattr(OsFiles, "write_durably", lambda *_, **__: time.sleep(0.11))
        await write_for(3.5)
        await until_status(node, "degraded", ("disk_slow", "n1"), ("disk_slow", "n2"))
