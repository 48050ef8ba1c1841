"""``check_machine`` and ``MemoryStore`` switch the version of a machine, as a cluster does."""

import json
import random
import sqlite3
import time

import pytest

from trio_raft import ConfigurationError, Rejected, StateMachine
from trio_raft.store import connect_store
from trio_raft.testing import MachineCheckFailed, MemoryStore, check_machine

# Other processes cannot import the classes of ``changed``, which saves seconds.
pytestmark = pytest.mark.filterwarnings("ignore:check_machine did not check other hash seeds")

NAMES = ["ann", "bob", "cy", "dan", "eve", "flo"]


class Guests(StateMachine[str, int]):
    """Correct.  Version 1 has a list of names, and version 2 a seat for each."""

    state_version = 2

    def __init__(self):
        self.guests = []

    def seat(self, name):
        return len(name)

    def switch_version(self, entry):
        assert (self.state_version, entry.version) == (1, 2)
        self.guests = {name: self.seat(name) for name in self.guests}

    def apply(self, entry):
        assert entry.version == self.state_version
        if entry.version == 1:
            self.guests.append(entry.command)
        else:
            self.guests[entry.command] = 0
        return entry.version

    def snapshot(self):
        return [json.dumps(self.guests).encode()]

    def restore(self, state):
        assert state.version == self.state_version
        self.guests = json.loads(b"".join(state))


def changed(base=Guests, **methods):
    return type("Changed", (base,), methods)


def refuse(*_):
    raise Rejected("no")


@pytest.mark.real_clock
@pytest.mark.parametrize(
    ("machine", "message"),
    [
        (changed(seat=lambda *_: random.random()), "from version 1 to 2 after command 3 of 6.*random numbers"),
        (changed(seat=lambda *_: time.time()), "from version 1 to 2 after command 3 of 6.*uses a clock"),
        (changed(seat=lambda _, name: 1 // (name != "flo")), "after command 6 of 6: switch_version.. raised Zero"),
        (changed(switch_version=lambda _, entry: refuse(entry)), "before the first command: switch_version.. raised"),
        (changed(snapshot=lambda self: [json.dumps(dict.fromkeys(self.guests, 0)).encode()]), "'ann', in version 1"),
    ],
)
def test_mistake_is_named(machine, message):
    with pytest.raises(MachineCheckFailed, match=f"(?s){message}"):
        check_machine(machine, NAMES)


class SeatsBySet(Guests):
    def switch_version(self, entry):
        self.guests = {name: seat for seat, name in enumerate(set(self.guests))}


@pytest.mark.soak
@pytest.mark.real_clock
@pytest.mark.slow
def test_migration_that_depends_on_the_hash_seed():
    with pytest.raises(MachineCheckFailed, match=r"from version 1 to 2 after command \d of 6: two processes differ"):
        check_machine(SeatsBySet, NAMES)


@pytest.mark.real_clock
def test_correct_machine_passes():
    check_machine(changed(), NAMES)


@pytest.mark.real_clock
def test_command_may_be_new():
    """One that version 1 cannot apply is left out there."""

    def apply(self, entry):
        assert entry.version == 2 or entry.command != "bob"
        return Guests.apply(self, entry)

    check_machine(changed(apply=apply), NAMES)


@pytest.mark.real_clock
def test_machine_without_a_migration_gets_both_versions():
    seen = set()

    def apply(_, entry):
        seen.add((entry.index, entry.version))

    check_machine(changed(StateMachine, command_type=str, state_version=3, apply=apply), ["ann"])
    assert seen == {(1, 3), (1, 1)}


@pytest.mark.real_clock
def test_wrong_version_is_refused():
    with pytest.raises(ConfigurationError, match="state_version is 0, but must be a positive integer"):
        check_machine(changed(state_version=0), NAMES)


class Stored(StateMachine[str, None]):
    """Correct."""

    state_version = 2
    migration = "begin; alter table guests add seat; update guests set seat = 1; update raft set applied = {}; commit"

    def __init__(self, path):
        self.db = sqlite3.connect(path)
        self.db.executescript("""
            pragma synchronous = off;
            create table if not exists guests (name);
            create table if not exists raft as select 0 applied
        """)

    def node_closed(self):
        self.db.close()

    def applied_index(self):
        return self.db.execute("select applied from raft").fetchone()[0]

    def switch_version(self, entry):
        for statement in self.migration.format(entry.index).split(";"):
            self.db.execute(statement)

    def apply(self, entry):
        with self.db:
            self.db.execute("update raft set applied = ?", (entry.index,))
            self.db.execute(f"insert into guests values ({'?, 0' if self.state_version > 1 else '?'})", [entry.command])


@pytest.mark.real_clock
def test_stored_migration_passes():
    check_machine(changed(Stored), NAMES[:2])


@pytest.mark.real_clock
@pytest.mark.parametrize(
    ("right", "wrong", "message"),
    [
        ("seat = 1", "seat = current_timestamp", "after command 1 of 2.*uses a clock"),
        ("begin;", "", "after a restart at index 0, switch_version.. raised.*duplicate column"),
        ("applied = {}", "applied = applied", "after a restart at index 0, switch_version.. raised"),
    ],
)
def test_mistake_of_a_stored_migration_is_named(right, wrong, message):
    """A crash may come during or after the migration (S8)."""
    with pytest.raises(MachineCheckFailed, match=f"(?s){message}"):
        check_machine(changed(Stored, migration=Stored.migration.replace(right, wrong)), NAMES[:2])


async def test_stored_machine_is_deployed(raft_cluster):
    """In the simulator, a member's files outlast a change of its class."""
    first = changed(Stored, state_version=1)
    async with raft_cluster(first) as cluster:
        client = cluster.client(session_lifetime=60)
        await client.propose("ann")
        await cluster.deploy(Stored)
        await client.propose("bob")
        rows = await client.read(lambda machine: machine.db.execute("select * from guests").fetchall())
        assert rows == [("ann", 1), ("bob", 0)]


@pytest.mark.real_clock
async def test_memory_store_switches_before_the_first_command():
    machine = Guests()
    with MemoryStore(machine=machine):
        async with connect_store(machine=Guests) as store:
            assert await store.propose("ann") == 2
    assert machine.guests == {"ann": 0}
