"""``__init__`` may keep a logger or a lock, and each other refusal names a remedy that works."""

import itertools
import logging
import sqlite3
import threading
from contextlib import closing
from pathlib import Path

import pytest
import trio

import trio_raft
from trio_raft.testing import check_machine

numbers = itertools.count()


class Seats(trio_raft.Replicated):
    taken: list[str] = []

    def __init__(self):
        self.lock = threading.Lock()
        self.reentrant = threading.RLock()
        self.root = logging.getLogger()
        self.log = logging.LoggerAdapter(logging.getLogger(f"seats.{next(numbers)}"))

    @trio_raft.command
    def take(self, name: str) -> int:
        with self.lock, self.reentrant:
            self.log.debug("taken")
            self.taken.append(name)
            return len(self.taken)

    @trio_raft.command
    def keep_in_command(self) -> None:
        self.late = threading.Lock()

    @trio_raft.query
    def keep_in_query(self) -> None:
        self.late = logging.getLogger()


class Notes(trio_raft.ReplicatedSQLite):
    def __init__(self, path):
        self.log = logging.getLogger("notes")
        super().__init__(path)

    @trio_raft.query
    def logger_name(self) -> str:
        return self.log.name


@pytest.mark.slow
async def test_locks_and_loggers_are_no_state(raft_cluster):
    async with raft_cluster(Seats) as cluster:
        assert await cluster.client().propose(Seats.take("ada")) == 1
        await cluster.nodes["n1"].snapshot()
        await cluster.restart("n1")
        await cluster.restart("n2", disk="wiped")
        assert await cluster.client().propose(Seats.take("bob")) == 2


@pytest.mark.real_clock
@pytest.mark.slow
def test_check_machine_does_not_compare_them(hash_seeds):
    hash_seeds(1)
    assert check_machine(Seats, [Seats.take("ada"), Seats.take("bob")]) is None


async def test_the_trial_of_a_switch_has_its_own_lock(raft_cluster):
    def fail_with_lock(self, entry):
        self.lock.acquire(blocking=False)
        raise ValueError

    later = type("Seats", (Seats,), {"state_version": 2, "switch_version": fail_with_lock, "__module__": __name__})
    async with raft_cluster(later, size=1) as cluster:
        node = await cluster.wait_leader()
        await trio.sleep(5)
        assert "migration_failed" in [each.code for each in (await node.status()).problems]
        assert (node.machine.state_version, node.machine.lock.locked()) == (1, False)


@pytest.mark.real_clock
async def test_a_method_keeps_none_and_its_error_is_that_of_every_release(one_node):
    text = (
        "Seats.late is not annotated as state, so it would not be replicated. Add it to the class statement, with its "
        "type and a default$"
    )
    with pytest.raises(AttributeError, match=text):
        Seats().keep_in_command()
    async with one_node(Seats()) as node:
        with pytest.raises(trio_raft.MethodFailed, match=text):
            await node.propose(Seats.keep_in_command())
        with pytest.raises(trio_raft.MethodFailed, match=text):
            await node.query(Seats.keep_in_query())


@pytest.mark.real_clock
async def test_a_method_that_raises_frees_its_locks(one_node):
    class Careless(Seats):
        @trio_raft.query
        def last(self) -> str:
            self.lock.acquire()
            self.reentrant.acquire()
            return self.taken[-1]

        @trio_raft.command
        def free_last(self) -> None:
            self.taken.remove(self.last())

    async with one_node(Careless()) as node:
        for send, call in (node.propose, Careless.free_last()), (node.query, Careless.last()):
            with pytest.raises(trio_raft.MethodFailed, match="IndexError"):
                await send(call)
            assert not node.machine.lock.locked()
            with pytest.raises(RuntimeError, match="un-acquired"):
                node.machine.reentrant.release()


@pytest.mark.real_clock
async def test_the_queries_of_a_database_have_its_logger(one_node, tmp_path):
    async with one_node(Notes(tmp_path / "db")) as node:
        assert await node.query(Notes.logger_name()) == "notes"


@pytest.mark.parametrize(
    "keep",
    [
        lambda value: setattr(Notes(":memory:"), "kept", value),
        lambda value: type("Kept", (Notes,), {"kept": value, "__annotations__": {"kept": object}}),
    ],
    ids=["assigned", "annotated"],
)
def test_a_database_names_the_way_out(keep):
    with closing(sqlite3.connect(":memory:")) as connection:
        for value, remedy in [
            (threading.Lock(), "Remove the lock"),
            (threading.RLock(), "Remove the lock"),
            ("notes.db", "super().__init__(path)"),
            (Path("notes.db"), "super().__init__(path)"),
            (None, "use self.db"),
            (connection, "use self.db"),
            (connection.cursor(), "self.db.cursor()"),
        ]:
            with pytest.raises((AttributeError, TypeError)) as refusal:
                keep(value)
            assert remedy in str(refusal.value)
            assert "ClassVar" not in str(refusal.value)


def test_a_lock_in_the_statement_of_a_database_must_go():
    with pytest.raises(TypeError, match=r"replicated\. Remove the lock"):
        type("Kept", (Notes,), {"lock": threading.Lock()})


def test_an_own_connection_is_pointed_to_that_of_the_node():
    with closing(sqlite3.connect(":memory:")) as connection:
        with pytest.raises(AttributeError, match=r"Notes\.db is the node's connection.*Remove it"):
            Notes(":memory:").db = connection
        with pytest.raises(AttributeError, match="ReplicatedSQLite"):
            Seats().connection = connection
