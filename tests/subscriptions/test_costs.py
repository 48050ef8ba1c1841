"""One step's messages stay near the buffer's size, and a read's work does not grow with the subscriber's lag."""

import pytest

from tests.simulation.simulated import simulated
from tests.subscriptions.machines import Ledger, again, drained, paid
from tests.subscriptions.test_buffer_model import Member
from trio_raft import Committed, Limits, State
from trio_raft._calls.published import GAP
from trio_raft._server.applying import message_buffer
from trio_raft._server.applying.outbox import COMMAND, EXPIRY_AFTER, end_of
from trio_raft.testing import ClusterSettings, running_cluster

ROOM = 2 << 20


def messages_on(topics, count):
    return [(f"{number % topics:05}", b"x") for number in range(count)]


def count_all(member, topics, cursor):
    count = 0
    while (batch := member.buffer.read(topics, cursor)).messages:
        count += len(batch.messages)
        cursor = batch.cursor
    return count


@pytest.mark.parametrize(("topics", "count"), [(1, 33_000), (11_900, 11_900)])
def test_step_that_fills_the_default_buffer_arrives(topics, count):
    member = Member(room=Limits().message_buffer_bytes)
    cursor = member.cursor()
    member.publish(1, COMMAND, messages_on(topics, count))
    member.end_batch(1)
    assert count_all(member, ["00000"], cursor) == count // topics
    assert member.read(["quiet"], cursor) == []


@pytest.mark.parametrize("step", [COMMAND, EXPIRY_AFTER])
@pytest.mark.parametrize("messages", [messages_on(1, 4200), messages_on(1500, 1500), [("t" * 1024, b"x")] * 1500])
def test_step_that_overflows_leaves_only_a_gap(messages, step):
    """Also for a cursor from a member with a larger buffer.  The steps beside it arrive."""
    member = Member(room=ROOM)
    cursor = member.cursor()
    woken = member.wait(("quiet",))
    member.publish(1, COMMAND, [("a", b"before")])
    member.publish(2, step, messages)
    member.publish(3, COMMAND, [("a", b"after")])
    assert sum(map(len, member.outbox.steps.values())) == 3
    member.end_batch(3)
    assert woken
    assert member.read(["a"], cursor) == [b"before"]
    assert member.read(["a"], cursor._replace(position=(2, step, len(messages) - 1))) is None
    assert member.read(["a"], cursor._replace(position=end_of(2, step))) == [b"after"]


@pytest.mark.parametrize(("keeps_changes", "expected"), [(False, []), (True, None)])
def test_step_that_overflows_and_fails(keeps_changes, expected):
    member = Member(room=ROOM)
    cursor = member.cursor()
    member.publish(1, COMMAND, messages_on(1500, 1500), fails=True, keeps_changes=keeps_changes)
    assert member.outbox.has_overflowed(Committed(1, 1, "pay")) == keeps_changes
    member.end_batch(1)
    assert member.read(["01499"], cursor) == expected


@pytest.mark.slow
@simulated
async def test_messages_go_on_after_an_overflow():
    account = "a" * 1024
    async with running_cluster(Ledger, ClusterSettings(size=1, limits=Limits(message_buffer_bytes=ROOM))) as cluster:
        node = await cluster.wait_leader()
        async with node.subscribe(Ledger.amounts(account), account) as updates:
            await node.propose(Ledger.pay_many(account, 1400))
            assert await drained(updates) == [State([]), again(*range(1400))]
            await node.propose(Ledger.pay(account, 1))
            assert await drained(updates) == paid(account, 1)


@pytest.mark.parametrize("followed", [20, 100], ids=["sparse", "dense"])
def test_subscriber_of_many_topics_compares_each_message_a_few_times(followed, monkeypatch):
    looks = []
    monkeypatch.setattr(message_buffer, "_position", lambda each: looks.append(each) or each.position)
    member = Member(room=16 * ROOM)
    cursor = member.cursor()
    messages = messages_on(120, 18_000)
    member.publish(1, COMMAND, messages)
    member.end_batch(1)
    assert count_all(member, list(dict(messages))[:followed], cursor) == 150 * followed
    assert 0 < len(looks) < 3 * 150 * followed


def test_subscriber_of_a_large_topic_does_not_go_through_the_messages_of_others(monkeypatch):
    def counted(*arguments):
        return (looks.append(each) or each for each in kept_after(*arguments))

    looks, kept_after = [], message_buffer._kept_after
    monkeypatch.setattr(message_buffer, "_kept_after", counted)
    member = Member(room=ROOM)
    member.publish(1, COMMAND, [("all", b"x")] * 1000)
    member.end_batch(1)
    cursor = member.cursor()
    member.publish(2, COMMAND, [("all", b"x"), *messages_on(100, 2000), ("ada", b"x")])
    member.end_batch(2)
    assert count_all(member, ["all", "ada"], cursor) == 2
    assert len(looks) < 50


def test_gap_is_found_among_many_with_its_position():
    member = Member(room=ROOM)
    cursor = member.cursor()
    member.publish(1, COMMAND, [*messages_on(100, 100), ("ada", b"x")], fails=True, keeps_changes=True)
    member.publish(2, COMMAND, [("all", b"x")])
    member.end_batch(2)
    assert member.buffer.read(["all", "ada"], cursor) is GAP
