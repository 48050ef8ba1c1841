"""A node works with a release of Trio that lacks the private names which the package reads."""

import os
import re
import shutil
import subprocess
import sys
from pathlib import Path

import pytest
import trio

from tests.support.ports import held_ports

PRIVATE_NAMES = r"\b(PARENT_TASK_DATA|GLOBAL_RUN_CONTEXT|runq|_ALLOW_DETERMINISTIC_SCHEDULING)\b"

PROGRAM = """
import sys
import trio
import trio_raft, trio_raft.sync, trio_raft.testing

ENDLESS = "with recursive counted(n) as (select 1 union all select n + 1 from counted) select count(*) from counted"


class Notes(trio_raft.ReplicatedSQLite):
    migrations = ["create table notes (text)"]

    @trio_raft.command
    def add(self) -> None:
        self.db.execute("insert into notes values ('a')")


def count(notes):
    trio.from_thread.check_cancelled()
    return trio.from_thread.run_sync(len, notes.db.execute("select * from notes").fetchall())


directory, address = sys.argv[1:]
config = trio_raft.Config(node_id="n1", cluster_id="c", members={"n1": address}, data_directory=f"{directory}/n1")
for _ in range(2):
    with trio_raft.sync.open_node(config, Notes(f"{directory}/notes.db")) as node:
        node.wait_leader()
        node.propose(Notes.add())
        node.snapshot()
        print(node.read(count))
        for function, timeout in (lambda _: node.barrier(), 30), (lambda notes: notes.db.execute(ENDLESS), 0.05):
            try:
                node.read(function, timeout=timeout)
            except (RuntimeError, TimeoutError) as error:
                print("timed out" if isinstance(error, TimeoutError) else str(error)[:34])
"""


@pytest.mark.slow
def test_node_serves_refuses_and_cancels_without_them(tmp_path):
    copy = tmp_path / "release" / "trio"
    shutil.copytree(Path(trio.__file__).parent, copy, ignore=shutil.ignore_patterns("_tests", "__pycache__"))
    for path in copy.rglob("*.py"):
        path.write_text(re.sub(PRIVATE_NAMES, r"\1_renamed", path.read_text("utf-8")), "utf-8")
    search_path = os.pathsep.join([str(copy.parent), *sys.path])
    with held_ports(1) as [port]:
        ended = subprocess.run(
            [sys.executable, "-c", PROGRAM, str(tmp_path), f"127.0.0.1:{port}"],
            env=os.environ | {"PYTHONPATH": search_path},
            capture_output=True,
            text=True,
            timeout=120,
            check=False,
        )
    refusals = ["this call would wait for the node,", "timed out"]
    assert ended.stdout.splitlines() == ["1", *refusals, "2", *refusals], ended.stderr
