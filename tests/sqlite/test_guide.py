"""docs/sqlite.md: each example runs as printed."""

import asyncio
import shlex
import shutil
import subprocess
import sys
from pathlib import Path

import attrs
import pytest
import trio

import trio_raft
import trio_raft.aio
import trio_raft.sync
from tests.replicated.conftest import use_one_hash_seed
from tests.simulation.test_fixtures import run_pytest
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
async def test_migration_runs_after_the_last_restart(raft_cluster):
    names = {"__name__": "bank"}
    exec(opening(PAGE) + blocks(PAGE, "Migrations")[0], names)
    old, new = names["Bank"], names["NewBank"]
    emails = "select name, email from accounts"
    async with raft_cluster(old) as cluster:
        client = cluster.client(session_lifetime=60)
        await cluster.deploy(new, "n1", "n2")
        await client.propose(old.open("ada", 8))
        assert await cluster.nodes["n1"].read(lambda bank: bank.state_version) == 2
        await cluster.deploy(new, "n3")
        await trio.sleep(5)
        await cluster.nodes["n1"].propose(new.set_email("ada", "ada@example.org"))
        rows = await cluster.nodes["n3"].read(lambda bank: bank.db.execute(emails).fetchall())
        assert rows == [("ada", "ada@example.org")]


def test_quick_query_is_read_with_a_lease(program):
    exec(*blocks(PAGE, "Fast reads"), program)
    bank = program["FastBank"]
    with trio_raft.sync.open_node(program["config"], bank("bank.db")) as node:
        node.wait_leader()
        assert node.query(bank.accounts_named("ada")) == 1
        assert node.query(bank.accounts_named("eve"), consistency="lease") == 0


@pytest.mark.slow
def test_tests_pass(tmp_path):
    source = "\n\n".join([opening(PAGE), *blocks(PAGE, "Migrations"), *blocks(PAGE, "Tests")])
    (tmp_path / "test_bank.py").write_text(source)
    use_one_hash_seed(tmp_path)
    code, output = run_pytest(tmp_path)
    assert (code, "3 passed" in output, "warning" in output) == (0, True, False), output


@pytest.mark.skipif(shutil.which("sqlite3") is None, reason="needs the sqlite3 shell")
def test_shell_reads_and_copies_the_file_of_a_running_node(program):
    bank = program["Bank"]
    with trio_raft.sync.open_node(program["config"], bank("bank.db")) as node:
        node.wait_leader()
        node.propose(bank.transfer("bob", "ada", 1))
        output = shell(*blocks(PAGE, "The shell", "sh"))
    assert [line.split("|")[:3] for line in output.splitlines()] == [["ada", "bob", "5"], ["bob", "ada", "1"]]
    assert plain_rows("copy.db", "select balance from accounts order by name") == [(4,), (4,)]


@pytest.mark.slow
def test_backup_is_restored_without_the_old_file(program):
    backup, restore = blocks(PAGE, "Backup and restore", "sh")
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
