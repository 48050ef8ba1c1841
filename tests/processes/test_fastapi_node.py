"""``examples/fastapi_node.py`` gives each error its status, and its process ends with its node."""

import shutil
import signal
from contextlib import AsyncExitStack, asynccontextmanager, suppress

import httpx2
import pytest
import trio

from tests.processes.programs import POLL_SECONDS, ROOT, TIMEOUT_SECONDS, run_program, start_program
from tests.support.ports import held_ports

pytestmark = pytest.mark.usefixtures("warm_starts")

EXAMPLE = ROOT / "examples" / "fastapi_node.py"

FAULTY_COUNTER = """
import trio_raft

class Counter(trio_raft.Replicated):
    value: int = 0

    @trio_raft.command
    def add(self, amount: int) -> int:
        if amount < 0:
            raise trio_raft.Rejected("it only counts up")
        if amount == 0:
            raise ZeroDivisionError
        if amount == 999:
            raise MemoryError
        self.value += amount
        return self.value

    @trio_raft.query
    def get(self) -> int:
        return self.value
"""


@asynccontextmanager
async def serving(example, size, directory, monkeypatch):
    """Yields the programs and an HTTP client for each, once all answer."""
    names = [f"n{number + 1}" for number in range(size)]
    programs = []
    clients = []
    async with AsyncExitStack() as stack:
        raft_ports = stack.enter_context(held_ports(size))
        web_ports = stack.enter_context(held_ports(size))
        members = [f"{name}=127.0.0.1:{port}" for name, port in zip(names, raft_ports, strict=True)]
        monkeypatch.setenv("COUNTER_MEMBERS", ",".join(members))
        for name, port in zip(names, web_ports, strict=True):
            program = start_program(example, name, str(port), with_errors=True, directory=directory)
            programs.append(await stack.enter_async_context(program))
            client = httpx2.AsyncClient(base_url=f"http://127.0.0.1:{port}", timeout=TIMEOUT_SECONDS, trust_env=False)
            clients.append(await stack.enter_async_context(client))
        for program, client in zip(programs, clients, strict=True):
            await program.wait_for_output("Uvicorn running")
            await until_answered(client)
        yield programs, clients


async def until_answered(client):
    with trio.fail_after(TIMEOUT_SECONDS):
        while (await client.get("/value")).status_code != 200:  # noqa: ASYNC110
            await trio.sleep(POLL_SECONDS)


async def ending_of(program):
    """The exit status and the whole output."""
    with trio.fail_after(TIMEOUT_SECONDS):
        async for received in program.process.stdout:
            program.output += received.decode()
        return await program.process.wait(), program.output


async def test_two_nodes_share_the_counter_and_a_signal_closes_each(tmp_path, monkeypatch):
    async with serving(EXAMPLE, 2, tmp_path, monkeypatch) as (programs, [first, second]):
        assert (await first.post("/add/5")).json() == 5
        assert (await second.get("/value")).json() == 5
        assert (await second.get("/raft/livez")).status_code == 200
        assert (await second.post(f"/add/{10**30}")).status_code == 422
        for program, number in zip(programs, (signal.SIGTERM, signal.SIGINT), strict=True):
            program.process.send_signal(number)
            status, output = await ending_of(program)
            assert status == 0
            assert "Traceback" not in output


async def test_each_error_has_its_status_and_a_failed_node_ends_its_process(tmp_path, monkeypatch):
    (tmp_path / "counter.py").write_text(FAULTY_COUNTER)
    example = shutil.copy(EXAMPLE, tmp_path)

    async def operate(verb):
        ended = await run_program("-m", "trio_raft", verb, "-d", str(tmp_path / "n1"))
        assert ended.status == 0, ended.errors

    async with serving(example, 1, tmp_path, monkeypatch) as ([program], [client]):
        refused = await client.post("/add/-1")
        assert (refused.status_code, refused.json()) == (409, {"detail": "it only counts up"})
        # uvicorn closes the connection after an exception, so no later request may reuse it.
        assert (await client.post("/add/0", headers={"connection": "close"})).status_code == 500
        await operate("pause")
        assert (await client.post("/add/1")).status_code == 503
        assert (await client.get("/value")).json() == 0
        await operate("resume")
        assert (await client.post("/add/1")).json() == 1
        with suppress(httpx2.TransportError):  # The process may end before it answers.
            await client.post("/add/999")
        status, output = await ending_of(program)
        assert status == 1
        assert "MemoryError" in output
