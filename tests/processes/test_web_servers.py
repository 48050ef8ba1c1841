"""Clients under real web servers, while nodes are killed: requests end, and each acknowledged write is applied once.

A longer outage: ``SOAK=1 pytest tests/processes/test_web_servers.py -k quorum -s --outage-seconds 60``.
"""

import itertools
import os
import re
import signal
import socket
import ssl
import sys
from collections import defaultdict
from contextlib import AsyncExitStack, asynccontextmanager, suppress
from pathlib import Path

import httpx2
import pytest
import trio

import trio_raft
from tests.processes.deployed import until
from tests.processes.programs import COUNTER, POLL_SECONDS, ROOT, TIMEOUT_SECONDS, environment, start_program
from tests.processes.served import Journal, members_at
from tests.processes.test_clients import SERVED, served, wait_for_a_leader
from tests.support.extent import extent
from tests.support.ports import held_ports
from trio_raft.store import connect_store

pytestmark = pytest.mark.usefixtures("warm_starts")

UVICORN = "uvicorn --fd {0} --log-level warning"
WORKERS = extent(2, 4)
GUNICORN = f"gunicorn --bind fd://{{0}} --log-level warning --preload --workers {WORKERS} --no-control-socket"

OUTCOME_TIMEOUT = extent(6, 12)
"""Seconds.  No write takes longer, whatever its outcome."""
HTTP_SECONDS = 2
"""What a hundred requests at once may add to that."""


@asynccontextmanager
async def web_server(command, log, seconds=TIMEOUT_SECONDS, **variables):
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
            async with httpx2.AsyncClient(base_url=url, timeout=None, trust_env=False) as http:
                with trio.fail_after(seconds):
                    yield http
                    process.send_signal(signal.SIGTERM)
                    assert await process.wait() in (0, -signal.SIGTERM)
        finally:
            with suppress(ProcessLookupError):
                os.killpg(process.pid, signal.SIGKILL)
            with trio.CancelScope(shield=True):
                await process.wait()
    assert log.read_text() == ""


@pytest.mark.soak
@pytest.mark.parametrize(
    ("command", "workers"),
    [
        (f"{UVICORN} --factory tests.processes.web_apps:on_asyncio", 1),
        (f"{GUNICORN} tests.processes.web_apps:blocking()", WORKERS),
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
            await trio.sleep(0.05)

    async def wait_for_writes():
        wanted = len(places) + 100
        while len(places) < wanted or len(processes) < workers:  # noqa: ASYNC110  # any progress
            await trio.sleep(POLL_SECONDS)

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


def store_member(name, members, directory):
    arguments = [f"--members={each}={address}" for each, address in members.items()]
    arguments += f"--node-id={name}", f"--data-directory={directory / name}"
    return start_program(Path("-m"), "trio_raft", "serve", *arguments, with_errors=True)


async def leader_among(programs):
    async def wait(name):
        await programs[name].wait_for_output("is now leader")
        found.append(name)
        nursery.cancel_scope.cancel()

    found = []
    async with trio.open_nursery() as nursery:
        for name in programs:
            nursery.start_soon(wait, name)
    return found[0]


def knows_no_leader(log):
    return re.findall(r"the leader of term \d+ is (.*)", log)[-1:] == ["not known"]


class Requests:
    """Each request adds 1 to a key of its own."""

    def __init__(self, http):
        self._url, self._unused_tls = http.base_url, ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        self._numbers = itertools.count()
        self.seconds = defaultdict(dict)
        """How long each took, by outcome and key."""
        self.outcomes = defaultdict(list)
        """By caller."""
        self.is_done = False

    async def repeat(self, caller):
        # A shared pool looks at all its connections for each request, which adds seconds to a hundred of them.
        async with httpx2.AsyncClient(
            base_url=self._url, timeout=None, trust_env=False, verify=self._unused_tls
        ) as http:
            while not self.is_done:
                key, began = str(next(self._numbers)), trio.current_time()
                outcome = (await http.post(key)).raise_for_status().json()
                self.seconds[outcome][key] = trio.current_time() - began
                self.outcomes[caller].append(outcome)

    async def wait_until_all_get(self, callers, *outcomes):
        async def have_them():
            return all(self.outcomes[caller] and self.outcomes[caller][-1] in outcomes for caller in callers)

        await until(have_them)


@pytest.mark.alone  # It bounds the time of each request.
@pytest.mark.parametrize("survivor", [pytest.param("leader", marks=pytest.mark.soak), "follower"])
async def test_the_quorum_is_lost(tmp_path, pytestconfig, survivor):
    """Half of the callers have writes under way when the outage begins, and the others come during it."""
    outage = extent(0, pytestconfig.option.outage_seconds)  # At least until each caller has had an error.
    everyone = range(extent(10, 100))
    early = everyone[::2]
    late = everyone[1::2]
    command = f"{UVICORN} --factory tests.processes.web_apps:with_store"
    with held_ports(3) as ports:
        members = members_at(ports)
        variables = {"MEMBERS": ",".join(members.values()), "OUTCOME_TIMEOUT": f"{OUTCOME_TIMEOUT}s"}
        async with AsyncExitStack() as stack:
            programs = {
                name: await stack.enter_async_context(store_member(name, members, tmp_path)) for name in members
            }
            leader = await leader_among(programs)
            followers = [name for name in members if name != leader]
            victims = followers if survivor == "leader" else [leader, followers[0]]
            async with (
                web_server(command, tmp_path / "log", outage + TIMEOUT_SECONDS, **variables) as http,
                trio.open_nursery() as nursery,
            ):
                await http.get("/docs")  # The server's start is no part of a request's time.
                requests = Requests(http)
                for caller in early:
                    nursery.start_soon(requests.repeat, caller)
                await requests.wait_until_all_get(early, "applied")

                for name in victims:
                    programs[name].process.kill()
                outage_ends = trio.current_time() + outage
                await trio.sleep(3)
                [left] = members.keys() - victims
                await programs[left].wait_until(knows_no_leader)
                for caller in late:
                    nursery.start_soon(requests.repeat, caller)
                await requests.wait_until_all_get(everyone, "NoLeader", "OutcomeUnknown")
                await trio.sleep_until(outage_ends)
                assert {outcome for caller in late for outcome in requests.outcomes[caller]} == {"NoLeader"}

                for name in victims:
                    await stack.enter_async_context(store_member(name, members, tmp_path))
                await requests.wait_until_all_get(everyone, "applied")
                requests.is_done = True
            async with connect_store(members) as store:
                sums = {change.key: change.value for change in (await anext(store.watch())).changes}

    for outcome, seconds in requests.seconds.items():
        applied, longest = len(seconds.keys() & sums.keys()), max(seconds.values())
        print(f"{outcome}: {len(seconds)} requests, {applied} applied, the longest took {longest:.1f} s")  # noqa: T201
        assert longest < OUTCOME_TIMEOUT + HTTP_SECONDS
    assert set(sums.values()) == {1}
    assert sums.keys() - requests.seconds["OutcomeUnknown"].keys() == requests.seconds["applied"].keys()


async def test_fastapi_example(tmp_path):
    async def wait_for_million():
        assert (await http.get("/value?at_least=1000000")).json() >= 1000000

    async def add_and_expect(status, words):
        answer = await http.post("/add/1")
        assert (answer.status_code, words in answer.json()["detail"]) == (status, True), answer.text

    with held_ports(3) as ports:
        command = f"{UVICORN} --app-dir examples fastapi_app:app"
        arguments = "--port", str(ports[0]), "--directory", str(tmp_path)
        async with (
            start_program(COUNTER, "n1", *arguments) as first,
            start_program(COUNTER, "n2", *arguments) as second,
            start_program(COUNTER, "n3", *arguments) as third,
            web_server(command, tmp_path / "log", COUNTER_MEMBERS=",".join(members_at(ports).values())) as http,
            trio.open_nursery() as nursery,
        ):
            await first.wait_for_output("added 1")
            async with trio.open_nursery() as waiting:
                waiting.start_soon(wait_for_million)
                assert (await http.get("/value")).json() > 0
                late = await http.get("/value?at_least=1000000&seconds=0.2")
                assert (late.status_code, late.json()) == (504, {"detail": "the counter is still lower"})
                for seconds in ("inf", "nan", "0"):
                    assert (await http.get(f"/value?seconds={seconds}")).status_code == 422
                assert (await http.post("/add/1000000")).json() > 1000000

            # One write leaves for nodes that never answer. The next finds no node.
            for program in (first, second, third):
                program.process.send_signal(signal.SIGSTOP)
            nursery.start_soon(add_and_expect, 504, "may still be committed")
            await http.get("/value?seconds=0.5")
            for program in (first, second, third):
                await program.end_with(signal.SIGKILL)
            await http.get("/value?seconds=0.5")
            await add_and_expect(503, "Nothing was written")
