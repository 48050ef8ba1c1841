"""The guides to classes and state machines: each opening program, and each example after it, runs as printed."""

import inspect
import math
import runpy
import sqlite3
from ast import PyCF_ALLOW_TOP_LEVEL_AWAIT
from functools import partial
from unittest.mock import AsyncMock

import pytest
import trio

import trio_raft
from tests.replicated.conftest import use_one_hash_seed
from tests.simulation.test_fixtures import run_pytest
from tests.support.manual import DOCS, blocks, opening
from tests.support.ports import held_ports
from trio_raft.testing import ClusterSettings, OwnStorage
from trio_raft.testing._world.environment import test_environment
from trio_raft.testing._world.network import MemoryNetwork


class Guide:
    """The names that a page has defined so far, beginning with those of its opening program."""

    def __init__(self, page):
        self.page, self.names = page, {"__name__": "guide"}
        exec(opening(page).removesuffix("trio.run(main)\n"), self.names)

    def __getattr__(self, name):
        return self.names[name]

    async def run(self, title, number=0, **names):
        """Run one example of a section, with these further names."""
        self.names |= names
        code = compile(blocks(self.page, title)[number], self.page, "exec", flags=PyCF_ALLOW_TOP_LEVEL_AWAIT)
        if inspect.iscoroutine(running := eval(code, self.names)):
            await running


@pytest.fixture
def in_memory(monkeypatch):
    """`open_node` and `open_client` use a simulated network, log and clock."""
    network = MemoryNetwork()
    stores = {"log_store": trio_raft.MemoryLogStore(), "snapshot_store": trio_raft.MemorySnapshotStore()}
    node = {**stores, "transport": network.transport("n1")}
    client = {"transport": network.transport("client")}
    for number, (name, parts) in enumerate([("open_node", node), ("open_client", client)]):
        opener = partial(getattr(trio_raft, name), environment=test_environment(number), **parts)
        monkeypatch.setattr(trio_raft, name, opener)


@pytest.mark.parametrize("page", ["state-machines", "clients", "leases", "live-updates"])
async def test_program_prints_what_the_page_shows(page, in_memory, autojump_clock, capsys):
    assert opening(page).endswith("\ntrio.run(main)\n")
    with trio.fail_after(10):
        await Guide(page).main()
    assert capsys.readouterr().out == opening(page, "text")


def saved(machine, version):
    return trio_raft.SavedState(trio_raft.LogIndex(1), trio_raft.Term(1), version, iter(machine.snapshot()))


@pytest.mark.real_clock
async def test_seats_are_restored():
    guide = Guide("state-machines")
    await guide.run("Snapshots")
    writer, reader = guide.SavedSeats(), guide.SavedSeats()
    writer.guests["A7"] = "ada"
    reader.restore(saved(writer, writer.state_version))
    assert reader.guests == {"A7": "ada"}


async def test_seats_are_compared(raft_cluster):
    guide = Guide("state-machines")
    await guide.run("Snapshots")
    await guide.run("Comparing replicas")
    async with raft_cluster(guide.ComparedSeats) as cluster:
        node = await cluster.wait_leader()
        await node.propose(guide.Book("A7", "ada"))
        with pytest.raises(trio_raft.Rejected, match="A7 is taken"):
            await node.propose(guide.Book("A7", "bob"))
        report = await node.verify()
        assert not report.diverged
        assert not report.missing


@pytest.mark.slow
async def test_seats_in_a_thread(raft_cluster):
    guide = Guide("state-machines")

    class SlowSeats(guide.Seats):
        runs_in_thread = True

    async with raft_cluster(SlowSeats) as cluster:
        assert await cluster.client().propose(guide.Book("A7", "ada")) == "ada has A7"


async def test_stored_names_are_not_applied_again(raft_cluster):
    guide = Guide("state-machines")
    await guide.run("Machines with their own storage")
    databases = []

    def database():
        databases.append(db := sqlite3.connect(":memory:"))
        db.executescript("create table names (name); create table raft as select 0 as applied")
        return db

    async with raft_cluster(OwnStorage(guide.Names, database), size=1) as cluster:
        await cluster.client().propose("ada")
        await cluster.restart("n1")
        node = await cluster.wait_leader()
        assert await node.read(lambda names: names.db.execute("select * from names").fetchall()) == [("ada",)]
    for db in databases:
        db.close()


@pytest.mark.real_clock
async def test_seats_beside_the_store(tmp_path, monkeypatch, capsys):
    monkeypatch.chdir(tmp_path)
    await Guide("state-machines").run("With the store in one node")
    assert capsys.readouterr().out == "ada\n"


async def test_withdrawals_are_checked(raft_cluster):
    guide = Guide("clients")
    await guide.run("Arguments, results and rejections")
    await guide.run("Refusing early with `check`")
    async with raft_cluster(guide.CheckedAccount) as cluster:
        node = await cluster.wait_leader()
        with pytest.raises(TypeError):
            await node.propose(guide.Account.withdraw(9.5))
        with pytest.raises(trio_raft.Rejected, match="positive"):
            await node.propose(guide.Account.withdraw(-1))
        assert await node.propose(guide.Account.withdraw(900)) == 50
        with pytest.raises(guide.Overdrawn) as refusal:
            await node.propose(guide.Account.withdraw(80))
        assert refusal.value.missing == 30


async def test_calls_of_nodes_and_sessions(in_memory, autojump_clock):
    guide = Guide("clients")
    async with trio_raft.open_node(guide.CONFIG, guide.Counter()) as node:
        await node.wait_leader()
        await guide.run("Calls on a node", 1, node=node)
        await guide.run("Calls on a node", 0)
        assert guide.totals[-1] == guide.latest == guide.local == 1000
        await guide.run("Sessions")
        assert guide.total == 1005


@pytest.mark.real_clock
async def test_line_is_published():
    guide = Guide("live-updates")
    await guide.run("Tests")
    guide.test_a_line_is_published()


@pytest.mark.real_clock
@pytest.mark.slow
def test_plain_thread_subscribes(tmp_path):
    guide, shown = Guide("live-updates"), []

    def show_and_answer(value):
        shown.append(value)
        if value:
            raise KeyboardInterrupt
        node.propose(guide.Chat.say("tea", "Hello"), timeout=30)

    with held_ports() as [port]:
        members = {"n1": f"127.0.0.1:{port}"}
        config = trio_raft.Config(node_id="n1", cluster_id="chat", members=members, data_directory=tmp_path)
        with trio_raft.sync.open_node(config, guide.Chat()) as node, pytest.raises(KeyboardInterrupt):
            node.wait_leader(timeout=30)
            [source] = blocks("live-updates", "asyncio and plain Python")
            exec(source, guide.names | {"node": node, "print": show_and_answer})
    assert shown == [[], "Hello"]


async def test_failed_mail_is_sent_again(in_memory, autojump_clock):
    guide, send_invitation = Guide("live-updates"), AsyncMock(side_effect=[OSError, None])
    await guide.run("Side effects", send_invitation=send_invitation)
    with trio.fail_after(20):
        async with trio_raft.open_node(guide.CONFIG, guide.MailingChat()) as node, trio.open_nursery() as nursery:
            nursery.start_soon(node.run_while_leading, partial(guide.send_mails, node))
            await node.wait_leader()
            await node.propose(guide.MailingChat.invite("ada@example.com"))
            await node.wait_for(lambda node: not node.machine.outbox)
            nursery.cancel_scope.cancel()
    first, second = send_invitation.await_args_list
    assert first == second


@pytest.mark.slow
async def test_query_waits_and_key_adds_once(raft_cluster):
    guide = Guide("clients")
    await guide.run("Queries that wait")
    await guide.run("Command keys")
    async with (
        raft_cluster(guide.WatchedCounter, ClusterSettings(max_clients=1)) as cluster,
        cluster.open_client() as client,
    ):
        stored = {}
        for _ in range(2):
            await guide.add_despite_crashes(client, stored)
        assert (stored["result"], await client.query(guide.Counter.get())) == ("1", 1)
        with pytest.raises(trio.TooSlowError), trio.fail_after(5):
            await client.query(guide.WatchedCounter.reach(10))
        async with trio.open_nursery() as nursery:
            nursery.start_soon(client.propose, guide.Counter.add(11))
            assert await client.query(guide.WatchedCounter.reach(10)) == 12


async def test_job_follows_a_transfer(raft_cluster):
    """The job runs on one of three nodes, and after the transfer on the new leader, with a higher token (T1)."""
    guide, billing = Guide("leases"), AsyncMock(**{"unsent.return_value": ["first"]})
    async with raft_cluster(guide.Printer) as cluster, trio.open_nursery() as nursery:
        old = await cluster.wait_leader()
        term = old.term
        for node in cluster.nodes.values():
            await guide.run("Leader-only jobs", nursery=nursery, node=node, billing=billing)
        await trio.sleep(5)
        new = await old.transfer_leadership()
        await trio.sleep(5)
        assert old.leader == new != old.node_id
        sent = [(*call.args, call.kwargs["token"][0]) for call in billing.send.await_args_list]
        assert sent == [("first", term), ("first", term + 1)]
        nursery.cancel_scope.cancel()


@pytest.mark.slow
async def test_holder_stops_in_time_and_is_fenced(raft_cluster):
    guide, use_printer = Guide("leases"), AsyncMock()
    await guide.run("Fencing tokens")
    spooler = guide.Spooler()

    async def print_for_ever(_):
        await trio.sleep_forever()

    async with raft_cluster(guide.Printer, ClusterSettings(max_clients=1)) as cluster, cluster.open_client() as client:
        node = await cluster.wait_leader()
        async with node.session() as session:
            await guide.run("How long a lease is safe", session=session, use_printer=print_for_ever)
            assert node.machine.holder == "ada"
            await guide.run("How long a lease is safe", 1, client=client)
            await trio.sleep(5)
            assert node.machine.holder == "ada"
            first = guide.token
            await guide.run("Traps", use_printer=use_printer)
    spooler.accept(*use_printer.await_args.args)
    with pytest.raises(PermissionError):
        spooler.accept(first)


def test_many_leases_expire():
    machine = runpy.run_path(str(DOCS.parent / "examples" / "leases.py"))["Leases"]()
    machine.take("a", "ada", seconds=1.0)
    machine.take("b", "bob", seconds=2.0)
    for time, following in [(1.0, 2.0), (2.0, math.inf)]:
        machine.expire(time)
        assert machine.next_expiry() == following


@pytest.mark.real_clock
@pytest.mark.slow
def test_tests_of_the_manual_pass(tmp_path):
    """The tests of testing.md, saved in one file beside the bank."""
    titles = "Unit tests", "Checking a class", "The simulator", "The store"
    (tmp_path / "bank.py").write_text(opening("sqlite") + blocks("sqlite", "Migrations")[0])
    (tmp_path / "test_bank.py").write_text("\n\n".join(each for title in titles for each in blocks("testing", title)))
    use_one_hash_seed(tmp_path)
    code, output = run_pytest(tmp_path)
    assert (code, "5 passed" in output, "warning" in output) == (0, True, False), output
