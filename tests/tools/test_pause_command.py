"""``trio-raft pause`` and ``resume`` on a real node, and the other commands during a pause."""

import json

import pytest

import trio_raft
import trio_raft.store
import trio_raft.sync
from tests.scenarios.test_paused_writes import First
from tests.sqlite.test_failed_migrations import DUPLICATE, OLD
from tests.support.ports import held_ports
from trio_raft.__main__ import main
from trio_raft._cli.cluster import commands
from trio_raft._cli.runner import Failure

pytestmark = [pytest.mark.slow, pytest.mark.usefixtures("shared_parser"), pytest.mark.real_clock]

NO_NODE = 5


@pytest.fixture
def shell(tmp_path, monkeypatch, capsys):
    monkeypatch.chdir(tmp_path)

    def run(line, *more, status=0):
        found = main([*line.split(), *more])
        output, errors = capsys.readouterr()
        assert found == status, errors
        return errors if status else output

    return run


@pytest.fixture
def opened():
    def open_node(name):
        members = {"n1": f"127.0.0.1:{port}"}
        config = trio_raft.Config(node_id="n1", cluster_id=name, data_directory=name, members=members)
        return trio_raft.sync.open_node(config, OLD(f"{name}/app.db"))

    with held_ports(1) as (port,):
        yield open_node


@pytest.fixture
def node(shell, opened, capsys):
    with opened("old") as node:
        node.propose(DUPLICATE)
        while main(["status", "-d", "old"]) == NO_NODE:  # The socket is not open yet.
            node.barrier()
        capsys.readouterr()
        yield node


def test_sql_cannot_write_between_pause_and_resume(shell, node):
    assert "The writes are paused" in shell("pause -d old")
    assert node.writes_paused
    assert "paused" in shell("status -d old")
    assert "trio-raft resume" in shell("sql old --write", "delete from users", status=1)
    shell("sql old --dry-run", "delete from users")
    assert "ada" in shell("sql old", "select * from users")
    shell("resume -d old")
    shell("sql old --write", "delete from users")


def test_a_restored_recovered_or_imported_cluster_is_not_paused(shell, opened, node):
    index = json.loads(shell("pause -d old --json"))["index"]
    shell("backup old.backup -d old")
    node.close()
    lines = {
        "restored": "snapshot restore old.backup",
        "recovered": "recover old --accept-data-loss",
        "rewound": f"recover old --accept-data-loss --as-of {index}",
        "imported": "import old/app.db --machine tests.sqlite.test_failed_migrations:OLD",
    }
    for name, line in lines.items():
        shell(f"{line} --to {name} --node-id n1 --cluster-id {name}")
        with opened(name) as new:
            new.propose(DUPLICATE, timeout=30)
            assert not new.writes_paused


@pytest.mark.parametrize("verb", ["pause", "resume"])
@pytest.mark.parametrize(
    ("error", "status"), [(KeyboardInterrupt(), 130), (Failure("Timeout", "late"), 6), (Failure("NoLeader", "none"), 4)]
)
def test_a_command_without_an_answer_points_to_the_status(shell, monkeypatch, verb, error, status):
    def fail(*_, **__):
        raise error

    monkeypatch.setattr(commands, "ask", fail)
    assert "may be paused or not: trio-raft status will tell" in shell(f"{verb} -d old", status=status)


@pytest.mark.parametrize("machine", [None, First])
async def test_a_cluster_with_the_store_is_refused(tmp_path, machine):
    async with trio_raft.store.open_store(tmp_path, machine=machine and machine()) as store:
        with pytest.raises(ValueError, match=r"not paused, because this cluster has the store.*Beside the store"):
            await store.node.pause_writes()
        await store.put("key", 1)
