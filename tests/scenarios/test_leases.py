"""The manual's bounds: how long a lease lasts, how old log time is, and that one job runs at a time."""

from contextlib import suppress
from itertools import combinations

import pytest
import trio

import trio_raft
from tests.support.extent import seeds
from trio_raft.testing import ClusterSettings, run, running_cluster


class Stamps(trio_raft.StateMachine[int, float]):
    def apply(self, entry):
        return entry.time


async def play(cluster, step, first):
    """One step of a story.  Servers are named by their place: 0 led at first."""
    verb, places, *value = step.split()
    names = [first[int(place)] for place in places]
    if verb == "date":
        for name in names:
            cluster.set_date(name, float(*value))
    elif verb == "jump":
        cluster.clocks[names[0]].jump(float(*value))
    elif verb == "pause":
        cluster.pause(*names)
        await trio.sleep(float(*value))
        cluster.resume(*names)
    elif verb == "wait":
        await trio.sleep(float(*value))
    else:
        await getattr(cluster, verb)(*names)


def stamps_of(story, seed):
    """After each part of the story: when a command was sent, its log time, and when it returned."""

    async def main():
        async with running_cluster(Stamps, ClusterSettings(seed=seed, heals=False)) as cluster:
            leader = await cluster.wait_leader()
            first, stamps = sorted(cluster.ids, key=lambda name: name != leader.node_id), []
            for part in ["wait 0 0.5", *story.split("; "), "wait 0 1"]:
                for step in part.split(", "):
                    await play(cluster, step, first)
                async with (await cluster.wait_leader()).session() as session:
                    stamps.append((cluster.clock.wall_time(), await session.propose(0), cluster.clock.wall_time()))
                    await trio.sleep(0.01)
            return stamps

    return run(main, seed=seed)


@pytest.mark.gate_cases(2)
@pytest.mark.parametrize("seed", seeds(1, 2))
@pytest.mark.parametrize(
    ("story", "error"),
    [
        ("pause 0 0.85", 0.051),
        pytest.param("pause 012 8", 0.051, marks=pytest.mark.soak),
        ("pause 012 8, kill 0", 0.051),
        pytest.param("crash 01, wait 0 20, start 01", 0.051, marks=pytest.mark.soak),
        ("crash 012, wait 0 300, start 012", 0.051),
        ("jump 0 3600; jump 1 3600, jump 2 3600, wait 0 0.15, kill 0", 0.051),
        pytest.param("date 0 -600; pause 012 8", 1, marks=pytest.mark.soak),
        ("date 0 600, jump 0 600", 1),
        pytest.param("date 1 -600, crash 012, wait 0 100, start 012", 1, marks=pytest.mark.soak),
        pytest.param("date 1 -600, kill 2, wait 0 20; start 2", 1, marks=pytest.mark.soak),
        ("date 0 600, kill 2, wait 0 20; start 2", 1),
        ("date 1 -600, kill 2; pause 01 8; start 2", None),
        pytest.param("date 012 -600, wait 0 20; date 012 0", None, marks=pytest.mark.soak),
        pytest.param("date 012 600, wait 0 2; crash 0; start 0; date 012 0", None, marks=pytest.mark.soak),
        # Each election needs the one server that has kept the time.  Two restarted ones alone would go by the dates.
        ("date 012 600, wait 0 2; crash 01, start 0; start 1, wait 0 1, crash 02, start 2", None),
    ],
)
def test_lease_lasts_as_promised(story, error, seed):
    """No lease ends before its holder's deadline, and log time is the date where the dates permit it (C2)."""
    stamps = stamps_of(story, seed)
    for (sent, granted, _), (_, ended, seen) in combinations(stamps, 2):
        assert seen - sent >= 0.9 * (ended - granted) - 0.5
    assert stamps[-1][1] - stamps[-2][1] > 0.75
    if error is not None:
        assert [stamp for sent, stamp, seen in stamps if not sent - error <= stamp <= seen + error] == []


@pytest.mark.soak
async def test_log_time_meets_dates_that_were_set(raft_cluster):
    """The leader warns once, and log time reaches the new date (C2)."""
    async with raft_cluster(Stamps) as cluster:
        leader = await cluster.wait_leader()
        await leader.propose(0)
        seen = []
        with leader.events() as events, trio.move_on_after(125):
            for name in cluster.ids:
                cluster.set_date(name, 6)
            async for event in events:
                seen += [str(event)] if isinstance(event, trio_raft.events.ClockSkew) else []
        assert [text[:22] for text in seen] == ["log time is 6 s behind"]
        assert await leader.propose(0) == pytest.approx(cluster.clock.wall_time() + 6, abs=0.1)


async def test_check_passes_on_one_server_if_a_live_leader_seems_gone(raft_cluster):
    """A firewall refuses connections to the leader.  Its successor's job waits for the end of its lease (Q5)."""
    scopes = {}

    async def program(node):
        async def job(leadership):
            scopes[node.node_id] = leadership
            await trio.sleep_forever()

        await node.run_while_leading(job)

    async with raft_cluster(Stamps) as cluster:
        cluster.run_beside(program)
        old = await cluster.wait_leader()
        await trio.sleep(2)
        for name in cluster.ids:
            if name != old.node_id:
                cluster.network.refuse(old.node_id, source=name)
                cluster.network.refuse(name, source=old.node_id)
                cluster.network.reset(old.node_id, name)
        most_leaders = 0
        for _ in range(200):  # Two leases.
            await trio.sleep(0.01)
            for scope in scopes.values():
                with suppress(trio_raft.LeadershipLost):
                    scope.check()
            assert sum(not scope.is_over for scope in scopes.values()) <= 1
            most_leaders = max(most_leaders, sum(node.role == "leader" for node in cluster.nodes.values()))
        assert (most_leaders, len(scopes)) == (2, 2)
