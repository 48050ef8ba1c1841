"""The chat: the class alone, and its subscribers and mails on three simulated nodes, on virtual time."""

import attrs
import pytest
import trio

import trio_raft
from chat import KEPT_LINES, Chat, Line, Mail, Presence, Room, send_mails
from trio_raft import Message, State
from trio_raft.testing import StartCluster, published


def test_repeated_line_is_published_once() -> None:
    chat = Chat()
    for _ in range(2):
        chat.say("tea", "ada", "Milk?", key="a", seen=0)
    assert published(chat) == [Message("tea", Line(1, "a", "ada", "Milk?", time=0.0))]


def test_line_that_has_left_the_history_is_not_said_again() -> None:
    chat = Chat()
    for number in range(KEPT_LINES + 1):
        chat.say("tea", "ada", "Milk?", key=str(number), seen=number)
    with pytest.raises(trio_raft.Rejected, match="too long"):
        chat.say("tea", "ada", "Milk?", key="0", seen=0)
    assert len(chat.room("tea").lines) == KEPT_LINES


def test_presence_expires_unless_it_is_extended() -> None:
    chat = Chat()
    chat.stay("tea", "ada", 15)
    chat.stay("tea", "bob", 15)
    chat.entry = attrs.evolve(chat.entry, time=10.0)
    chat.stay("tea", "ada", 15)
    chat.expire(15.0)
    changes = [Presence("ada", is_here=True), Presence("bob", is_here=True), Presence("bob", is_here=False)]
    assert [each.value for each in published(chat)] == changes
    assert (chat.room("tea").people, chat.next_expiry()) == (["ada"], 25.0)


def test_only_the_absent_get_a_mail() -> None:
    chat = Chat()
    chat.stay("tea", "bob", 15)
    chat.say("tea", "ada", "@bob, @eve, @eve, @joe: write to ada@example.com", key="a", seen=0)
    assert [each.to for each in chat.outbox.values()] == ["eve", "joe"]


async def test_subscriber_and_mail_outlive_the_leader(raft_cluster: StartCluster) -> None:
    sent, mailbox = trio.open_memory_channel[Mail](0)

    async with raft_cluster(Chat) as cluster, trio.open_nursery() as nursery:
        leader = await cluster.wait_leader()
        followers = [node for node in cluster.nodes.values() if node and node is not leader]
        for each in followers:
            nursery.start_soon(send_mails, each, sent.send)

        async with followers[0].subscribe(Chat.room("tea"), "tea") as updates:
            assert await anext(updates) == State(Room([], []))
            await leader.propose(Chat.stay("tea", "ada", 15))
            await leader.propose(Chat.say("tea", "ada", "Milk, @eve?", key="a", seen=0))
            await cluster.crash(leader.node_id)

            came, said, left = [(await anext(updates)).value for _ in range(3)]
            assert (came, left) == (Presence("ada", is_here=True), Presence("ada", is_here=False))
            assert isinstance(said, Line)
            assert await followers[1].query(Chat.room("tea")) == Room([said], [])

        assert (await mailbox.receive()).text == "ada wrote in #tea: Milk, @eve?"
        await followers[0].wait_for(lambda node: not node.machine.outbox)
        nursery.cancel_scope.cancel()
