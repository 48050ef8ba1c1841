"""While a moving client awaits its old member's replies, its queries go on, and do not delay the move."""

from contextlib import asynccontextmanager

import attrs
import pytest
import trio

import trio_raft
from tests.support.scenario import limits_with
from trio_raft.testing import Cluster, ClusterSettings, Latency, run, running_cluster

SLOW_LINK = 100_000
"""The bandwidth of a slow connection, in bytes per second."""


class Counter(trio_raft.Replicated):
    count: int = 0

    @trio_raft.command
    def add(self, padding: bytes = b"") -> int:
        self.count += 1
        self.notify("count")
        self.publish("count", self.count)
        return self.count

    @trio_raft.command
    def export(self, size: int) -> bytes:
        return bytes(size)

    @trio_raft.query
    def read(self, at_least: int = 0) -> int:
        if self.count < at_least:
            raise trio_raft.NotYet("count")
        return self.count

    @trio_raft.query
    def exchange(self, padding: bytes, answer_bytes: int) -> bytes:
        return bytes(answer_bytes)


@attrs.frozen
class Scene:
    """A client that uses the follower ``old``, because it cannot reach the leader."""

    cluster: Cluster
    client: trio_raft.Client
    leader: trio_raft.Node
    old: str
    new: str
    nursery: trio.Nursery

    async def begin_move(self):
        """Let ``new`` lead, and wait until the client has connected to it."""
        await self.leader.transfer_leadership(self.new)
        await self.until(lambda: self.clients_of(self.new))
        await trio.sleep(0.05)
        assert self.clients_of(self.old)

    async def begin_move_behind_write(self, padding=b""):
        self.nursery.start_soon(self.client.propose, Counter.add(padding))
        await self.begin_move()

    def clients_of(self, member):
        return self.cluster.nodes[member].statistics().clients

    async def until(self, condition):
        while not condition():  # noqa: ASYNC110
            await trio.sleep(0.02)

    async def keep_asking(self, query):
        while True:
            await self.client.query(query)
            await trio.sleep(0.05)

    async def subscribe(self):
        """Open a subscription, which returns when the move has ended."""
        async with self.client.subscribe(Counter.read(), "count"):
            pass


@asynccontextmanager
async def client_of_follower():
    limits = limits_with(max_command_bytes=900_000, max_frame_body=1 << 20, segment_bytes=2 << 20)
    async with running_cluster(Counter, ClusterSettings(max_clients=9, limits=limits, heals=False)) as cluster:
        leader = await cluster.wait_leader()
        old, new = sorted(set(cluster.ids) - {leader.node_id})
        cluster.network.refuse(leader.node_id, source="app")
        async with cluster.open_client("app", members=[old]) as client, trio.open_nursery() as nursery:
            await client.propose(Counter.add())
            await client.propose(Counter.add(), urgent=True)
            with trio.fail_after(60):
                yield Scene(cluster, client, leader, old, new, nursery)
            nursery.cancel_scope.cancel()


def play(story, *arguments):
    async def main():
        async with client_of_follower() as scene:
            return await story(scene, *arguments)

    return run(main, seed=0)


async def seconds_of(awaitable):
    began = trio.current_time()
    await awaitable
    return trio.current_time() - began


@pytest.mark.parametrize("write_bytes", [0, 100_000])
def test_queries_go_on_in_a_pause(write_bytes):
    async def story(scene):
        await scene.leader.pause_writes()
        await scene.begin_move_behind_write(bytes(write_bytes))
        for _ in range(30):
            assert await seconds_of(scene.client.query(Counter.read())) < 0.2
            await trio.sleep(0.25)
        await scene.leader.resume_writes()
        assert await scene.client.query(Counter.read(at_least=3)) == 3

    play(story)


@pytest.mark.gate_cases(1)
@pytest.mark.parametrize("is_cut_off", [False, True], ids=["slow", "cut off"])
def test_a_query_sees_a_write_that_the_old_member_lacks(is_cut_off):
    async def story(scene):
        scene.cluster.workers[scene.old].latency = Latency(1.5)
        await scene.begin_move_behind_write()
        if is_cut_off:
            scene.cluster.network.cut(scene.new, scene.old)
        count = await scene.cluster.nodes[scene.new].propose(Counter.add())
        assert scene.cluster.machines[scene.old].count < count
        assert await scene.client.query(Counter.read()) >= count

    play(story)


@pytest.mark.soak
@pytest.mark.parametrize("trouble", ["slow disk", "slow link", "silent", "killed"])
def test_queries_do_not_delay_the_move(trouble):
    async def seconds_of_move(scene, query):
        cluster = scene.cluster
        if trouble == "slow disk":
            cluster.workers[scene.old].latency = Latency(1.0)
        else:
            await scene.leader.pause_writes()
        await scene.begin_move_behind_write()
        if trouble == "slow disk":
            # The queries must wait for a later entry than the write.  Otherwise their answers are ready in the same
            # instant as its reply, and the order of two tasks decides which is first on the slow link.
            await trio.sleep(2.0)  # The old member has begun to store the write.
            await cluster.nodes[scene.new].propose(Counter.add())
            assert cluster.machines[scene.old].count == 2
        await trio.sleep(0.1)
        cluster.network.set_bandwidth("app", scene.old, SLOW_LINK)
        cluster.network.set_bandwidth(scene.old, "app", SLOW_LINK)
        if trouble == "silent":
            cluster.network.cut(scene.old, "app")
        for _ in range(3 if query else 0):
            scene.nursery.start_soon(scene.keep_asking, query)
        await trio.sleep(0.1)
        if trouble == "killed":
            await cluster.kill(scene.old)
        return await seconds_of(scene.subscribe())

    without_queries = play(seconds_of_move, None)
    for query_bytes, answer_bytes in (0, 0), (20_000, 0), (0, 40_000):
        seconds = play(seconds_of_move, Counter.exchange(bytes(query_bytes), answer_bytes))
        assert seconds < without_queries + 0.1


@pytest.mark.gate_cases(1)
@pytest.mark.parametrize("is_upload", [True, False], ids=["command", "answer"])
def test_queries_do_not_interrupt_a_long_transfer_from_before_the_move(is_upload):
    size = 8 * SLOW_LINK

    async def transfer(scene, done):
        if is_upload:
            await scene.client.propose(Counter.add(bytes(size)))
        else:
            await scene.client.query(Counter.exchange(b"", size))
        done.set()

    async def story(scene):
        network = scene.cluster.network
        for member in scene.cluster.ids:
            network.set_bandwidth("app", member, SLOW_LINK)
            network.set_bandwidth(member, "app", SLOW_LINK)
        network.set_delay(scene.new, "app", 0.2)  # So that the transfer begins during the handshake.
        await scene.leader.transfer_leadership(scene.new)
        await scene.until(lambda: scene.clients_of(scene.new))
        done = trio.Event()
        scene.nursery.start_soon(transfer, scene, done)
        await trio.sleep(1)
        scene.nursery.start_soon(scene.keep_asking, Counter.read())
        assert await seconds_of(done.wait()) < size / SLOW_LINK

    play(story)


def test_queries_do_not_interrupt_a_large_reply_that_begins_during_the_move():
    async def story(scene):
        for member in scene.cluster.ids:
            scene.cluster.network.set_bandwidth(member, "app", SLOW_LINK)
        await scene.leader.pause_writes()
        async with trio.open_nursery() as writing:
            writing.start_soon(scene.client.propose, Counter.export(3 * SLOW_LINK))
            await scene.begin_move()
            await scene.client.query(Counter.read())
            await scene.leader.resume_writes()
            resumed_at = trio.current_time()
        assert trio.current_time() - resumed_at < 3.5

    play(story)


@pytest.mark.parametrize("pause_seconds", [1, 7], ids=["ends in the move", "outlasts the move"])
def test_waiting_queries_and_subscriptions_get_the_write_after_a_pause(pause_seconds):
    async def story(scene):
        async with scene.client.subscribe(Counter.read(), "count") as subscription:
            await scene.leader.pause_writes()
            await scene.begin_move_behind_write()
            with trio.move_on_after(0.1):
                await scene.client.query(Counter.read(at_least=9))
            with trio.fail_after(pause_seconds + 0.5):
                async with trio.open_nursery() as waiting:
                    waiting.start_soon(scene.client.query, Counter.read(at_least=3))
                    await trio.sleep(pause_seconds)
                    await scene.leader.resume_writes()
                await scene.client.propose(Counter.add())
                assert [(await anext(subscription)).value for _ in range(3)] == [2, 3, 4]

    play(story)


def test_urgent_commands_overtake_more_queries_than_may_be_under_way():
    """A lease's renewal is such a command (X15)."""

    async def story(scene):
        scene.cluster.workers[scene.old].latency = Latency(1.5)
        await scene.begin_move_behind_write()
        for _ in range(2100):
            scene.nursery.start_soon(scene.client.query, Counter.read())
        while scene.clients_of(scene.old):
            await trio.sleep(0.1)
            assert await seconds_of(scene.client.propose(Counter.add(), urgent=True)) < 0.5

    play(story)
