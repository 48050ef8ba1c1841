"""A client's query joins a round as it arrives.  It is linearizable all the same, and fair to others."""

import random
from contextlib import asynccontextmanager

import pytest
import trio

import trio_raft
from tests.scenarios.test_clients import Store, client_of
from tests.support.extent import extent, seeds
from tests.support.scenario import running_scenario
from trio_raft._server.requests import client_queries
from trio_raft.testing import Latency


class Steps(trio.abc.Instrument):
    """Counts the turns of the event loop, and the steps of the tasks that answer new queries and commands."""

    turns = answering = 0

    def after_io_wait(self, timeout):
        self.turns += 1

    def before_task_step(self, task):
        self.answering += task.name.endswith(("answer_new", "_Commands.run"))


@asynccontextmanager
async def client_of_the_leader(size=3, machine=Store):
    async with running_scenario(size, machine=machine) as cluster:
        leader = await cluster.elected()
        async with client_of(cluster, leader.node_id) as client:
            await client.propose(b"first")
            yield cluster, leader, client


async def test_each_query_waits_for_a_round_after_its_arrival(autojump_clock):
    """One that arrives while the round of an earlier query is under way needs the next round (Q4)."""
    async with client_of_the_leader() as (cluster, leader, client):
        for follower in cluster.others(leader):
            cluster.network.set_delay(follower, leader.node_id, 0.02)
        await trio.sleep(1)
        durations = []

        async def query():
            began = trio.current_time()
            await client.query("first")
            durations.append(trio.current_time() - began)

        for _ in range(5):
            async with trio.open_nursery() as nursery:
                nursery.start_soon(query)
                await trio.sleep(0.01)
                nursery.start_soon(query)
        assert min(durations) >= 0.02


async def test_query_waits_until_the_leader_has_applied_what_is_committed(autojump_clock):
    """The leader's disk is slow, so a follower shows a command before the leader has applied it (Q5)."""
    async with client_of_the_leader() as (cluster, leader, client), trio.open_nursery() as nursery:
        follower = cluster.nodes[cluster.others(leader)[0]]
        cluster.workers[leader.node_id].latency = Latency(0.5)
        nursery.start_soon(leader.propose, b"second")
        await follower.wait_for(lambda node: node.machine.query("second"))
        assert not leader.machine.query("second")
        assert await client.query("second") == follower.machine.query("second")


async def test_query_outlasts_the_leadership_in_which_it_began(autojump_clock):
    """The leader is cut off from the others, but not from the client.  The next leader's state answers (Q1)."""
    async with client_of_the_leader() as (cluster, leader, client):
        others = cluster.others(leader)
        cluster.partition([leader.node_id], others)
        await client.query("first")
        assert any(cluster.nodes[name].term > leader.term for name in others)


async def test_lone_calls_wake_no_task_for_their_replies(autojump_clock):
    """The steps of tasks are much of the CPU time that a member needs for a lone call."""
    async with client_of_the_leader() as (_, _, client):
        trio.lowlevel.add_instrument(steps := Steps())
        for _ in range(extent(20, 50)):
            await client.query("first")
            await client.propose(b"more")
            await trio.sleep(0.01)
        trio.lowlevel.remove_instrument(steps)
        assert steps.answering == 0


class Mirror(Store):
    def apply(self, entry):
        if entry.command == b"no":
            raise trio_raft.Rejected("refused", len(self.applied) > 0)
        return 7

    def query(self, kind: str) -> bytes:
        if kind in ("refuses", "fails"):
            raise trio_raft.Rejected(kind) if kind == "refuses" else KeyError(kind)
        return "wrong type" if kind == "wrong" else bytes(int(kind))


@pytest.mark.parametrize("seed", seeds(1, 3))
async def test_a_lone_call_gets_what_the_task_would_reply(autojump_clock, seed):
    draws = random.Random(seed)
    async with client_of_the_leader(machine=Mirror) as (_, _, client):
        sizes = [str(draws.choice([0, 1, 100, 200_000])) for _ in range(4)]
        calls = [(client.query, kind) for kind in ("refuses", "fails", "wrong", *sizes)]
        calls += [(client.propose, draws.choice([b"no", b"yes", bytes(40_000)])) for _ in range(6)]
        draws.shuffle(calls)
        alone, together = {}, {}

        async def note(outcomes, number):
            call, argument = calls[number]
            try:
                outcomes[number] = await call(argument)
            except Exception as error:
                outcomes[number] = type(error), str(error)

        for number in range(len(calls)):
            await note(alone, number)
        async with trio.open_nursery() as nursery:
            for number in range(len(calls)):
                nursery.start_soon(note, together, number)
        assert alone == together


@pytest.mark.parametrize("size", [1, 3])
async def test_other_tasks_run_between_slow_answers(autojump_clock, monkeypatch, size):
    """Also on the only voter, where no round of heartbeats lets them run (A3)."""
    steps, turns = Steps(), []

    class Slow(Store):
        def query(self, command: str) -> list[int]:
            turns.append(steps.turns)
            return []

    monkeypatch.setattr(client_queries, "ANSWERING_SECONDS", -1)
    async with client_of_the_leader(size, Slow) as (_, _, client):
        trio.lowlevel.add_instrument(steps)
        async with trio.open_nursery() as nursery:
            for _ in range(20):
                nursery.start_soon(client.query, "first")
        trio.lowlevel.remove_instrument(steps)
    assert len(set(turns)) == 20


async def test_only_voter_answers_after_a_round_that_it_never_sent(autojump_clock):
    """The timer for rounds finds the round of ``verify_leader`` confirmed, though no heartbeat carried it."""
    async with client_of_the_leader(1) as (_, leader, client):
        with trio.fail_after(5):
            for _ in range(3):
                leader._server.leadership.confirmations.watch_lot.unpark_all()
                await leader.verify_leader()
                await trio.sleep(0.5)
                assert await client.query("first")
