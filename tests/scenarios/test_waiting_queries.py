"""Queries that wait, on nodes and through clients."""

from contextlib import asynccontextmanager
from itertools import product

import pytest
import trio

import trio_raft
from tests.support.extent import extent
from tests.support.scenario import SavedJournal, running_scenario
from trio_raft import NoLeader, NotYet
from trio_raft._calls.machine_types import MAX_CLIENT_CALLS


class Board(SavedJournal):
    """A query waits until its text is among the commands."""

    asked = 0

    def apply(self, entry):
        self.notify(entry.command)
        return super().apply(entry)

    def query(self, text: bytes) -> int:
        self.asked += 1
        if text not in self.commands:
            raise NotYet(text, "all")
        return self.commands.index(text) + 1


class SlowBoard(Board):
    runs_in_thread = True


@asynccontextmanager
async def boards(machine=Board, **settings):
    async with running_scenario(machine=machine, **settings) as cluster:
        yield cluster, await cluster.elected()


@asynccontextmanager
async def asker(cluster, kind, member):
    """The node of this member, or a client that can reach only this one."""
    if kind == "node":
        yield cluster.nodes[member]
        return
    for other in set(cluster.ids) - {member}:
        cluster.network.cut("client", other)
    async with cluster.open_client("client", members=[member]) as client:
        yield client


@asynccontextmanager
async def waiting(caller, *texts):
    """Queries that wait during the block.  Yields their answers or errors, and when they came."""
    answers = {}

    async def ask(text):
        try:
            answers[text] = await caller.query(text), trio.current_time()
        except Exception as error:
            answers[text] = error, trio.current_time()

    async with trio.open_nursery() as nursery:
        for text in texts:
            nursery.start_soon(ask, text)
        await trio.sleep(0.5)
        yield answers
        nursery.cancel_scope.cancel()


def waiters(cluster):
    return sum(len(node._server.waiters) for node in cluster.running())


either = pytest.mark.parametrize("kind", ["node", "client"])


@pytest.mark.parametrize(
    ("kind", "leads", "machine"),
    extent(
        [("node", True, SlowBoard)],
        [*product(["node", "client"], [True, False], [Board, SlowBoard])],
    ),
)
async def test_woken_by_topic_and_at_once(autojump_clock, kind, leads, machine):
    """Only the query whose topic is notified is asked again, also on a follower long before commit_timeout (Q6)."""
    async with boards(machine) as (cluster, leader):
        member = leader.node_id if leads else cluster.others(leader)[0]
        async with asker(cluster, kind, member) as caller, waiting(caller, b"a", b"b") as answers:
            await trio.sleep(extent(25, 100))
            assert (answers, cluster.nodes[member].machine.asked) == ({}, 2)
            await leader.propose(b"b")
            written = trio.current_time()
            await trio.sleep(1)
            assert list(answers) == [b"b"]
            assert answers[b"b"][0] == 1
            assert answers[b"b"][1] - written < trio_raft.Timeouts().commit_timeout / 2
            assert cluster.nodes[member].machine.asked == 3


@pytest.mark.gate_cases(1)
@either
async def test_cancelled_queries_leave_nothing(autojump_clock, kind):
    """Whenever a query is cancelled, its server forgets it, and the leader stops telling of each commit (Q6)."""
    async with boards() as (cluster, leader), asker(cluster, kind, cluster.others(leader)[0]) as caller:
        for seconds in (0, 0.0001, 0.001, 0.002, 0.005, 0.01, 1):
            with trio.move_on_after(seconds):
                await caller.query(b"never")
            await trio.sleep(0.1)
            assert waiters(cluster) == 0
        await trio.sleep(2)
        assert leader._server.leadership.eager_members == []


@pytest.mark.soak
@pytest.mark.parametrize(
    ("kind", "fault"),
    extent(
        [("client", "silence")],
        [*product(["node", "client"], ["crash", "silence", "transfer"])],
    ),
)
async def test_goes_on_after_a_failover(autojump_clock, kind, fault):
    """A query that has waited for long gets its answer from the next leader's command, at once (Q6)."""
    async with boards() as (cluster, leader):
        others = cluster.others(leader)
        async with asker(cluster, kind, leader.node_id if kind == "client" else others[0]) as caller:
            async with waiting(caller, b"a") as answers:
                await trio.sleep(extent(25, 60))
                cluster.heal()
                if fault == "crash":
                    await cluster.kill(leader.node_id)
                elif fault == "silence":
                    cluster.partition([leader.node_id], [*others, *cluster.client_names])
                else:
                    await leader.transfer_leadership(others[1])
                successor = await cluster.elected(*others)
                await trio.sleep(5)
                await successor.propose(b"a")
                await trio.sleep(trio_raft.Timeouts().commit_timeout / 2)
                assert answers[b"a"][0] == 1
        cluster.heal()


@pytest.mark.soak
async def test_client_leaves_a_member_that_is_cut_off(autojump_clock):
    """The member still answers probes, but hears of no command.  The client gets its answer elsewhere (Q6)."""
    async with boards() as (cluster, leader):
        alone, other = cluster.others(leader)
        async with asker(cluster, "client", alone) as client, waiting(client, b"a") as answers:
            cluster.partition([alone], [leader.node_id, other])
            cluster.network.cut("client", leader.node_id)
            await leader.propose(b"a")
            await trio.sleep(5)
            cluster.heal()
            cluster.partition([alone], [leader.node_id, other])
            await trio.sleep(5)
            assert answers[b"a"][0] == 1
        cluster.heal()


@pytest.mark.soak
@either
async def test_no_quorum_ends_the_wait(autojump_clock, kind):
    """Without a quorum, a query does not wait for ever (Q6, X3)."""
    async with boards() as (cluster, leader), asker(cluster, kind, leader.node_id) as caller:
        async with waiting(caller, b"a") as answers:
            await cluster.kill(*cluster.others(leader))
            await trio.sleep(25)
            assert isinstance(answers[b"a"][0], NoLeader)


async def test_closing_ends_the_wait(autojump_clock):
    """Every query that waits on a node ends with it (X2)."""
    texts = [b"%d" % number for number in range(600)]
    async with boards() as (_, leader), waiting(leader, *texts) as answers:
        await leader.aclose()
        await trio.sleep(0.1)
        assert [type(answers[text][0]) for text in texts] == [trio.ClosedResourceError] * 600


async def test_restore_wakes_all(autojump_clock):
    """A snapshot replaces commands without notifying their topics (Q6)."""
    async with boards(snapshots=trio_raft.Snapshots(trailing_entries=1, pinned_entries=0)) as (cluster, leader):
        behind = cluster.nodes[cluster.others(leader)[0]]

        async def read():
            assert await behind.read(lambda board: board.query(b"a"), consistency="stale") == 101

        with trio.fail_after(30):
            async with trio.open_nursery() as nursery:
                cluster.partition([behind.node_id], cluster.others(behind))
                nursery.start_soon(read)
                for command in (*[b"b"] * 100, b"a"):  # More than the requests in flight, which arrive later.
                    await leader.propose(command)
                await trio.sleep(3)
                await leader.snapshot()
                cluster.heal()
        assert behind.statistics().snapshots.installed == 1


async def test_waiting_queries_hold_up_nothing(autojump_clock):
    """More queries wait than a client may have calls, and all are woken by one topic (Q6, X5)."""
    texts = [b"%d" % number for number in range(2 * MAX_CLIENT_CALLS + 100)]
    async with boards() as (cluster, leader), asker(cluster, "client", leader.node_id) as client:
        async with waiting(client, *texts) as answers:
            assert waiters(cluster) == len(texts)
            with trio.fail_after(0.1):
                assert await client.propose(b"7") == 1
            leader.machine.notify("all")
            assert await client.propose(b"other") == 2
            await trio.sleep(0.5)
            assert list(answers) == [b"7"]
            assert (leader.machine.asked, waiters(cluster)) == (2 * len(texts), len(texts) - 1)
        await trio.sleep(0.5)
        assert waiters(cluster) == 0


@pytest.mark.soak
async def test_too_many_waiting_queries(autojump_clock, monkeypatch):
    """Beyond the limit a query fails, and the others go on.  The end of the connection frees them (A2)."""
    monkeypatch.setattr("trio_raft._server.requests.client_queries.MAX_WAITING_QUERIES", 3)
    async with boards() as (cluster, leader), asker(cluster, "client", leader.node_id) as client:
        async with waiting(client, b"a", b"b", b"c") as answers:
            with pytest.raises(ValueError, match=r"has 3 waiting queries.*Cancel some"):
                await client.query(b"d")
            await client.propose(b"a")
            assert await client.query(b"a") == 1
            assert list(answers) == [b"a"]
            cluster.partition(["client"], cluster.ids)
            await trio.sleep(21)
            assert (waiters(cluster), leader.statistics().clients) == (0, 0)
        cluster.heal()


def test_topics_must_be_hashable():
    """With or without a node, so that a test of the machine alone finds the mistake."""
    with pytest.raises(TypeError, match="unhashable"):
        NotYet(["a"])
    with pytest.raises(TypeError, match="unhashable"):
        Board().notify(["a"])


def test_notify_of_a_mixin_stays():
    """A machine that inherits a method of this name from a later base keeps it."""

    class Observable:
        def notify(self, first, second):
            return first + second

    class Old(SavedJournal, Observable):
        pass

    assert Old().notify(1, 2) == 3
