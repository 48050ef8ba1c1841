"""Three processes of ``serve --machine`` under writes: a forgotten pause is refused, and the manual's recipe works."""

import re
import runpy
import signal
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager
from itertools import count
from typing import NamedTuple

import pytest

import trio_raft
from tests.processes.programs import COMMAND_POLL_SECONDS, TIMEOUT_SECONDS
from tests.processes.terminals import Terminals, until
from tests.support.manual import blocks
from tests.support.ports import held_ports

MEMBERS = ("n1", "n2", "n3")
JOINER = "n4"

WRITE_INTERVAL_SECONDS = 0.1

CLASS = """
import trio_raft


class Shop(trio_raft.Replicated):
    sales: list[tuple[int, bool]] = []

    @trio_raft.command
    def sell(self, number: int, euros: int) -> None:
        self.sales.append((number, euros > 100))

    @trio_raft.query
    def ledger(self) -> list[tuple[int, bool]]:
        return self.sales
"""

DATABASE = """
import trio_raft


class Shop(trio_raft.ReplicatedSQLite):
    migrations = ["create table sales (number)"]

    @trio_raft.command
    def sell(self, number: int, euros: int) -> None:
        self.db.execute("insert into sales (number) values (?)", [number])

    @trio_raft.query
    def ledger(self) -> list[tuple[int, bool]]:
        return [(number, any(rest)) for number, *rest in self.db.execute("select * from sales order by rowid")]
"""

CONVERSION = "alter table sales add column euros; update sales set euros = 0"
"""An edit beside a migration that only adds would need no pause."""


class Edit(NamedTuple):
    """Two programs.  In the ledger, the old code's sales have False, and the new code's True."""

    old: str
    new: str


EDITS = {
    "class": Edit(CLASS, CLASS.replace("euros > 100", "euros >= 100")),
    "database": Edit(
        DATABASE,
        DATABASE.replace('(number)"]', f'(number)", "{CONVERSION}"]').replace(
            '(number) values (?)", [number]', '(number, euros) values (?, ?)", [number, euros]'
        ),
    ),
}


class Cluster:
    """The members, a client that writes all the time, and the operator."""

    def __init__(self, directory, stack, source):
        ports = stack.enter_context(held_ports(4))
        self.addresses = {name: f"127.0.0.1:{port}" for name, port in zip((*MEMBERS, JOINER), ports, strict=True)}
        self.terminals = Terminals(directory, ports, stack, tls=False)
        self.terminals.store.close()  # This cluster has no store.
        self.program = directory / "shop.py"
        self.running = {}
        self.acknowledged = []
        settings = 'machine = "shop:Shop"\ncluster_id = "shop"\n'
        (directory / "shop.toml").write_text(settings)
        self.install(source)
        self.shop = runpy.run_path(str(self.program))["Shop"]
        founders = [self.addresses[name] for name in MEMBERS]
        self.client = stack.enter_context(trio_raft.SyncClient(founders, "shop", self.shop))

    def install(self, source):
        self.program.write_text(source)

    def start(self, name, more_flags="", **variables):
        if name == JOINER:
            flags = f"--address={self.addresses[name]} --join={self.addresses['n1']}"
        else:
            flags = " ".join(f"--members={each}={self.addresses[each]}" for each in MEMBERS)
        command = f"trio-raft serve --config shop.toml --node-id {name} -d {name} {flags} {more_flags}"
        self.running[name] = self.terminals.start(command, TRIO_RAFT_ADDRESS="", **variables)
        return self.running[name]

    def restart(self, name):
        assert self.running[name].end(signal.SIGTERM) == 0
        return self.start(name)

    def run(self, command):
        """The command's output, or None if it has failed."""
        terminal = self.terminals.start(command.replace("DIR", "n1"))
        return terminal.output if terminal.end() == 0 else None

    def repeat(self, command):
        return until(lambda: self.run(command), COMMAND_POLL_SECONDS)

    def ledger(self):
        return self.client.query(self.shop.ledger(), timeout=TIMEOUT_SECONDS)

    def wait_for_writes(self):
        goal = len(self.acknowledged) + 3
        until(lambda: len(self.acknowledged) >= goal)

    @contextmanager
    def serving_writes(self):
        """No write may fail."""
        for member in [self.start(name) for name in MEMBERS]:
            member.wait_for("is serving on")
        stop = threading.Event()
        with ThreadPoolExecutor() as threads:
            writer = threads.submit(self._write, stop)
            try:
                self.wait_for_writes()
                yield
            finally:
                stop.set()
            writer.result()

    def _write(self, stop):
        for number in count():
            self.client.propose(self.shop.sell(number, 100), timeout=TIMEOUT_SECONDS)
            self.acknowledged.append(number)
            if stop.wait(WRITE_INTERVAL_SECONDS):
                return


@pytest.fixture(params=EDITS)
def edit(request):
    return EDITS[request.param]


@pytest.fixture
def cluster(tmp_path, warm_starts, edit):
    with ExitStack() as stack:
        yield Cluster(tmp_path, stack, edit.old)


@pytest.mark.soak
@pytest.mark.parametrize("edit", ["class"], indirect=True)
def test_a_harmless_edit_starts_with_the_value_that_its_refusal_names(cluster, edit):
    with cluster.serving_writes():
        cluster.install(edit.old.replace("euros > 100", "100 < euros"))
        refused = cluster.restart("n3")
        assert refused.end() != 0
        [value] = re.findall(r"accept_code=([\w-]+)", refused.output)
        cluster.start("n3", f"--accept-code {value}").wait_for("is serving on")
        assert cluster.running["n2"].end(signal.SIGTERM) == 0
        cluster.start("n2", TRIO_RAFT_ACCEPT_CODE=value).wait_for("is serving on")
        cluster.wait_for_writes()
    assert "3 members have the same state" in cluster.repeat("trio-raft verify -d DIR")


@pytest.mark.gate_cases(1)
def test_an_edit_starts_only_by_the_recipe(cluster, edit):
    pause, resume = [block.strip() for block in blocks("deploying-versions", "With a pause", "sh")]
    with cluster.serving_writes():
        cluster.install(edit.new)
        refused = cluster.restart("n3")
        assert refused.end() != 0
        assert "the code of sell differs from that on n1 and n2" in refused.output
        cluster.install(edit.old)
        cluster.start("n3").wait_for("is serving on")
        cluster.wait_for_writes()

        cluster.repeat("trio-raft status -d DIR")
        assert cluster.run(pause)
        before = len(cluster.ledger())
        cluster.install(edit.new)
        for name in MEMBERS:
            cluster.restart(name).wait_for("is serving on")
        cluster.repeat(resume)
        cluster.wait_for_writes()

        cluster.start(JOINER).wait_for("is serving on")
        assert cluster.run(f"trio-raft member add {JOINER} {cluster.addresses[JOINER]} -d DIR")
        cluster.wait_for_writes()

    assert "4 members have the same state" in cluster.run("trio-raft verify -d DIR")
    assert cluster.ledger() == [(number, number >= before) for number in cluster.acknowledged]
    for member in cluster.running.values():
        assert "the code of" not in member.output
