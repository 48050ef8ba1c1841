"""The lock service as three real processes, which are killed, stopped and cut off while clients ask any of them.

A longer test: ``SOAK=1 pytest tests/processes/test_locks.py -s --lock-faults 50 -o faulthandler_timeout=0``.
"""

import random
import signal
import time
from collections.abc import AsyncIterator, Callable, Sequence
from contextlib import AbstractAsyncContextManager, asynccontextmanager
from itertools import cycle, islice
from pathlib import Path

import httpx2
import pytest
import trio

from test_lock_service import Printer, jobs_in, use_printer
from tests.processes.programs import LOCKS, POLL_SECONDS, TIMEOUT_SECONDS, RunningProgram, start_program
from tests.support.namespaces import hosts, inside, unplugged
from tests.support.ports import held_ports

pytestmark = pytest.mark.usefixtures("warm_starts")

NODES = ("n1", "n2", "n3")
LOCK_SERVER = Path(__file__).parent / "lock_server.py"


class LockServers:
    """The three processes, and the lines that they have printed."""

    def __init__(
        self, nursery: trio.Nursery, run: Callable[[str], AbstractAsyncContextManager[RunningProgram]]
    ) -> None:
        self.processes: dict[str, trio.Process] = {}
        self.log = ""
        self._nursery = nursery
        self._run = run

    async def start(self, node_id: str) -> None:
        self.processes[node_id] = await self._nursery.start(self._follow, node_id)

    async def _follow(self, node_id: str, task_status: trio.TaskStatus[trio.Process]) -> None:
        async with self._run(node_id) as program:
            task_status.started(program.process)
            assert program.process.stdout is not None
            rest = b""
            async for chunk in program.process.stdout:
                lines, newline, rest = (rest + chunk).rpartition(b"\n")
                self.log += (lines + newline).decode()
            assert await program.process.wait() == -signal.SIGKILL, f"{node_id} ended by itself"

    def leader(self) -> str:
        """The server that runs the newest job."""
        return max(jobs_in(self.log))[1]

    @asynccontextmanager
    async def kill(self, node_id: str) -> AsyncIterator[None]:
        """It starts again after the block."""
        self.processes[node_id].send_signal(signal.SIGKILL)
        yield
        await self.start(node_id)

    @asynccontextmanager
    async def pause(self, node_id: str) -> AsyncIterator[None]:
        """It goes on after the block."""
        self.processes[node_id].send_signal(signal.SIGSTOP)
        yield
        self.processes[node_id].send_signal(signal.SIGCONT)


async def check_exclusion(
    servers: LockServers,
    http: httpx2.AsyncClient,
    urls: Sequence[str],
    faults: Sequence[Callable[[str], AbstractAsyncContextManager[None]]],
    rng: random.Random,
) -> None:
    """Clients use the printer, and servers run the leader's job, while these faults happen to one server each."""
    printer = Printer()
    for node_id in NODES:
        await servers.start(node_id)
    async with trio.open_nursery() as nursery:
        for owner in ("ann", "bob", "eve"):
            nursery.start_soon(use_printer, owner, printer, http, list(urls), rng, time.time)
        await more_turns(printer)
        for number, fault in enumerate(faults):
            # The first hits the leader, or by chance its job might never move.
            async with fault(servers.leader() if number == 0 or rng.random() < 0.5 else rng.choice(NODES)):
                await more_turns(printer)
            await more_turns(printer)
        nursery.cancel_scope.cancel()
    reader = Printer()
    accepted = [reader.accepts(token, node_id) for token, node_id in jobs_in(servers.log)]
    print(f"{len(faults)} faults, {printer.turns} locks, {reader.turns} jobs, {accepted.count(False)} late lines")  # noqa: T201  # for -s
    assert reader.turns > 1


async def more_turns(printer: Printer, count: int = 2) -> None:
    """Wait until so many more clients have used the printer."""
    wanted = printer.turns + count
    with trio.fail_after(TIMEOUT_SECONDS):
        while printer.turns < wanted:  # noqa: ASYNC110  # the example has no event for this
            await trio.sleep(POLL_SECONDS)


@pytest.mark.soak
async def test_locks_and_jobs_exclude_each_other(tmp_path: Path, request: pytest.FixtureRequest) -> None:
    """Nobody else uses the printer while a lock on it lasts, and the reader of the log never accepts the lines of two
    jobs, although servers are killed and paused (C2, Q5).
    """
    options = request.config.option
    with held_ports(6) as ports:
        async with trio.open_nursery() as nursery, httpx2.AsyncClient(trust_env=False) as http:
            arguments = f"--directory={tmp_path}", f"--port={ports[0]}"
            servers = LockServers(nursery, lambda node_id: start_program(LOCKS, node_id, *arguments))
            urls = [f"http://127.0.0.1:{port}" for port in ports[:3]]
            faults = [*islice(cycle((servers.kill, servers.pause)), options.lock_faults)]
            await check_exclusion(servers, http, urls, faults, random.Random(options.schedule_seed))
            nursery.cancel_scope.cancel()


@pytest.mark.soak
async def test_locks_on_hosts_that_are_cut_off(tmp_path: Path, request: pytest.FixtureRequest) -> None:
    """The same holds on three hosts, which are also cut off from each other, though not from the clients (C2, Q5)."""
    options, addresses = request.config.option, ("10.0.0.1", "10.0.0.2", "10.0.0.3")
    with hosts(*addresses) as names:
        host_of: dict[str, str] = dict(zip(NODES, names, strict=True))
        members = [f"{node_id}={address}:7101" for node_id, address in zip(NODES, addresses, strict=True)]
        sockets = {
            f"all://{node_id}": httpx2.AsyncHTTPTransport(uds=f"{tmp_path}/{node_id}.socket") for node_id in NODES
        }

        def run(node_id: str) -> AbstractAsyncContextManager[RunningProgram]:
            return start_program(LOCK_SERVER, node_id, str(tmp_path), *members, before=inside(host_of[node_id]))

        @asynccontextmanager
        async def cut_off(node_id: str) -> AsyncIterator[None]:
            with unplugged(host_of[node_id]):
                yield

        async with trio.open_nursery() as nursery, httpx2.AsyncClient(mounts=sockets, trust_env=False) as http:
            servers = LockServers(nursery, run)
            faults = [*islice(cycle((cut_off, servers.kill, servers.pause)), options.lock_faults)]
            urls = [f"http://{node_id}" for node_id in NODES]
            await check_exclusion(servers, http, urls, faults, random.Random(options.schedule_seed))
            nursery.cancel_scope.cancel()
