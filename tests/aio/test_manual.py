"""The code of docs/without-trio.md runs as printed."""

import asyncio
import threading

import pytest

import trio_raft.aio
from tests.aio.support import PATIENCE, on_asyncio
from tests.support.manual import blocks, opening
from tests.support.ports import held_ports


@pytest.fixture
def program(tmp_path, monkeypatch):
    """The opening program, with a free port, in an empty directory."""
    monkeypatch.chdir(tmp_path)
    with held_ports() as [port]:
        yield opening("without-trio").replace(":7101", f":{port}")


def test_program_prints_what_the_page_shows(program, capsys):
    exec(program, {"__name__": "manual"})
    assert capsys.readouterr().out == opening("without-trio", "text")


@on_asyncio
async def test_calls_run(program, capsys):
    names = {"__name__": "manual"}
    exec(program.removesuffix("asyncio.run(main())\n"), names)
    counter = names["Counter"]
    async with trio_raft.aio.open_node(names["CONFIG"], counter()) as node:
        with trio_raft.SyncClient(names["MEMBERS"], "counter", counter) as names["client"]:
            await asyncio.to_thread(exec, blocks("without-trio", "Plain Python")[0], names)
        assert await node.read(lambda counter: counter.value) == 1
    assert capsys.readouterr().out == ""


def test_node_in_plain_python(program):
    names = {"__name__": "manual", "threading": threading}
    exec(program.removesuffix("asyncio.run(main())\n"), names)
    exec(blocks("without-trio", "A node in plain Python")[0], names)
    assert names["value"] == 1
    with trio_raft.sync.open_node(names["CONFIG"], names["Counter"]()) as names["node"]:
        exec(blocks("without-trio", "Leader jobs in threads")[0], names)
        names["node"].wait_for(lambda node: node.machine.value == 2, timeout=PATIENCE)
        exec(blocks("without-trio", "Reads in your own thread")[0], names)
    assert names["value"] == 2
