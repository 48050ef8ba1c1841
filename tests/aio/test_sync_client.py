"""``SyncClient`` with a real node: forgotten, forked, closed during calls, and under gevent."""

import asyncio
import gc
import importlib.util
import subprocess
import sys
import threading

import pytest
import trio

import trio_raft
from tests.aio.support import PATIENCE, Board, cluster, commands_of, on_asyncio
from tests.processes.programs import ROOT, environment
from trio_raft._client.link import Link


@on_asyncio
async def test_forgotten_client_frees_its_place(tmp_path):
    async with cluster(tmp_path) as [node]:
        client = trio_raft.SyncClient(node.leader_address, "aio", Board)
        client.propose("a")
        thread = client._client.get().bridge
        assert node.statistics().clients == 1
        with pytest.warns(ResourceWarning, match="unclosed client"):  # noqa: PT031
            del client
            gc.collect()
        thread.join(PATIENCE)
        assert not thread.is_alive()
        while node.statistics().clients:  # noqa: ASYNC110  # no event tells it
            await asyncio.sleep(0.01)


@on_asyncio
async def test_closed_during_calls(tmp_path):
    """Every call ends, and a command that ends with ClosedResourceError is not applied."""
    outcomes = {}

    def write(writer):
        for number in range(10**6):
            text = f"{writer}.{number}"
            try:
                outcomes[text] = client.propose(text)
            except (trio.ClosedResourceError, trio_raft.OutcomeUnknown) as error:
                outcomes[text] = error
                return

    async with cluster(tmp_path) as [node]:
        client = trio_raft.SyncClient(node.leader_address, "aio", Board)
        waiting = asyncio.create_task(asyncio.to_thread(client.query, "never"))
        threads = [threading.Thread(target=write, args=[writer], daemon=True) for writer in range(8)]
        for thread in threads:
            thread.start()
        await node.query("0.10")
        await asyncio.gather(asyncio.to_thread(client.close), asyncio.to_thread(client.close))
        for thread in threads:
            thread.join(PATIENCE)
            assert not thread.is_alive()
        with pytest.raises(trio.ClosedResourceError):
            await waiting
        commands = await commands_of(node)
    for text, outcome in outcomes.items():
        if not isinstance(outcome, trio_raft.OutcomeUnknown):
            assert commands.count(text) == isinstance(outcome, int), (text, outcome)


def run(program, node):
    command = [sys.executable, "-c", program, node.leader_address]
    return subprocess.run(
        command, capture_output=True, text=True, timeout=PATIENCE, cwd=ROOT, env=environment(), check=False
    )


CLIENT = """
import os, sys, threading, trio_raft, warnings
from tests.aio.support import Board
client = trio_raft.SyncClient(sys.argv[1], "aio", Board)
"""

FORKS = """
warnings.filterwarnings("ignore", ".*multi-threaded", DeprecationWarning)
client.propose("before")
waiting = threading.Thread(target=client.query, args=["after"])
waiting.start()
for number in range(3):
    if not (child := os.fork()):
        if number:
            client.propose(f"child {number}")
        sys.exit()
    assert os.waitpid(child, 0)[1] == 0
client.propose("after")
waiting.join()
"""


@pytest.mark.soak
@pytest.mark.slow
@on_asyncio
async def test_fork_during_a_call(tmp_path):
    """Children that use the client, or only exit, leave the parent's connection and session alone."""
    async with cluster(tmp_path) as [node]:
        done = run(CLIENT + FORKS, node)
        assert (done.returncode, done.stderr) == (0, "")
        assert await commands_of(node) == ["before", "child 1", "child 2", "after"]


PATCH = "from gevent import monkey; monkey.patch_all({})\n"
REAL_THREADS = "thread=False, select=False"
USE = "client.new_key()\n"
QUIET = "import warnings; warnings.simplefilter('ignore')\n"


@pytest.mark.gate_cases(1)
@pytest.mark.slow
@pytest.mark.skipif(importlib.util.find_spec("gevent") is None, reason="gevent is not installed")
@pytest.mark.parametrize(
    ("steps", "arguments"),
    [
        pytest.param((PATCH, CLIENT), "", id="before"),
        pytest.param((CLIENT, PATCH), "", id="after", marks=pytest.mark.soak),
        pytest.param((CLIENT, USE, PATCH), "", id="after use"),
        pytest.param((PATCH, CLIENT), REAL_THREADS, id="before, real threads"),
        pytest.param((CLIENT, PATCH), REAL_THREADS, id="after, real threads", marks=pytest.mark.soak),
        pytest.param((CLIENT, USE, PATCH), REAL_THREADS, id="after use, real threads", marks=pytest.mark.soak),
    ],
)
@on_asyncio
async def test_gevent(tmp_path, steps, arguments):
    """With real threads and selectors it works.  Without them, the error names gevent."""
    async with cluster(tmp_path) as [node]:
        done = run(QUIET + "".join(steps).format(arguments) + "print(client.propose('a'))", node)
    if arguments:
        assert (done.returncode, done.stdout, done.stderr) == (0, "1\n", "")
    else:
        assert "RuntimeError: trio_raft needs a real thread" in done.stderr
        assert "gevent" in done.stderr


@on_asyncio
async def test_a_timeout_names_a_pause_only_while_it_lasts(tmp_path):
    async with cluster(tmp_path) as [node]:
        await node.pause_writes()
        with trio_raft.SyncClient(node.leader_address, "aio", Board) as client:
            members = client._client.get().value._members
            while not members.is_paused():  # noqa: ASYNC110  # no event tells it
                await asyncio.sleep(0.01)
            for urgent in False, True:
                with pytest.raises(TimeoutError, match="the writes are paused for a deploy"):
                    client.propose("a", urgent=urgent, timeout=0.05)
            await node.resume_writes()
            while members.is_paused():  # noqa: ASYNC110
                await asyncio.sleep(0.01)
            with pytest.raises(TimeoutError) as caught:
                client.query("never", timeout=0.05)
            assert "pause" not in str(caught.value)


@on_asyncio
async def test_urgent_command(tmp_path, monkeypatch):
    urgency, call = {}, Link.call

    def noted(self, asks, data, urgent):
        urgency.update({text: urgent for text in (b"usual", b"renewal") if data.endswith(text)})
        return call(self, asks, data, urgent)

    monkeypatch.setattr(Link, "call", noted)
    async with cluster(tmp_path) as [node]:
        with trio_raft.SyncClient(node.leader_address, "aio", Board) as client:
            client.propose("usual")
            client.propose("renewal", urgent=True)
    assert urgency == {b"usual": False, b"renewal": True}
