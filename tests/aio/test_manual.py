"""The code of docs/without-trio.md runs as printed."""

import asyncio
from ast import PyCF_ALLOW_TOP_LEVEL_AWAIT

import pytest

import trio_raft.aio
from tests.aio.support import on_asyncio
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
    exec(program.removesuffix("asyncio.run(main())\n") + blocks("without-trio", "Forks")[0], names)
    read, write = blocks("without-trio", "asyncio")
    config = trio_raft.Config(
        node_id="n1", cluster_id="counter", members=names["MEMBERS"], data_directory="n1", max_clients=1
    )
    async with trio_raft.aio.open_node(config, names["Counter"]()) as names["node"]:
        with names["client"]:
            await asyncio.to_thread(exec, blocks("without-trio", "Plain Python")[0], names)
        await eval(compile(write + read, "manual", "exec", flags=PyCF_ALLOW_TOP_LEVEL_AWAIT), names)
    assert (names["value"], capsys.readouterr().out) == (2, "")
