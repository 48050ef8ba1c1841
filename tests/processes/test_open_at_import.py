"""A module opens its node while it is imported, and the replay after a kill imports that module."""

import socket
import subprocess
import sys
from contextlib import ExitStack

import pytest

from tests.support.extent import extent

pytestmark = pytest.mark.slow

STATE = """
import trio_raft

class Class(trio_raft.Replicated):
    total: int = 0

    @trio_raft.command
    def add(self) -> int:
        from {source} import STEP
        self.total += STEP
        return self.total

class Database(trio_raft.ReplicatedSQLite):
    migrations = ("create table steps (step)",)

    @trio_raft.command
    def add(self) -> int:
        from {source} import STEP
        return self.db.execute("insert into steps values (?)", [STEP]).lastrowid
"""
APP = """
import trio_raft._runtime.opening
trio_raft._runtime.opening.OPENING_SECONDS = {limit}

import asyncio, trio_raft.aio, trio_raft.sync
from state import *

def start(name):
    timeouts = trio_raft.Timeouts(replication_stall_timeout=5)
    config = trio_raft.Config(node_id=name, cluster_id="c", members=MEMBERS, data_directory=name, timeouts=timeouts)
    opening = trio_raft.{opener}(config, machine=Class() if {kind} is Class else Database(name + "/db"))
    if hasattr(opening, "__enter__"):
        node = opening.__enter__()
        return node.session().propose if hasattr(node, "session") else node.propose
    run = asyncio.new_event_loop().run_until_complete
    node = run(opening.__aenter__())
    return lambda command, kept=opening: run(node.propose(command))

MEMBERS = {members}
proposers = [start(name) for name in MEMBERS]
print("opened")
{at_import}
STEP = {step}
"""
MAIN = "import app, os, time; print(app.proposers[0](app.{kind}.add())); time.sleep({pause}); os._exit(0)"
OPENERS = ["sync.open_node", "aio.open_store", "aio.open_node", "sync.open_store"]


def killed(folder, opener, kind="Class", size=1, source="app", limit=1):
    """Write once, and end without a close.  Returns a function that starts the program again."""
    with ExitStack() as stack:
        probes = [stack.enter_context(socket.create_server(("127.0.0.1", 0))) for _ in range(size)]
        members = {f"n{number}": f"127.0.0.1:{each.getsockname()[1]}" for number, each in enumerate(probes)}
    (folder / "state.py").write_text(STATE.format(source=source))

    def start(step=1, at_import="", pause=0, import_seconds=0):
        app = APP.format(opener=opener, kind=kind, members=members, limit=limit, step=step, at_import=at_import)
        (folder / "app.py").write_text(app)
        (folder / "settings.py").write_text(f"import time; time.sleep({import_seconds}); STEP = {step}")
        command = [sys.executable, "-uc", MAIN.format(kind=kind, pause=pause)]
        return subprocess.run(command, cwd=folder, capture_output=True, text=True, timeout=30, check=False)

    first = start(pause=2)  # The record for the replay is written meanwhile.
    assert first.stdout == "opened\n1\n", first.stderr
    return start


CASES = [(each, "Class", size) for size in (1, 3) for each in OPENERS]
CASES += [("sync.open_node", "Database", 1), ("aio.open_node", "Database", 3)]


@pytest.mark.soak
@pytest.mark.parametrize(("opener", "kind", "size"), extent(CASES[:2], CASES))
def test_starts_with_its_data(tmp_path, opener, kind, size):
    done = killed(tmp_path, opener, kind, size)()
    assert done.stdout == "opened\n2\n", done.stderr


@pytest.mark.parametrize("opener", extent(OPENERS[1:2], OPENERS))
def test_refusal_within_the_limit_raises_at_the_open(tmp_path, opener):
    """Also if the replay holds the event loop for a part of that time."""
    done = killed(tmp_path, opener, source="settings", limit=5)(step=2, import_seconds=1.5)
    assert not done.stdout
    assert "ReplayDiffers: Class was edited or is not deterministic" in done.stderr


@pytest.mark.soak
def test_long_import_blames_no_entry_and_a_later_refusal_stops_the_node(tmp_path):
    until_noted = """
import logging, threading
noted = threading.Event()
logging.lastResort.addFilter(lambda record: "applies nothing" in record.getMessage() and noted.set() or True)
noted.wait()
"""
    done = killed(tmp_path, "sync.open_node")(step=2, at_import=until_noted)
    [stall] = [line for line in done.stderr.splitlines() if "applies nothing" in line]
    assert "another thread is importing" in stall
    assert "reject" not in stall
    assert done.stdout == "opened\n"
    assert "ReplayDiffers: Class was edited or is not deterministic" in done.stderr
