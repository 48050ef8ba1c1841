"""The chat: the class alone, and its subscribers and mails on three simulated nodes, on virtual time."""

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, suppress
from itertools import cycle

import attrs
import pytest
import trio

import trio_raft
from chat import KEPT_LINES, PRESENCE_SECONDS, Chat, Line, Mail, Presence, Room, send_mails
from trio_raft import Message, State
from trio_raft.testing import Cluster, StartCluster, published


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
    for second in range(1, 16):
        chat.expire(second)
    changes = [Presence("ada", is_here=True), Presence("bob", is_here=True), Presence("bob", is_here=False)]
    assert [each.value for each in published(chat)] == changes
    for second in range(16, 26):
        assert chat.room("tea").people == ["ada"]
        chat.expire(second)
    assert (chat.room("tea").people, chat.next_expiry()) == ([], None)


def test_entries_of_version_1_replay_without_a_grace_period() -> None:
    class FirstChat(Chat):
        state_version = 1

    chat = FirstChat()
    chat.stay("tea", "ada", 15)
    assert chat.next_expiry() == 15.0
    chat.expire(60.0)
    assert (chat.room("tea").people, chat.last_tick, chat.grace_ends) == ([], 0.0, 0.0)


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
        # The switch to the class's version would give the subscriber a second State.
        await followers[0].wait_for(lambda node: node.machine.state_version == Chat.state_version)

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


class WatchedChat(Chat):
    """Remembers whoever has left, however briefly."""

    left: list[str] = []

    def expire(self, time: float) -> None:
        before = self.room("tea").people
        super().expire(time)
        self.left += [name for name in before if name not in self.room("tea").people]


async def keep_page_open(cluster: Cluster[WatchedChat], name: str) -> None:
    """Renew as a ``Visit`` does, and move on as chat.html does, but more slowly."""
    for node_id in cycle(cluster.ids):
        with suppress(trio_raft.RaftError, trio.ClosedResourceError):
            while node := cluster.nodes[node_id]:
                await node.propose(WatchedChat.stay("tea", name, PRESENCE_SECONDS))
                await trio.sleep(PRESENCE_SECONDS / 3)
        await trio.sleep(2)


@asynccontextmanager
async def only_bob_leaves(raft_cluster: StartCluster, size: int = 3) -> AsyncIterator[Cluster[WatchedChat]]:
    """Ada's page stays open through the block. Bob's never renews."""
    async with raft_cluster(WatchedChat, size=size) as cluster, trio.open_nursery() as nursery:
        leader = await cluster.wait_leader()
        nursery.start_soon(keep_page_open, cluster, "ada")
        await trio.sleep(PRESENCE_SECONDS + 4)  # Just before Ada's next renewal.
        await leader.propose(WatchedChat.stay("tea", "bob", PRESENCE_SECONDS))
        yield cluster
        leader = await cluster.wait_leader()
        await trio.sleep(PRESENCE_SECONDS + 3)
        assert (leader.machine.left, leader.machine.room("tea").people) == (["bob"], ["ada"])
        nursery.cancel_scope.cancel()


@pytest.mark.parametrize("seconds", [13, 16])
async def test_presence_survives_a_loss_of_quorum(raft_cluster: StartCluster, seconds: float) -> None:
    async with only_bob_leaves(raft_cluster) as cluster:
        cluster.partition(["n1"], ["n2"], ["n3"])
        await trio.sleep(seconds)
        cluster.heal()


@pytest.mark.parametrize(("size", "seconds"), [(3, 9), (3, 13), (3, 16), (1, 300)])
async def test_presence_survives_a_stop_of_all(raft_cluster: StartCluster, size: int, seconds: float) -> None:
    async with only_bob_leaves(raft_cluster, size) as cluster:
        await cluster.crash(*cluster.ids)
        await trio.sleep(seconds)
        await cluster.start()


async def test_presence_survives_a_pause_of_all(raft_cluster: StartCluster) -> None:
    async with only_bob_leaves(raft_cluster) as cluster:
        cluster.pause(*cluster.ids)
        await trio.sleep(60)
        cluster.resume(*cluster.ids)


async def test_presence_survives_outages_with_no_time_to_renew_between(raft_cluster: StartCluster) -> None:
    async with only_bob_leaves(raft_cluster) as cluster:
        for seconds in (20, 13, 4, 4, 4, 20):
            await cluster.crash(*cluster.ids)
            await trio.sleep(seconds)
            await cluster.start()
            await cluster.wait_leader()


async def test_presence_survives_a_slow_rolling_deploy(raft_cluster: StartCluster) -> None:
    async with only_bob_leaves(raft_cluster) as cluster:
        for node_id in cluster.ids:
            await cluster.kill(node_id)
            await trio.sleep(PRESENCE_SECONDS + 1)
            await cluster.start(node_id)


async def test_quiet_room_empties_after_an_outage(raft_cluster: StartCluster) -> None:
    async with raft_cluster(Chat) as cluster:
        leader = await cluster.wait_leader()
        await leader.propose(Chat.stay("tea", "bob", PRESENCE_SECONDS))
        await cluster.crash(*cluster.ids)
        await trio.sleep(300)
        await cluster.start()
        leader = await cluster.wait_leader()
        await trio.sleep(PRESENCE_SECONDS + 3)
        assert (leader.machine.room("tea").people, leader.machine.next_expiry()) == ([], None)
