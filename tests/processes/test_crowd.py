"""Up to a thousand clients lose their member at the same moment."""

import re
from contextlib import AsyncExitStack
from pathlib import Path

import pytest
import trio

from tests.processes.deployed import until
from tests.processes.programs import run_program, start_program
from tests.processes.served import members_at
from tests.support.ports import held_ports
from trio_raft import TLS
from trio_raft.store import connect_store

CROWD, MODULE = Path(__file__).parent / "crowd.py", Path("-m")
PROCESSES, LEASE_SECONDS = 4, 10
FEWEST, MOST = 15, 250
"""Clients in each process.  The fewest are still a crowd."""
SAMPLE = 50
ARRIVAL_SECONDS = 20
"""The clients start one by one, because they have no machines of their own."""
MOVE_SECONDS = 2.5
"""Half of what a lease leaves: a shared host may lose half of its speed at any time."""


async def clients_per_process(certificates, address):
    """As many as this host can move in time.  A sample arrives at once, and an arrival costs more than a move."""
    async with start_program(CROWD, str(SAMPLE), "0", certificates, address) as sample:
        await sample.wait_for_output("arrived")
    seconds_each = float(re.search(r"([\d.]+) s: arrived", sample.output)[1]) / SAMPLE
    return min(max(int(MOVE_SECONDS / seconds_each / PROCESSES), FEWEST), MOST)


@pytest.mark.soak
@pytest.mark.alone
@pytest.mark.parametrize(("uses_tls", "kills_leader"), [(False, True), (True, True), (True, False)])
async def test_crowd_keeps_its_leases(tmp_path, uses_tls, kills_leader):
    """Only the death of the leader causes an election.  With ``-s``, this prints how long the crowd took."""

    async def read(program):
        async for data in program.process.stdout:
            program.output += data.decode()

    async def winners():
        won = re.compile(r"now leader in term (\d+)")
        terms = {int(term): name for name, server in servers.items() for term in won.findall(server.output)}
        return [terms[term] for term in sorted(terms)]

    async def crowd_has(word, began):
        for program in crowd:
            await program.wait_for_output(word)
        print(f"{PROCESSES * clients} {word} after {trio.current_time() - began:.1f} s")  # noqa: T201

    async with AsyncExitStack() as stack:
        members, servers = members_at(list(stack.enter_context(held_ports(3)))), {}
        hosts = list(map("=".join, members.items()))
        assert (await run_program(MODULE, "trio_raft", "certificates", str(tmp_path), *hosts, "client")).status == 0
        for name in members:
            flags = [f"--node-id={name}", f"--data-directory={tmp_path / name}-data"]
            flags += [f"--members={','.join(hosts)}", *[f"--tls={tmp_path / name}"] * uses_tls]
            started = start_program(MODULE, "trio_raft", "serve", *flags, with_errors=True)
            servers[name] = await stack.enter_async_context(started)
        nursery = await stack.enter_async_context(trio.open_nursery())
        for server in servers.values():
            nursery.start_soon(read, server)
        tls = TLS.from_directory(tmp_path / "client") if uses_tls else None
        store = await stack.enter_async_context(connect_store([*members.values()], tls=tls))
        await until(winners)  # On a slow host, the members need longer to start than a call waits.
        await store.put("begun", 1)
        before = await until(winners)
        victim = next(name for name in members if (name == before[-1]) == kills_leader)

        certificates = str(tmp_path / "client") if uses_tls else ""
        clients = await clients_per_process(certificates, members[victim])
        began = trio.current_time()
        arguments = [str(clients), str(ARRIVAL_SECONDS), certificates, members[victim]]
        crowd = [await stack.enter_async_context(start_program(CROWD, *arguments)) for _ in range(PROCESSES)]
        await crowd_has("arrived", began)
        await trio.sleep(LEASE_SECONDS / 2)
        assert await winners() == before

        servers[victim].process.kill()
        began = trio.current_time()
        await store.put("moved", 1)
        await crowd_has("moved", began)
        await trio.sleep_until(began + LEASE_SECONDS + 2)
        assert [program.process.poll() for program in crowd] == [None] * PROCESSES
        assert len(await winners()) == len(before) + kills_leader
        nursery.cancel_scope.cancel()
