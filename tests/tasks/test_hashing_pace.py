"""Hashing takes the time that the process leaves idle, and otherwise its share.  The test makes up all CPU time."""

from types import SimpleNamespace

import pytest
import trio

from trio_raft._server.divergence import hashing
from trio_raft._values.digest import StateOnDisk

pytestmark = pytest.mark.real_clock

STEPS = 400
STEP_SECONDS = 0.002
TURN_SECONDS = 0.00002
"""The CPU time of one turn of the event loop."""


class Process:
    """Stands for a server.  Its program uses the fraction ``load`` of each pause in the hashing."""

    def __init__(self, load):
        self.load = load
        self.hashed = 0.0
        self.paused = 0.0
        self.cpu_seconds = 0.0
        self.environment = self.clock = self
        self.host = SimpleNamespace(digest_version=lambda: 1, is_expiry_held_up=lambda: False)
        self.copies = SimpleNamespace(running=False)
        self.digests = SimpleNamespace()

    def stopwatch(self):
        return self.hashed + self.paused

    async def sleep(self, seconds):
        self.paused += seconds
        self.cpu_seconds += TURN_SECONDS + self.load * seconds
        await trio.lowlevel.checkpoint()

    async def run_blocking(self, _worker, function, *arguments):
        return function(*arguments)

    def steps(self, _state):
        for _ in range(STEPS):
            self.hashed += STEP_SECONDS
            self.cpu_seconds += STEP_SECONDS
            yield
        return b"hash"


class Database(StateOnDisk):
    rules = 1

    def steps(self):
        raise NotImplementedError


@pytest.mark.parametrize("state", [{}, Database()], ids=["in memory", "on disk"])
@pytest.mark.parametrize(("load", "share"), [(0, 0.97), (0.1, 0.96), (0.5, 0.25), (1, 0.25)])
async def test_the_share_of_hashing_depends_on_the_load(monkeypatch, state, load, share):
    process = Process(load)
    monkeypatch.setattr(hashing, "cpu_seconds", lambda: process.cpu_seconds)
    monkeypatch.setattr(hashing, "digest_of", process.steps)
    assert (await hashing.hash_state(process, state)).hash == b"hash".hex()
    assert process.hashed / process.stopwatch() == pytest.approx(share, abs=0.01)


async def test_short_steps_share_a_turn_of_the_event_loop(monkeypatch):
    process = Process(load=0)
    monkeypatch.setattr(hashing, "cpu_seconds", lambda: process.cpu_seconds)
    monkeypatch.setattr(hashing, "digest_of", process.steps)
    monkeypatch.setattr(hashing, "SLICE_SECONDS", 3.5 * STEP_SECONDS)
    await hashing.hash_state(process, {})
    assert process.cpu_seconds - process.hashed == pytest.approx(STEPS / 4 * TURN_SECONDS)
