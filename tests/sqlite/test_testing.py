"""``check_machine`` and the simulator pass a correct database, and name what is wrong with others."""

import gc
import random
import sqlite3
import time
import uuid
from contextlib import suppress

import pytest
import trio

import trio_raft
from tests.sqlite.bank import CLOSED, TOTAL, Bank, NewBank
from tests.sqlite.machines import Sql
from tests.support.formats import held_at
from trio_raft import command, query
from trio_raft.testing import (
    ClusterSettings,
    InvariantViolation,
    MachineCheckFailed,
    check_machine,
    run,
    running_cluster,
)


class Notes(trio_raft.ReplicatedSQLite):
    migrations = [
        """
        create table notes (text collate backwards, token default (random()), added default current_timestamp);
        create table tags (name text collate backwards primary key) without rowid;
        insert into notes (text) values ('welcome');
        """,
        "create unique index texts on notes (text); create virtual table search using fts5 (text)",
    ]

    def connection_opened(self, db):
        db.row_factory = sqlite3.Row
        db.create_collation("backwards", lambda one, other: (one < other) - (one > other))

    @command
    def add(self, text: str) -> None:
        self.db.execute("insert into notes (text) values (?)", (text,))
        self.db.execute("insert or ignore into tags values (?)", (text[0],))
        if self.entry.version > 2:
            self.db.execute("insert into search values (?)", (text,))

    @query
    def find(self, word: str) -> list[str]:
        return [row["text"] for row in self.db.execute("select text from search(?)", (word,))]


class Computed(trio_raft.ReplicatedSQLite):
    """Each member calls ``stored``."""

    migrations = ["create table notes (text)"]

    def connection_opened(self, db):
        db.create_function("stored", 1, self.stored, deterministic=True)

    @command
    def add(self, text: str) -> None:
        self.db.execute("insert into notes values (stored(?))", (text,))


class Stamped(Computed):
    def stored(self, text):
        return f"{text} {time.time()}"


class Drawn(Computed):
    def stored(self, text):
        return f"{text} {random.random()}"


class Joined(Computed):
    def stored(self, text):
        return " ".join(set(text.split()))


class StampedSwitch(Sql):
    migrations = ["create table notes (text)"]

    def switch_version(self, entry):
        self.db.execute("insert into notes values (?)", (time.time(),))


HANDED_OVER = []


class HandsOverToItsFunction(Computed):
    def stored(self, _):
        return HANDED_OVER.pop()

    @command
    def add(self, text: str) -> None:
        HANDED_OVER.append(text)
        super().add("")


RUNS = []


class Tickets(trio_raft.ReplicatedSQLite):
    """Its command and its expiry use whatever their host has."""

    migrations = ["create table tickets (id, word, ends); create table ended (id, at)"]

    @command
    def add(self, text: str) -> str:
        RUNS.append(text)
        ticket = uuid.uuid4().hex
        for word in set(text.split()):
            self.db.execute("insert into tickets values (?, ?, ?)", (ticket, word, self.entry.time + random.random()))
        return f"{ticket} {time.time()}"

    def next_expiry(self):
        return self.db.execute("select min(ends) from tickets").fetchone()[0]

    def expire(self, now):
        self.db.execute("insert into ended select id, ? from tickets where ends <= ?", (time.time(), now))
        self.db.execute("delete from tickets where ends <= ?", (now,))


class Unordered(trio_raft.ReplicatedSQLite):
    """All members have the same rows, but in another order."""

    migrations = ["create table words (word text primary key)"]

    @command
    def add(self, text: str) -> None:
        self.db.executemany("insert or ignore into words values (?)", [(word,) for word in set(text.split())])


class Shuffled(Unordered):
    @command
    def add(self, text: str) -> None:
        words = random.sample(text.split(), len(text.split()))
        self.db.executemany("insert or ignore into words values (?)", [(word,) for word in words])


class NeedsEmptyTable(Sql):
    migrations = ["create table t (n)", "alter table t add column note not null"]


class ExpiresInSecondTable(Sql):
    migrations = ["create table t (n)", "create table holds (ends)"]

    def next_expiry(self):
        return self.db.execute("select min(ends) from holds").fetchone()[0]

    def expire(self, time):
        self.db.execute("delete from holds where ends <= ?", (time,))


WORDS = "one two three four five six seven eight nine ten eleven twelve"


def failure_of(machine, *commands):
    with pytest.raises(MachineCheckFailed) as caught:
        check_machine(machine, commands)
    return str(caught.value)


@pytest.mark.real_clock
@pytest.mark.gate_cases(1)
@pytest.mark.slow
@pytest.mark.parametrize(
    ("machine", "commands"),
    [
        (Bank, [Bank.transfer(1, 0, 1, 5), Bank.transfer(2, 0, CLOSED, 5), Bank.transfer(3, 1, 0, 7)]),
        pytest.param(NewBank, [NewBank.transfer(1, 0, 1, 5), NewBank.transfer(2, 0, 1, 500)], marks=pytest.mark.soak),
        (Notes, [Notes.add("twice"), Notes.add("twice")]),
        (Sql, [Sql.run("create table t (n)"), Sql.run("insert into t values (random()) returning n")]),
        (ExpiresInSecondTable, [Sql.run("insert into holds values (2e9)")]),
    ],
)
def test_check_machine_passes_a_correct_database(machine, commands, hash_seeds):
    hash_seeds(0)
    check_machine(machine, commands)


@pytest.mark.real_clock
@pytest.mark.slow
def test_check_machine_runs_each_command_once_and_lets_it_use_its_host(hash_seeds):
    hash_seeds(1)
    RUNS.clear()
    check_machine(Tickets, [Tickets.add(WORDS), Tickets.add("b"), Tickets.add("c")])
    assert RUNS == [WORDS, "b", "c"]


@pytest.mark.real_clock
def test_check_machine_finds_a_clock_in_switch_version():
    failure = failure_of(StampedSwitch, Sql.run("select 1"))
    assert "the switch from version 1 to 2" in failure
    assert "uses a clock" in failure


@pytest.mark.real_clock
def test_check_machine_finds_sql_that_only_the_leader_can_run():
    failure = failure_of(HandsOverToItsFunction, HandsOverToItsFunction.add("a"))
    assert "the SQL of add in entry 2 of term 1 goes otherwise" in failure
    assert "The followers would halt" in failure


@pytest.mark.real_clock
@pytest.mark.gate_cases(1)
@pytest.mark.slow
@pytest.mark.parametrize(("machine", "cause"), [(Stamped, "uses a clock"), (Drawn, "uses random numbers")])
def test_check_machine_names_the_column_and_the_cause(machine, cause):
    failure = failure_of(machine, machine.add("a"))
    assert "command 1 of 1" in failure
    assert "notes[0].text" in failure
    assert cause in failure
    assert "In SQLite" not in failure


@pytest.mark.real_clock
@pytest.mark.slow
def test_check_machine_finds_the_order_of_a_set_in_a_function(hash_seeds):
    hash_seeds(2)
    failure = failure_of(Joined, Joined.add(WORDS))
    assert "].text" in failure
    assert "the order of a set" in failure


@pytest.mark.real_clock
@pytest.mark.soak
@pytest.mark.slow
def test_check_machine_runs_the_last_migration_on_rows():
    failure = failure_of(NeedsEmptyTable, Sql.run("select 1"), Sql.careless(["insert into t values (1)"]))
    assert "the switch from version 2 to 3 after command 2 of 2" in failure
    assert "migration 2 failed" in failure


def test_check_machine_needs_files():
    with pytest.raises(TypeError, match="pass the class Notes"):
        check_machine(lambda: Notes(":memory:"), [Notes.add("a")])


@pytest.mark.gate_cases(1)
@pytest.mark.slow
@pytest.mark.parametrize(
    ("machine", "number", "place"), [(Drawn, 7, r"(?s)\].text.*Only the leader runs"), (Shuffled, 6, "_rowid_")]
)
def test_the_simulator_names_the_column(machine, number, place):
    async def scenario():
        async with running_cluster(machine) as cluster:
            await (await cluster.wait_leader()).propose(machine.add(WORDS))

    with held_at(number), pytest.raises(InvariantViolation, match=place):
        run(scenario, seed=1)


@pytest.mark.slow
async def test_the_simulator_lets_a_command_use_its_host(raft_cluster, caplog):
    async with raft_cluster(Tickets) as cluster:
        for _ in range(6):
            await cluster.client().propose(Tickets.add(WORDS))
        await cluster.restart("n3", disk="wiped")
    assert "from this host" not in caplog.text


@pytest.mark.soak
@pytest.mark.slow
async def test_full_text_search_through_a_kill_and_a_wipe(raft_cluster):
    async with raft_cluster(Notes, ClusterSettings(max_clients=2)) as cluster, cluster.open_client("client") as client:
        await client.propose(Notes.add("red fox"))
        await cluster.kill("n1")
        await client.propose(Notes.add("red hen"))
        await cluster.nodes["n2"].snapshot()
        await cluster.start("n1")
        await trio.sleep(3)
        await cluster.restart("n3", disk="wiped")
        assert await client.query(Notes.find("red")) == ["red fox", "red hen"]


@pytest.mark.soak
@pytest.mark.slow
async def test_an_invariant_gets_only_machines_with_tables(raft_cluster):
    async with raft_cluster(Bank) as cluster:
        cluster.invariants.add(lambda banks: all(bank.total() == TOTAL for bank in banks.values()))
        await cluster.client().propose(Bank.transfer(0, 0, 1, 1))
        await trio.sleep(1)
        await cluster.restart("n3", disk="wiped")
        await cluster.client().propose(Bank.transfer(1, 0, 1, 1))
        await trio.sleep(5)
        await cluster.deploy(NewBank)
        await cluster.client().propose(NewBank.transfer(2, 0, 1, 1))


@pytest.mark.slow
def test_the_final_wait_for_a_rollback_uses_none_of_the_time_limit():
    class Clearing(Notes):
        @command
        def clear(self) -> None:
            self.db.execute("delete from notes")

    async def scenario():
        began = trio.current_time()
        async with running_cluster(Notes, ClusterSettings(time_limit=12)) as cluster:
            await cluster.wait_leader()
            await cluster.deploy(Clearing, "n1", orderly=True)
        return trio.current_time() - began

    assert run(scenario, seed=1) > 12


def open_connections():
    found = set()
    for each in gc.get_objects():
        if issubclass(type(each), sqlite3.Connection):
            with suppress(sqlite3.ProgrammingError):
                sqlite3.Connection.cursor(each).close()
                found.add(each)
    return found


@pytest.mark.soak
@pytest.mark.slow
def test_the_simulator_closes_the_databases_of_dead_members():
    async def scenario():
        async with running_cluster(Notes) as cluster:
            await (await cluster.wait_leader()).propose(Notes.add("a"))
            machines = cluster.machines
            await cluster.kill("n1")
            await cluster.crash("n2")
        return machines

    before = open_connections()
    machines = run(scenario, seed=1)
    assert open_connections() <= before
    assert len(machines) == 3
