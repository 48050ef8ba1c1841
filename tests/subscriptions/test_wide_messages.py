"""A message carries what a result can."""

import dataclasses
import enum
from collections import Counter, deque, namedtuple
from datetime import date, datetime
from decimal import Decimal
from typing import Any
from uuid import UUID

import pytest

from tests.simulation.simulated import simulated
from tests.subscriptions.machines import drained
from tests.support.shortcuts import one_hash_seed
from trio_raft import Message, Replicated, ReplicatedSQLite, State, command, query
from trio_raft.testing import ClusterSettings, check_machine, published, running_cluster

__all__ = ["one_hash_seed"]

NAIVE = datetime.fromisoformat("2030-10-27T02:30")


@dataclasses.dataclass
class Post:
    at: datetime
    extra: Any = None


class Mood(enum.IntEnum):
    GLAD = 1


def row(**columns):
    return namedtuple("Row", columns)(**columns)


VALUES = [
    "plain",
    NAIVE,
    NAIVE.replace(fold=1),
    {"plain": [1, None]},
    (b"x", UUID(int=7), Decimal("1.50")),
    {date(2030, 1, 2): 1, (1, 2): 2, True: 3},
    Post(NAIVE, Mood.GLAD),
    [Counter("aab"), deque([1], 3)],
    row(debtor="ann", creditor="bob"),
    row(creditor="bob", debtor="ann"),
    ValueError("late"),
]
MESSAGES = [Message("room", each) for each in VALUES]


class Commands:
    @command
    def tell_all(self) -> None:
        for each in VALUES:
            self.publish("room", each)

    @query
    def nothing(self) -> None:
        pass


class Chat(Commands, Replicated):
    pass


class ChatDatabase(Commands, ReplicatedSQLite):
    migrations = ["create table posts (at)"]


both_chats = pytest.mark.parametrize("chat", [Chat, ChatDatabase], ids=["class", "database"])


def new(chat, **members):
    kind = type(chat.__name__, (chat,), {"__module__": __name__, **members})
    return kind(":memory:") if chat is ChatDatabase else kind()


@pytest.mark.soak
@pytest.mark.slow
@both_chats
@simulated
async def test_subscribers_get_their_own_copies_of_a_mixed_batch(chat):
    async with running_cluster(chat, ClusterSettings(max_clients=1)) as cluster:
        node = await cluster.wait_leader()
        async with (
            cluster.open_client() as client,
            node.subscribe(chat.nothing(), "room") as first,
            node.subscribe(chat.nothing(), "room") as second,
            client.subscribe(chat.nothing(), "room") as remote,
        ):
            await node.propose(chat.tell_all())
            found = [await drained(each) for each in (first, second, remote)]
    assert [repr(each) for each in found] == [repr([State(None), *MESSAGES])] * 3
    assert found[0][-1].value is not found[1][-1].value


@both_chats
def test_instance_without_a_node(chat):
    machine = new(chat)
    machine.tell_all()
    assert repr(published(machine)) == repr(MESSAGES)


@pytest.mark.real_clock
@pytest.mark.slow
@pytest.mark.usefixtures("one_hash_seed")
@both_chats
def test_check_machine_logs_nothing(chat, caplog):
    check_machine(chat, [chat.tell_all()])
    assert "has published" not in caplog.text


@both_chats
@pytest.mark.parametrize(
    ("kind", "value"),
    [(datetime | str, NAIVE), (Post, Post(NAIVE, (Mood.GLAD,))), (dict, {NAIVE: b""}), (set[datetime], {NAIVE})],
)
def test_declared_type_takes_wide_values_and_no_others(chat, kind, value):
    machine = new(chat, message_type=kind)
    machine.publish("room", value)
    with pytest.raises(TypeError, match="message_type"):
        machine.publish("room", [value])
    assert repr(published(machine)) == repr([Message("room", value)])
