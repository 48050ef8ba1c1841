"""A node and ``check_machine`` log the command, the line and the remedy of a message that no subscriber can get."""

import re

import pytest

from tests.simulation.simulated import simulated
from tests.subscriptions.machines import Ledger, Paid, both_ledgers
from tests.support.shortcuts import one_hash_seed
from trio_raft import Replicated, ReplicatedSQLite, command
from trio_raft.testing import check_machine, running_cluster

__all__ = ["one_hash_seed"]

pytestmark = [pytest.mark.slow, pytest.mark.usefixtures("one_hash_seed"), pytest.mark.real_clock]


class Commands:
    @command
    def good(self) -> None:
        self.tell({"secret": [1, None]})

    @command
    def create(self) -> None:
        self.tell({"secret": [1, (b"", {"id": object()})]})

    @command
    def tag(self) -> None:
        self.tell({"tags": {"secret"}})

    @command
    def loop(self) -> None:
        cycle = []
        cycle.append(cycle)
        self.tell(cycle)

    @command
    def shout(self, length: int) -> None:
        self.publish("secret" * length, None)

    def tell(self, message):
        self.publish("board", message)


class Board(Commands, Replicated):
    pass


class BoardDatabase(Commands, ReplicatedSQLite):
    migrations = ["create table cards (id)"]


class Mistyped(Ledger):
    def expire(self, time):
        self.take_due(time)
        self.publish("a", Paid(["seven"]))


IN_TELL = rf"at Commands.tell \(test_bad_messages.py:{Commands.tell.__code__.co_firstlineno + 1}\)"
EXPECTED = [
    f"command create, {IN_TELL}.* value of type object.* declare the class's message_type",
    f"command tag, {IN_TELL}.* value of type set",
    f"command loop, {IN_TELL}.* type list that cannot be encoded",
    "command shout, at Commands.shout .* 1 to 1024 characters",
]


def calls_of(board):
    return [board.good(), board.create(), board.tag(), board.create(), board.loop(), board.shout(0), board.shout(200)]


def assert_logged(caplog, patterns):
    for pattern, text in zip(patterns, [each for each in caplog.messages if "has published" in each], strict=True):
        assert re.search(pattern, text, re.DOTALL)


@pytest.mark.parametrize("board", [Board, BoardDatabase])
@simulated
async def test_node_logs_each_place_once_and_no_data(board, caplog):
    async with running_cluster(board, size=1) as cluster:
        node = await cluster.wait_leader()
        for call in calls_of(board):
            await node.propose(call)
    assert_logged(caplog, EXPECTED)
    assert "secret" not in caplog.text


def test_each_check_logs_each_place_once(caplog):
    for _ in range(2):
        check_machine(Board, calls_of(Board))
    assert_logged(caplog, EXPECTED * 2)


@both_ledgers
def test_check_logs_a_long_message(ledger, caplog):
    check_machine(ledger, [ledger.pay_and_say("a", "", 5 << 20)])
    assert_logged(caplog, ["command pay_and_say.* bytes.* Publish a key"])


def test_check_names_the_wrong_field_of_an_expiry(caplog):
    check_machine(Mistyped, [Mistyped.pay_later("a", 1, 60.0)])
    assert_logged(caplog, ["at Mistyped.expire.*Paid.amounts.*seven"])
