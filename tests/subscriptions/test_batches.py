"""A subscriber that is behind gets every message, or else the state again (Q9)."""

from contextlib import asynccontextmanager

from tests.simulation.simulated import simulated
from tests.subscriptions.machines import Ledger, again, drained, paid
from trio_raft import Limits, Message, State, command
from trio_raft._calls.method_results import QUICK_RESULT_BYTES
from trio_raft._server.applying.message_buffer import BATCH_MESSAGES, SPARE_TOPICS
from trio_raft.testing import ClusterSettings, running_cluster


class Talker(Ledger):
    @command
    def say_each(self, letters: str, size: int) -> None:
        for letter in letters:
            self.publish("a", letter * size)

    @command
    def greet(self, topics: int) -> None:
        for number in range(topics):
            self.publish(f"job {number}", "hello")


@asynccontextmanager
async def subscribed(**limits):
    """A node, and a function that returns what is new for its own subscriber and for that of a client."""
    settings = ClusterSettings(size=1, max_clients=1, limits=Limits(**limits))
    async with running_cluster(Talker, settings) as cluster, cluster.open_client() as client:
        node = await cluster.wait_leader()
        query = Talker.amounts("a")
        async with node.subscribe(query, "a") as here, client.subscribe(query, "a") as there:

            async def news():
                return {"node": await drained(here), "client": await drained(there)}

            assert (await anext(here), await anext(there)) == (State([]), State([]))
            yield node, news


def for_both(items):
    return {"node": items, "client": items}


@simulated
async def test_batch_that_is_full_by_count_skips_nothing():
    async with subscribed() as (node, news):
        for count in (BATCH_MESSAGES, BATCH_MESSAGES + 1):
            await node.propose(Talker.pay_many("a", count))
            assert await news() == for_both(paid("a", *range(count)))


@simulated
async def test_batch_that_is_full_by_bytes_skips_nothing():
    async with subscribed() as (node, news):
        for size in (QUICK_RESULT_BYTES * 2 // 5, QUICK_RESULT_BYTES + 1):
            await node.propose(Talker.say_each("xyz", size))
            assert await news() == for_both([Message("a", letter * size) for letter in "xyz"])


@simulated
async def test_forgotten_topic_keeps_its_gap():
    async with subscribed(message_buffer_bytes=10_000) as (node, news):
        await node.propose(Talker.pay("a", 1))
        await node.propose(Talker.greet(SPARE_TOPICS))
        await node.propose(Talker.pay("a", 2))
        assert await news() == for_both([again(1, 2)])
