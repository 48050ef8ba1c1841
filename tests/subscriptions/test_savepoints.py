"""No subscriber keeps a message that a savepoint has taken back.  SQLite's own rows say which those are."""

import random
import sqlite3
from contextlib import suppress

import pytest

from tests.simulation.simulated import simulated
from tests.subscriptions.machines import LedgerDatabase, again, drained, paid
from tests.support.extent import seeds
from trio_raft import State, command
from trio_raft._sqlite.connections import write_connection
from trio_raft.testing import ClusterSettings, published, running_cluster

NAMES = ["a", "A", '"a"', "[A]", "`a`", "'a'", "b", "ä", "Ä", '"a; ""b"', '""', '"savepoint"']
FORMS = [
    *("savepoint {}", "/* release a */ SAVEPOINT\n{};", "savepoint {} -- rollback to a"),
    *("rollback to {}", "-- why\nRollback Transaction To Savepoint {}", "release {}", "RELEASE SAVEPOINT {}"),
    *("explain rollback to {}", "explain query plan savepoint {}", "savepoint b; rollback to {}"),
]


class Scripted(LedgerDatabase):
    @command
    def run(self, steps: list[tuple[str, str]]) -> None:
        """A step pays its number into an account, or calls a method of the connection."""
        for number, (how, text) in enumerate(steps):
            with suppress(sqlite3.Error):
                if how == "pay":
                    self.pay(text, number)
                elif how == "executemany":
                    self.db.executemany(text, [()])
                else:
                    getattr(self.db, how)(text)

    def expire(self, time):
        self.take_due(time)
        self.run(PARTLY_UNDONE)


PARTLY_UNDONE = [
    *(("pay", "kept"), ("execute", "savepoint a"), ("pay", "undone")),
    *(("execute", "rollback to a"), ("pay", "kept"), ("execute", "release a")),
]


def drawn_step(draws):
    [how] = draws.choices(["pay", "execute", "executescript", "executemany"], [8, 10, 3, 1])
    return how, "a" if how == "pay" else draws.choice(FORMS).format(draws.choice(NAMES))


@pytest.mark.parametrize("remembered", [5, 1000])
@pytest.mark.parametrize("seed", seeds(1, 20))
def test_messages_equal_the_rows(seed, remembered, monkeypatch):
    monkeypatch.setattr(write_connection, "MAX_STATEMENTS", remembered)
    draws = random.Random(seed)
    ledger = Scripted(":memory:")
    for _ in range(30):
        ledger.run([drawn_step(draws) for _ in range(25)] * 2)
        assert published(ledger) == paid("a", *ledger.amounts("a"))


def test_savepoints_with_new_names_are_forgotten():
    ledger = Scripted(":memory:")
    ledger.run([("executescript", f"savepoint s{number}; release s{number}") for number in range(600)])
    assert len(ledger.db.savepoints.statements) <= write_connection.MAX_STATEMENTS


@pytest.mark.slow
@simulated
async def test_only_the_undone_topic_has_a_gap():
    """In a command, in ``expire``, and in a command that runs again because the next one has lost the transaction."""
    loses_all = Scripted.run([("execute", "insert or rollback into payments (rowid) values (1)")])
    partly = Scripted.run(PARTLY_UNDONE)
    settings = ClusterSettings(size=1, max_clients=1)
    async with running_cluster(Scripted, settings) as cluster, cluster.open_client() as client:
        node = await cluster.wait_leader()
        async with (
            node.subscribe(Scripted.amounts("kept"), "kept") as kept,
            client.subscribe(Scripted.amounts("undone"), "undone") as undone,
        ):
            assert (await anext(kept), await anext(undone)) == (State([]), State([]))
            for calls in ([partly], [partly], [Scripted.pay_later("", 0, 0.1)], [partly, loses_all]):
                before = kept._cursor
                for call in calls:
                    node.submit_nowait(call)
                assert (await drained(kept), await drained(undone)) == (paid("kept", 0, 4), [again()])
                # Clients carry cursors to and from members that take nothing back.
                assert [each.position[2] for each in node._server.messages.read(["kept"], before).messages] == [1, 3]
