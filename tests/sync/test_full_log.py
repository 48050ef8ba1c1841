"""Under asyncio and in plain Python, a command whose caller gives up while the log is full is dropped."""

import asyncio
import threading

import pytest

import trio_raft
from tests.aio.support import PATIENCE, config_of
from tests.support.ports import held_ports
from tests.sync.support import plain_node
from trio_raft import aio
from trio_raft._server.raft.core import backlog


class Gate(trio_raft.StateMachine[int, int]):
    runs_in_thread = True

    def __init__(self):
        self.opened = threading.Event()
        self.total = 0

    def apply(self, entry):
        assert self.opened.wait(PATIENCE)
        self.total += entry.command
        return self.total


@pytest.fixture(autouse=True)
def small_window(monkeypatch):
    """Whatever the speed of this host's disk."""
    monkeypatch.setattr(backlog, "ASSUMED_COST", 1000)


def test_plain_python(tmp_path):
    gate = Gate()
    with plain_node(tmp_path, gate) as node:
        assert all(node.submit_nowait(1).index for _ in range(30))
        with pytest.raises(TimeoutError):
            node.propose(100, timeout=0.05)
        gate.opened.set()
        assert node.propose(1, timeout=PATIENCE) == 31


def test_asyncio(tmp_path):
    async def main(port):
        gate = Gate()
        async with aio.open_node(config_of(tmp_path, port), gate) as node:
            await node.wait_leader()
            await node.barrier()
            assert all(node.submit_nowait(1).index for _ in range(30))
            with pytest.raises(TimeoutError):
                await asyncio.wait_for(node.propose(100), 0.05)
            await node.read_index()  # By now the node's thread knows of the cancellation.
            gate.opened.set()
            assert await node.propose(1) == 31

    with held_ports(1) as [port]:
        asyncio.run(main(port))
