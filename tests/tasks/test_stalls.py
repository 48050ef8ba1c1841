"""What is blamed for a blocked event loop, and that the first calls of a node have nothing to build (K1)."""

import gc
import subprocess
import sys
import time

import pytest

from trio_raft._runtime import stalls
from trio_raft._runtime.environment import TrioClock


@pytest.fixture
def cpu(monkeypatch):
    """The CPU time of the thread.  Only the test collects garbage."""
    seconds, was_enabled = [time.thread_time()], gc.isenabled()
    monkeypatch.setattr(stalls, "thread_seconds", lambda: seconds[0])
    gc.disable()
    yield seconds
    if was_enabled:
        gc.enable()


@pytest.mark.gate_cases(2)
@pytest.mark.parametrize(
    ("has_own_machine", "worked", "collects", "cause"),
    [
        (True, 0.3, False, "apply"),
        (False, 0.3, False, "apply"),
        (True, 0.3, True, "a garbage collection"),
        (True, 0.001, False, "a freeze of the whole process, or a wait in apply,"),
        (False, 0.001, False, "a freeze of the whole process"),
    ],
)
def test_cause_and_remedy(cpu, has_own_machine, worked, collects, cause):
    timer = stalls.StallDiagnoser(TrioClock(), 0.05)
    timer.has_own_machine = has_own_machine
    timer.begin()
    cpu[0] += worked
    if collects:
        gc.collect()
    assert timer.cause("apply", 0.3) == cause
    assert ("runs_in_thread" in timer.remedy) == (has_own_machine and not collects)


FIRST_CALLS = """
import dataclasses, sys, trio, trio_raft
from trio_raft._values.shapes import Shapes
from trio_raft.store import connect_store, open_store

@dataclasses.dataclass
class Box:
    size: int
    def __post_init__(self):
        pass

class Own(trio_raft.StateMachine[Box, Box]):
    def apply(self, entry):
        return entry.command
    def query(self, question: Box) -> Box:
        return question

async def main():
    members = {"n1": sys.argv[2]}
    config = trio_raft.Config(node_id="n1", cluster_id="c", members=members, data_directory=sys.argv[1], max_clients=2)
    async with open_store(config, machine=Own()) as member, connect_store(members, "c", machine=Own) as client:
        await member.node.wait_leader()
        modules, build = set(sys.modules), Shapes.__init__
        Shapes.__init__ = lambda self, kind, exact: print("built", kind) or build(self, kind, exact=exact)
        for store in (member, client):
            async with store.lock("a", ttl=60):
                await store.put("a", await store.get("a"))
            assert await store.propose(Box(1)) == await store.query(Box(1))
        print("imported", *sorted(sys.modules.keys() - modules))

trio.run(main)
"""


@pytest.mark.soak
@pytest.mark.real_clock
@pytest.mark.slow
def test_first_calls_build_and_import_nothing(tmp_path, held_address):
    command = [sys.executable, "-c", FIRST_CALLS, tmp_path, held_address]
    for _ in range(2):  # The second run replays the log.
        done = subprocess.run(command, capture_output=True, text=True, check=False, timeout=100)
        assert (done.returncode, done.stdout) == (0, "imported\n"), done.stderr
