"""Clients under real web servers, while each node is killed in turn: every acknowledged write is applied once."""

import itertools
import os
import signal
import socket
import sys
from contextlib import AsyncExitStack, asynccontextmanager, suppress

import httpx
import pytest
import trio

import trio_raft
from tests.processes.programs import COUNTER, ROOT, TIMEOUT_SECONDS, environment, start_program
from tests.processes.served import Journal, members_at
from tests.processes.test_clients import SERVED, served, wait_for_a_leader
from tests.support.ports import held_ports

UVICORN = "uvicorn --fd {0} --log-level warning"
GUNICORN = "gunicorn --bind fd://{0} --log-level warning --preload --workers 4 --no-control-socket"


@asynccontextmanager
async def web_server(command, log, **variables):
    """Yields an HTTP client.  The server must log nothing, and end in order."""
    with socket.create_server(("127.0.0.1", 0)) as listener, log.open("w") as errors:
        process = await trio.lowlevel.open_process(
            [sys.executable, "-m", *command.format(listener.fileno()).split()],
            pass_fds=[listener.fileno()],
            stderr=errors,
            cwd=ROOT,
            env=environment() | {"PYTHONWARNINGS": ""} | variables,
            start_new_session=True,
        )
        try:
            url = f"http://127.0.0.1:{listener.getsockname()[1]}"
            async with httpx.AsyncClient(base_url=url, timeout=None, trust_env=False) as http:
                with trio.fail_after(TIMEOUT_SECONDS):
                    yield http
                    process.send_signal(signal.SIGTERM)
                    assert await process.wait() in (0, -signal.SIGTERM)
        finally:
            with suppress(ProcessLookupError):
                os.killpg(process.pid, signal.SIGKILL)
            with trio.CancelScope(shield=True):
                await process.wait()
    assert log.read_text() == ""


@pytest.mark.parametrize(
    ("command", "workers"),
    [
        (f"{UVICORN} --factory tests.processes.web_apps:on_asyncio", 1),
        (f"{GUNICORN} tests.processes.web_apps:blocking()", 4),
    ],
    ids=["uvicorn", "gunicorn"],
)
async def test_each_node_is_killed(tmp_path, command, workers):
    places, processes, numbers, done = {}, set(), itertools.count(), trio.Event()

    async def write(http):
        while not done.is_set():
            text = str(next(numbers))
            places[text], process = (await http.post(text)).raise_for_status().json()
            processes.add(process)

    async def wait_for_writes():
        wanted = len(places) + 100
        while len(places) < wanted or len(processes) < workers:  # noqa: ASYNC110  # any progress
            await trio.sleep(0.01)

    with held_ports(3) as ports:
        members = members_at(ports)
        async with served(tmp_path, ports) as programs, AsyncExitStack() as restarted:
            leader = await wait_for_a_leader(programs)
            async with (
                web_server(command, tmp_path / "log", MEMBERS=",".join(members.values())) as http,
                trio.open_nursery() as nursery,
            ):
                for _ in range(8):
                    nursery.start_soon(write, http)
                await wait_for_writes()
                for node in sorted(members, key=lambda node: node != leader):
                    await programs[node].end_with(signal.SIGKILL)
                    await wait_for_writes()
                    await restarted.enter_async_context(start_program(SERVED, node, str(tmp_path), *map(str, ports)))
                    await wait_for_writes()
                done.set()
            async with trio_raft.open_client(members, "served", Journal) as client:
                found = await client.query(0)
    assert len(set(found)) == len(found)
    assert {text: place for place, text in enumerate(found, 1) if text != "before the fork"} == places
    assert len(processes) == workers


async def test_fastapi_example(tmp_path):
    async def wait_for_million():
        assert (await http.get("/value?at_least=1000000")).json() >= 1000000

    with held_ports(3) as ports:
        command = f"{UVICORN} --app-dir examples fastapi_app:app"
        arguments = "--port", str(ports[0]), "--directory", str(tmp_path)
        async with (
            start_program(COUNTER, "n1", *arguments) as first,
            start_program(COUNTER, "n2", *arguments),
            start_program(COUNTER, "n3", *arguments),
            web_server(command, tmp_path / "log", COUNTER_MEMBERS=",".join(members_at(ports).values())) as http,
            trio.open_nursery() as nursery,
        ):
            await first.wait_for_output("added 1")
            nursery.start_soon(wait_for_million)
            assert (await http.get("/value")).json() > 0
            late = await http.get("/value?at_least=1000000&seconds=0.2")
            assert (late.status_code, late.json()) == (504, {"detail": "the counter is still lower"})
            assert (await http.post("/add/1000000")).json() > 1000000
