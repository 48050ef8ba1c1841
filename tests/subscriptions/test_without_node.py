"""What a unit test sees of ``publish``, and programs that had its names before."""

import datetime

import pytest

import trio_raft
from tests.simulation.simulated import simulated
from tests.subscriptions.machines import Ledger, LedgerDatabase, both_ledgers, drained, paid
from tests.support.shortcuts import one_hash_seed
from trio_raft import Message, Rejected, State, command, query
from trio_raft.testing import check_machine, published, running_cluster

__all__ = ["one_hash_seed"]


def new(ledger):
    return ledger(":memory:") if ledger is LedgerDatabase else ledger()


@both_ledgers
def test_instance_shows_what_it_has_published(ledger):
    machine = new(ledger)
    assert published(machine) == []
    machine.pay_many("a", 2)
    with pytest.raises(Rejected):
        machine.pay_and_fail("a", 9)
    machine.pay_later("b", 5, 1.0)
    machine.expire(1.0)
    assert published(machine) == [*paid("a", 0, 1), *paid("b", 5)]
    assert published(new(ledger)) == []


@both_ledgers
@pytest.mark.parametrize(
    ("what", "size", "error"),
    [("wrong type", 0, "message_type"), ("too large", 5 << 20, "bytes"), ("wrong topic", 0, "is a str")],
)
def test_bad_message_raises(ledger, what, size, error):
    with pytest.raises((TypeError, ValueError), match=error):
        new(ledger).pay_and_say("a", what, size)


@pytest.mark.real_clock
@pytest.mark.usefixtures("one_hash_seed")
def test_check_machine_publishes_as_a_node_does():
    """Messages are no state, and a bad one changes no outcome, which would be a warning here."""
    assert check_machine(Ledger, [Ledger.pay("a", 1), Ledger.pay_and_say("b", "wrong type")]) is None


def test_assigned_entry():
    machine = Ledger()
    machine.entry = trio_raft.Committed(4, 1, None, 100.0)
    machine.pay("a", 1)
    assert published(machine) == paid("a", 1)


class Quoted(trio_raft.Replicated):
    message_type = "tuple[datetime.date, bytes]"


def test_declared_type_and_json():
    class Plain(trio_raft.Replicated):
        pass

    for machine, message in [(Quoted(), (datetime.date(2030, 1, 2), b"x")), (Plain(), {"a": [1, None]})]:
        machine.publish("a", message)
        assert published(machine) == [Message("a", message)]


class Posting:
    posts: list[str] = []

    @command
    def publish(self, text: str) -> int:
        self.posts.append(text)
        trio_raft.Replicated.publish(self, "posts", text)
        return len(self.posts)

    @query
    def message_type(self) -> list[str]:
        return self.posts


class Blog(Posting, trio_raft.Replicated):
    pass


@simulated
async def test_own_methods_with_the_new_names():
    assert Blog().publish("first") == 1
    async with running_cluster(Blog, size=1) as cluster:
        node = await cluster.wait_leader()
        async with node.subscribe(Blog.message_type(), "posts") as updates:
            assert await node.propose(Blog.publish("hello")) == 1
            assert await drained(updates) == [State([]), Message("posts", "hello")]


def test_own_attributes_with_the_new_names():
    class Draft(trio_raft.Replicated):
        publish: bool = False
        message_type: str = "text"

        @command
        def finish(self) -> str:
            self.publish = True
            return self.message_type

    draft = Draft()
    assert (draft.publish, draft.finish(), draft.publish) == (False, "text", True)


def test_command_stays_a_bound_method():
    machine = Ledger()
    assert machine.pay == machine.pay
    assert machine.pay.__self__ is machine
