"""The examples of a database's guides run as printed."""

import asyncio
import importlib
import shlex
import shutil
import subprocess
import sys
import textwrap
from pathlib import Path

import attrs
import pytest
import trio

import trio_raft
import trio_raft.aio
import trio_raft.sync
from tests.sqlite.machines import plain_rows
from tests.support.manual import blocks, opening
from tests.support.ports import held_ports

pytestmark = pytest.mark.real_clock

PAGE = "sqlite"


@pytest.fixture
def program(tmp_path, monkeypatch):
    """The names of the opening program, which has run in the working directory."""
    monkeypatch.chdir(tmp_path)
    names = {"__name__": "__main__"}
    with held_ports(1) as [port]:
        exec(opening(PAGE).replace("7101", str(port)), names)
        yield names


def shell(script):
    script = script.replace("trio-raft ", f"{shlex.quote(sys.executable)} -m trio_raft ")
    return subprocess.run(["/bin/sh", "-ec", script], check=True, stdout=subprocess.PIPE, text=True).stdout


def test_program_prints_what_the_page_shows(capsys, program):
    assert capsys.readouterr().out == opening(PAGE, "text")


def test_trio_and_asyncio_continue_with_its_data(program):
    bank = program["Bank"]

    async def pay(open_node):
        async with open_node(program["config"], bank("bank.db")) as node:
            await node.wait_leader()
            await node.propose(bank.transfer("bob", "ada", 1))
            return await node.query(bank.balances())

    assert trio.run(pay, trio_raft.open_node) == {"ada": 4, "bob": 4}
    assert asyncio.run(pay(trio_raft.aio.open_node)) == {"ada": 5, "bob": 3}


@pytest.mark.slow
async def test_a_new_column_is_used_after_the_first_restart(raft_cluster, tmp_path, monkeypatch):
    (tmp_path / "growing_bank.py").write_text(opening(PAGE) + blocks(PAGE, "Migrations")[0])
    monkeypatch.syspath_prepend(tmp_path)  # A class whose source cannot be read waits for all members.
    bank = importlib.import_module("growing_bank")
    async with raft_cluster(bank.Bank) as cluster:
        await cluster.client(session_lifetime=60).propose(bank.Bank.open("ada", 8))
        await cluster.deploy(bank.NewBank, "n1")
        await trio.sleep(5)
        await cluster.nodes["n1"].propose(bank.NewBank.set_email("ada", "ada@example.org"))
        assert await rows(cluster.nodes["n3"], "accounts") == [("ada", 8, "ada@example.org")]
        await cluster.deploy(bank.Bank, "n1")
        assert await cluster.client().query(bank.Bank.balances()) == {"ada": 8}


def test_quick_query_is_read_with_a_lease(program):
    exec(*blocks(PAGE, "Fast reads"), program)
    bank = program["FastBank"]
    with trio_raft.sync.open_node(program["config"], bank("bank.db")) as node:
        node.wait_leader()
        assert node.query(bank.accounts_named("ada")) == 1
        assert node.query(bank.accounts_named("eve"), consistency="lease") == 0


@pytest.mark.skipif(shutil.which("sqlite3") is None, reason="needs the sqlite3 shell")
def test_shell_reads_and_copies_the_file_of_a_running_node(program):
    bank = program["Bank"]
    with trio_raft.sync.open_node(program["config"], bank("bank.db")) as node:
        node.wait_leader()
        node.propose(bank.transfer("bob", "ada", 1))
        output = shell(*blocks("database-tools", "The shell", "sh"))
    assert [line.split("|")[:3] for line in output.splitlines()] == [["ada", "bob", "5"], ["bob", "ada", "1"]]
    assert plain_rows("copy.db", "select balance from accounts order by name") == [(4,), (4,)]


@pytest.mark.soak
@pytest.mark.real_clock
@pytest.mark.slow
def test_backup_is_restored_without_the_old_file(program):
    backup, restore = blocks("database-tools", "Backup and restore", "sh")
    bank = program["Bank"]
    with trio_raft.sync.open_node(program["config"], bank("bank.db")) as node:
        node.wait_leader()
        shell(backup)
        node.propose(bank.open("too late", 1))
    shell(restore)
    config = attrs.evolve(program["config"], cluster_id="bank-2")
    with pytest.raises(trio_raft.ConfigurationError, match="belongs to the cluster 'bank'"):
        trio_raft.sync.open_node(config, bank(Path("old", "bank.db")))
    with trio_raft.sync.open_node(config, bank("bank.db")) as node:
        node.wait_leader()
        node.propose(bank.transfer("bob", "ada", 1))
        with pytest.raises(trio_raft.MethodFailed, match="FOREIGN KEY"):
            node.propose(bank.transfer("bob", "too late", 1))
        assert node.query(bank.balances()) == {"ada": 4, "bob": 4}


def with_example(base, page, title):
    """A subclass with the methods that this section shows."""
    [methods] = blocks(page, title)
    names = {"__name__": __name__, "trio_raft": trio_raft, "Base": base}
    exec(f"class Example(Base):\n{textwrap.indent(methods, '    ')}", names)
    return names["Example"]


class Holds(trio_raft.ReplicatedSQLite):
    migrations = ["create table holds (until)"]


class Prices(trio_raft.ReplicatedSQLite):
    migrations = ["create table prices (euros); insert into prices values (3)"]


class LaterPrices(Prices):
    migrations = [*Prices.migrations, "alter table prices add column cents", "update prices set cents = cents + 1"]


async def rows(node, table):
    return await node.read(lambda machine: machine.db.execute(f"select * from {table}").fetchall())


async def test_a_hold_expires(raft_cluster):
    machine = with_example(Holds, PAGE, "Time")
    async with raft_cluster(machine, size=1) as cluster:
        node = await cluster.wait_leader()
        await node.propose(machine.hold(2))
        assert len(await rows(node, "holds")) == 1
        await trio.sleep(4)
        assert await rows(node, "holds") == []


async def test_the_guarded_step_runs_once_after_the_second_script(raft_cluster):
    async with raft_cluster(Prices, size=1) as cluster:
        assert await rows(await cluster.wait_leader(), "prices") == [(3,)]
        await cluster.deploy(with_example(LaterPrices, "deploying-a-database", "A migration that converts"))
        assert await rows(await cluster.wait_leader(), "prices") == [(3, 301)]
