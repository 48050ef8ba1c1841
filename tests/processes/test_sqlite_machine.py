"""Three processes of examples/sqlite_machine.py survive ``kill -9``."""

import itertools
import re
import signal
import sqlite3
from contextlib import closing

import pytest
import trio
from sqlite_machine import CLUSTER_ID, NODES, BoxOffice

import trio_raft
from tests.processes.programs import POLL_SECONDS, ROOT, TIMEOUT_SECONDS, run_program, start_program
from tests.support import box_office
from tests.support.ports import held_ports

pytestmark = pytest.mark.usefixtures("warm_starts")

EXAMPLE = ROOT / "examples" / "sqlite_machine.py"
ROUNDS = 22


async def until(condition):
    with trio.fail_after(TIMEOUT_SECONDS):
        while not condition():  # noqa: ASYNC110  # it depends on other processes
            await trio.sleep(POLL_SECONDS)


class Servers:
    def __init__(self, nursery, directory, port):
        self.nursery, self.directory, self.port = nursery, directory, port
        self.members = {name: f"127.0.0.1:{port + place}" for place, name in enumerate(NODES)}
        self.programs = {}
        self.output = ""

    async def start(self, names):
        for name in names:
            self.programs[name] = await self.nursery.start(self._run, name)
        await until(lambda: all(re.search(r"leader of term \d+ is n\d", self.programs[name].output) for name in names))

    async def _run(self, name, task_status):
        arguments = (f"--port={self.port}", "serve", name, f"--directory={self.directory}")
        async with start_program(EXAMPLE, *arguments, with_errors=True) as program:
            task_status.started(program)
            async for data in program.process.stdout:
                program.output += data.decode()
                self.output += data.decode()
            assert await program.process.wait() in (0, -signal.SIGKILL), program.output

    async def kill(self, names):
        for name in names:
            self.programs[name].process.kill()
        for name in names:
            await self.programs[name].process.wait()

    def leader(self):
        return max((int(term), name) for term, name in re.findall(r"leader of term (\d+) is (n\d)", self.output))[1]

    def rows(self, table):
        found = []
        for name in NODES:
            with closing(sqlite3.connect(self.directory / f"{name}.sqlite")) as db:
                found.append(sorted(db.execute(f"select * from {table}")))
        return found


class Customers:
    def __init__(self):
        self.tickets = {}
        self.going_on = True

    async def buy_seats(self, members, name):
        async with trio_raft.open_client(members, CLUSTER_ID, BoxOffice) as client:
            key = await client.new_key()

            async def send(command):
                nonlocal key
                key, used = key.next(), key
                try:
                    return await client.propose(command, key=used)
                except trio_raft.Rejected as rejection:
                    return str(rejection)

            for number in itertools.takewhile(lambda _: self.going_on, itertools.count()):
                seat = f"{name}-{number}"
                # A command that was applied twice would be rejected.
                assert await send(BoxOffice.hold(seat, name, 3600)) == f"{seat} is held for 3600 s"
                assert await send(BoxOffice.hold(f"{seat}b", name, 0.05)) == f"{seat}b is held for 0.05 s"
                assert await send(BoxOffice.hold(seat, "latecomer", 3600)) == f"{seat} is taken"
                self.tickets[seat] = (await send(BoxOffice.buy(seat, name)), name)
                await trio.sleep(0.02)

    async def wait_for_sales(self, count):
        wanted = len(self.tickets) + count
        await until(lambda: len(self.tickets) >= wanted)


@pytest.fixture
async def servers(nursery, tmp_path):
    with held_ports(3) as ports:
        servers = Servers(nursery, tmp_path, ports[0])
        await servers.start(NODES)
        yield servers


@pytest.mark.soak
async def test_kills_under_writes(servers):
    """After kills of the leader, a follower and all, the databases are identical and hold each sale once (S8, C1)."""
    customers = Customers()
    async with trio.open_nursery() as nursery:
        for name in ("ann", "bob", "cy"):
            nursery.start_soon(customers.buy_seats, servers.members, name)
        await until(lambda: all(any(servers.directory.glob(f"{name}/*.snapshot")) for name in NODES))
        for number in range(ROUNDS):
            await customers.wait_for_sales(3)
            leader = servers.leader()
            victims = ([leader], [NODES[NODES.index(leader) - 1]], NODES, [NODES[number % 3]])[number % 4]
            await servers.kill(victims)
            if number == ROUNDS - 1:  # This follower must restore a snapshot.
                for file in servers.directory.glob(f"{victims[0]}.sqlite*"):
                    file.unlink()
            await servers.start(victims)
        await customers.wait_for_sales(3)
        customers.going_on = False
    await until(lambda: servers.rows("holds") == [[]] * 3)
    # One more command shows that each database has all the sales.
    async with trio_raft.open_client(servers.members, CLUSTER_ID, BoxOffice) as client:
        await client.propose(BoxOffice.hold("last", "dan", 3600))
    await until(lambda: all([seat for seat, *_ in rows] == ["last"] for rows in servers.rows("holds")))
    await servers.kill(NODES)
    assert {seat: (f"ticket {number}", name) for number, seat, name in servers.rows("tickets")[0]} == customers.tickets
    assert "restored the state machine" in servers.output
    for table in ("tickets", "holds"):
        first, second, third = servers.rows(table)
        assert first == second == third


async def test_key_outlives_all_servers(servers):
    """The commands of the example's text work, and a key gets its first answer after all servers were killed (C1)."""

    async def customer(*arguments):
        return await run_program(EXAMPLE, f"--port={servers.port}", *arguments)

    assert (await customer("hold", "A7", "alice")).output.endswith("A7 is held for 60 s\n")
    bought = await customer("buy", "A7", "alice")
    assert bought.output.endswith("ticket 1\n")
    await servers.kill(NODES)
    await servers.start(NODES)
    assert await customer("buy", "A7", "alice", *re.findall(r"--key=\S+", bought.output)) == bought
    refused = await customer("buy", "A7", "alice")
    assert (refused.status, refused.errors) == (1, "alice does not hold A7\n")
    assert await servers.programs["n1"].end_with(signal.SIGTERM) == 0


@pytest.mark.parametrize("has_snapshot", [False, True])
async def test_data_of_a_hand_written_machine_is_refused(tmp_path, has_snapshot):
    """With its database, and without.  That machine still finds its data afterwards (C8)."""
    database = tmp_path / "n1.sqlite"
    with held_ports(1) as [port]:
        members = {"n1": f"127.0.0.1:{port}"}
        config = trio_raft.Config(node_id="n1", cluster_id=CLUSTER_ID, members=members, data_directory=tmp_path / "n1")
        async with trio_raft.open_node(config, box_office.BoxOffice(database)) as node:
            await node.wait_leader()
            await node.propose(box_office.Hold("A7", "alice", 3600))
            if has_snapshot:
                await node.snapshot()
        before = database.read_bytes()

        with pytest.raises(trio_raft.ConfigurationError, match="is the database of another program"):
            async with trio_raft.open_node(config, BoxOffice(database)):
                pass
        assert database.read_bytes() == before

        moved = database.rename(tmp_path / "moved.sqlite")
        with pytest.raises(trio_raft.ConfigurationError, match="does not fit the stored data"):
            async with trio_raft.open_node(config, BoxOffice(database)):
                pass

        async with trio_raft.open_node(config, box_office.BoxOffice(moved)) as node:
            await node.wait_leader()
            assert await node.query("A7") == "alice"
