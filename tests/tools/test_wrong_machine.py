"""A start with the wrong machine changes no directory that ``snapshot restore``, ``recover`` or ``import`` has made."""

import json
import socket
import sqlite3
import threading
from contextlib import asynccontextmanager, closing

import attrs
import pytest
import trio

import trio_raft
from tests.support.ports import held_ports
from tests.tools.test_cli import run_text
from trio_raft import recovery
from trio_raft._types import lost_indexes
from trio_raft.events import StateRestored
from trio_raft.store import open_store

pytestmark = [pytest.mark.slow, pytest.mark.real_clock]

SMALL = trio_raft.Limits(
    max_command_bytes="16KiB",
    max_batch_bytes="16KiB",
    max_frame_body="128KiB",
    journal_batch_bytes="16KiB",
    segment_bytes="256KiB",
)


class Counter(trio_raft.Replicated):
    value: int = 0

    @trio_raft.command
    def increase(self) -> None:
        self.value += 1

    def total(self):
        return self.value


class Names(trio_raft.Replicated):
    state_version = 3
    name: str = ""

    @trio_raft.command
    def rename(self, name: str) -> None:
        self.name = name


class Rows(trio_raft.ReplicatedSQLite):
    migrations = ("create table rows\r\n(value)",)

    @trio_raft.command
    def insert(self) -> None:
        self.db.execute("insert into rows (value) values (1)")

    def total(self):
        return self.db.execute("select count(*) from rows").fetchone()[0]


class OtherRows(Rows):
    migrations = ("create table other (value)",)


@attrs.frozen
class Add:
    amount: int


class Sum(trio_raft.StateMachine[Add, None]):
    value = 0

    def apply(self, entry):
        self.value += entry.command.amount

    def snapshot(self):
        return [json.dumps({"sum": self.value}).encode()]

    def restore(self, state):
        self.value += json.loads(b"".join(state))["sum"]  # A second call would show.

    def total(self):
        return self.value


class Text(trio_raft.StateMachine[str, None]):
    runs_in_thread = True
    text = ""

    def apply(self, entry):
        self.text = entry.command

    def snapshot(self):
        return [json.dumps({"text": self.text}).encode()]

    def restore(self, state):
        self.text = json.loads(b"".join(state))["text"]


class NewerCounter(Counter):
    state_version = 2
    label: str = ""


class NewerRows(Rows):
    migrations = (*Rows.migrations, "alter table rows add column label")


class NewerSum(Sum):
    state_version = 2
    runs_in_thread = True


@attrs.frozen
class Program:
    machine: type | None
    command: object = None
    newer: type | None = None
    has_store: bool = False

    @asynccontextmanager
    async def open(self, config):
        is_database = self.machine and issubclass(self.machine, trio_raft.ReplicatedSQLite)
        arguments = [config.data_directory / "database.db"] if is_database else []
        machine = self.machine and self.machine(*arguments)
        opening = open_store(config, machine=machine) if self.has_store else trio_raft.open_node(config, machine)
        async with opening as opened:
            node = opened.node if self.has_store else opened
            await node.wait_leader()
            yield opened, node

    async def write(self, opened):
        await (opened.propose(self.command) if self.machine else opened.add("total"))

    async def total(self, config):
        async with self.open(config) as (opened, node):
            if self.machine is None:
                return (await opened.get("total")).value
            return await node.read(lambda machine: (machine.own if self.has_store else machine).total())


RIGHT = {
    "store": Program(None, has_store=True),
    "class": Program(Counter, Counter.increase(), NewerCounter),
    "database": Program(Rows, Rows.insert(), NewerRows),
    "hand-written": Program(Sum, Add(1), NewerSum),
    "store with class": Program(Counter, Counter.increase(), NewerCounter, has_store=True),
    "store with hand-written": Program(Sum, Add(1), Sum, has_store=True),
}
ALL = [*RIGHT.values(), Program(Names), Program(OtherRows), Program(Text)]


@pytest.fixture
def config(tmp_path, monkeypatch):
    """Of the new cluster."""
    monkeypatch.setattr(lost_indexes, "PLACEHOLDERS", 16)
    with held_ports() as [port]:
        address = f"127.0.0.1:{port}"
        yield trio_raft.Config(
            node_id="n1",
            cluster_id="new",
            address=address,
            join=[address],
            data_directory=tmp_path / "new",
            limits=SMALL,
        )


async def rebuild(program, config, source):
    """Make the new cluster from an old one with two writes."""
    old = config.data_directory.with_name("old")
    members = {"n1": config.address}
    async with program.open(
        attrs.evolve(config, cluster_id="old", data_directory=old, members=members, join=(), address="")
    ) as (opened, node):
        if program.machine is Rows:
            await node.wait_applied(3)  # The record of its migrations follows the leader's no-op and the switch.
        await program.write(opened)
        if source == "snapshot and log":
            await node.snapshot()
        await program.write(opened)
        if source == "snapshot":
            await node.snapshot()
    target = {"to": config.data_directory, "node_id": "n1", "cluster_id": "new"}
    if source == "snapshot":
        recovery.save_snapshot(old, old.with_name("backup"))
        recovery.restore_snapshot(old.with_name("backup"), **target)
    else:
        created = recovery.recover([old], accept_data_loss=True, **target).created
        assert (created.snapshot is None) == (source == "log")


def contents(directory):
    return {file.name: hash(file.read_bytes()) for file in directory.iterdir()}


def patient(config):
    """The first election waits so long for a hand-written ``restore``."""
    return attrs.evolve(config, timeouts=trio_raft.Timeouts(heartbeat_timeout=30, election_timeout=30))


async def check_others_are_refused(right, config):
    config = patient(config)
    before = contents(config.data_directory)
    for wrong in ALL:
        if wrong is right or (right.machine is None and wrong.has_store):  # A store may gain a machine.
            continue
        with pytest.raises((trio_raft.ConfigurationError, trio_raft.IncompatibleVersion, trio_raft.StateMachineError)):
            async with wrong.open(config):
                pytest.fail(f"{wrong} has started")
        assert before == contents(config.data_directory), wrong


@pytest.mark.gate_cases(2)
@pytest.mark.parametrize("source", ["snapshot", "log", pytest.param("snapshot and log", marks=pytest.mark.soak)])
@pytest.mark.parametrize("kind", RIGHT)
async def test_wrong_machines_change_nothing(kind, source, config):
    """Afterwards, a newer version of the right one has all data."""
    right = RIGHT[kind]
    await rebuild(right, config, source)
    await check_others_are_refused(right, config)
    assert await attrs.evolve(right, machine=right.newer).total(config) == 2


def test_wrong_machines_change_no_import(config, tmp_path, capsys):
    """The printed settings name the right one."""
    with closing(sqlite3.connect(tmp_path / "plain.db")) as db:
        db.executescript("create table rows (value); insert into rows values (1), (1)")
    target = ("--to", config.data_directory, "--node-id", "n1", "--cluster-id", "new")
    machine = f"{__name__}:Rows"
    out, _ = run_text(capsys, "import", tmp_path / "plain.db", "--machine", machine, "--migrations", "1", *target)
    assert f'\n  machine = "{machine}" ' in out
    trio.run(check_others_are_refused, RIGHT["database"], config)
    assert trio.run(RIGHT["database"].total, config) == 2


def test_restore_and_refusal_name_the_setting(config, tmp_path, capsys):
    """A backup does not say which machine has written it."""
    trio.run(rebuild, RIGHT["class"], config, "snapshot")
    target = ("--to", tmp_path / "other", "--node-id", "n1", "--cluster-id", "other")
    out, _ = run_text(capsys, "snapshot", "restore", tmp_path / "backup", *target)
    assert '\n  # machine = "MODULE:CLASS" ' in out
    with pytest.raises(trio_raft.ConfigurationError, match=r"left as it is.*--machine"):
        trio.run(RIGHT["store"].total, config)


async def test_first_subscriber_hears_of_the_restore(config):
    await rebuild(RIGHT["hand-written"], config, "snapshot")
    async with trio_raft.open_node(config, Sum()) as node:
        with node.events() as events, trio.fail_after(30):
            while not isinstance(await anext(events), StateRestored):
                pass


async def test_restore_may_need_the_block(config):
    """As at any other start.  The election and a write wait for it."""
    is_set_up = threading.Event()

    class Late(Sum):
        def restore(self, state):
            assert is_set_up.wait(30)
            super().restore(state)

    await rebuild(RIGHT["hand-written"], config, "snapshot")
    async with trio_raft.open_node(patient(config), Late()) as node:
        async with trio.open_nursery() as nursery:
            nursery.start_soon(node.propose, Add(1))
            assert (await node.status()).health == "unavailable"
            is_set_up.set()
        assert await node.read(Sum.total) == 3


async def test_restore_may_outlast_the_election(config):
    elected = threading.Event()

    class Slow(Sum):
        def restore(self, state):
            assert elected.wait(30)
            super().restore(state)

    await rebuild(RIGHT["hand-written"], config, "snapshot")
    async with trio_raft.open_node(config, Slow()) as node:
        await node.wait_leader()
        elected.set()
        assert await node.read(Sum.total) == 2


async def test_start_can_be_cancelled_while_restore_hangs(config):
    """Then the node no longer listens."""
    released = threading.Event()
    token = trio.lowlevel.current_trio_token()

    class Hanging(Sum):
        def restore(self, state):
            token.run_sync_soon(scope.cancel)
            released.wait()

    await rebuild(RIGHT["hand-written"], config, "snapshot")
    try:
        with trio.CancelScope() as scope:
            async with trio_raft.open_node(patient(config), Hanging()) as node:
                await node.wait_leader()
                pytest.fail("it was elected")
    finally:
        released.set()
    with pytest.raises(ConnectionRefusedError):
        socket.create_connection(tuple(config.address.split(":")))
