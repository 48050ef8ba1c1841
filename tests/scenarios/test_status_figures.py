"""``StateMachine.status_figures``, also when it is written badly."""

import itertools
import json
import math

import attrs
import pytest
import trio

from tests.monitoring.support import samples_of, web_of
from tests.support.status import Total, begin, problem, problems, until_status
from trio_raft import Figure
from trio_raft._cli.cluster.output import status_lines
from trio_raft._runtime.environment import Worker


class Limited(Total):
    def status_figures(self, time):
        return [Figure("total", self.total, 'The "sum"\n<b>', limit=10, remedy="Subtract\x1b[2J")]


class LimitedInThread(Limited):
    runs_in_thread = True


@pytest.mark.real_clock
@pytest.mark.parametrize("machine", [Limited, pytest.param(LimitedInThread, marks=pytest.mark.soak)])
async def test_limit_gives_a_notice_and_then_a_problem(raft_cluster, machine):
    async with raft_cluster(machine) as cluster:
        web, (leader, [follower, _]) = await web_of(cluster), await begin(cluster)
        await leader.propose(7)
        assert problems(await cluster.nodes[follower].status()) == {("nearly_full", "")}
        await leader.propose(2)
        status = await cluster.nodes[follower].status()
        assert (status.health, status.tolerates, problems(status)) == ("degraded", 1, {("full", "")})
        assert problem(status, "full").remedy == "Subtract\\x1b[2J"

        plain = json.loads(json.dumps(attrs.asdict(status)))
        assert repr(plain["figures"][0]["value"]) == "10"
        assert ["total", "10", "10", "full"] in [line.split() for line in status_lines(plain)]
        plain["figures"] = []
        assert "FIGURE" not in "".join(status_lines(plain))

        metrics = (await web.get(f"http://{follower}/metrics")).text
        names = "machine_total", "machine_total_limit", "figure_used_ratio", "figure_full"
        assert [samples_of(metrics, f"trio_raft_{name}")[0][1] for name in names] == [10, 10, 1, 1]


async def test_busy_thread_delays_neither_status_nor_statistics(raft_cluster):
    async with raft_cluster(LimitedInThread) as cluster:
        leader, _ = await begin(cluster)
        cluster.workers[leader.node_id].stall(10, Worker.MACHINE)
        await trio.sleep(3)
        with trio.fail_after(1.5):
            status = await leader.status()
        assert [each.value for each in (*status.figures, *leader.statistics().figures)] == [1, 1]
        assert status.health == "healthy"


@pytest.mark.soak
async def test_restoring_member_shows_the_figures_of_the_others(raft_cluster):
    async with raft_cluster(Limited) as cluster:
        leader, [name, _] = await begin(cluster)
        await leader.propose(9)
        await cluster.nodes[name].barrier()
        await cluster.nodes[name].snapshot()
        await cluster.kill(name)
        await leader.propose(-8)
        cluster.slow_restores(20, name)
        await cluster.start(name)
        await trio.sleep(5)
        statistics, status = cluster.nodes[name].statistics(), await cluster.nodes[name].status()
        assert (statistics.snapshots.restoring, statistics.figures) == (True, ())
        assert ([each.value for each in status.figures], problems(status)) == ([2], {("lagging", name)})
        await until_status(leader, "healthy")


def raising(error):
    yield Figure("good", 1)
    raise error


GOOD = Figure("good", 1)
BAD = {
    "raises": lambda: raising(KeyError("secret")),
    "exits": lambda: raising(SystemExit("secret")),
    "no figure": lambda: ["secret", None, GOOD],
    "no number": lambda: [Figure("a", each) for each in (math.nan, math.inf, "secret", None, 10**400)] + [GOOD],
    "no limit": lambda: [Figure("a", 1, limit=math.nan), Figure("b", 1, limit="5"), GOOD],
    "no name": lambda: [Figure(each, 1) for each in ("", "a b", "a\n", "a" * 65, "ä", b"a")] + [GOOD],
    "no text": lambda: [Figure("a", 1, None), Figure("b", 1, remedy=b"x"), GOOD],
    "twice": lambda: [GOOD, Figure("good", 2)],
    "endless": lambda: itertools.repeat(GOOD),
}


@pytest.mark.gate_cases(3)
@pytest.mark.parametrize("hook", BAD.values(), ids=BAD)
async def test_bad_hook_costs_only_its_bad_figures(raft_cluster, hook):
    class Machine(Total):
        def status_figures(self, time):
            return hook()

    async with raft_cluster(Machine, size=1) as cluster:
        web, node = await web_of(cluster), await cluster.wait_leader()
        status = await until_status(node, "healthy", ("figures_failed", "n1"))
        assert (status.figures, "secret" in repr(status)) == ((GOOD,), False)
        assert samples_of((await web.get("http://n1/metrics")).text, "trio_raft_machine_good")[0][1] == 1
        assert await node.propose(1) == 1


@pytest.mark.gate_cases(1)
@pytest.mark.parametrize(("character", "count"), [("x", 32), ("\N{GRINNING FACE}", 0)])
async def test_many_long_figures_leave_members_reachable(raft_cluster, character, count):
    class Machine(Total):
        def status_figures(self, time):
            return (Figure(f"a{n}", -1e300, character * 5000, 1e-300, False, character * 5000) for n in range(10**6))

    async with raft_cluster(Machine) as cluster:
        expected = [("figures_failed", name) for name in cluster.ids]
        status = await until_status(await cluster.wait_leader(), "healthy", *expected)
        assert len(status.figures) == count


@pytest.mark.soak
async def test_hook_that_blocks_is_paused(raft_cluster, monkeypatch):
    calls, lost = [], [0.0]

    class Machine(Total):
        def status_figures(self, time):
            calls.append(time)
            lost[0] += 2
            return [GOOD]

    async with raft_cluster(Machine, size=1) as cluster:
        clock = type(cluster.clocks["n1"])
        monkeypatch.setattr(clock, "stopwatch", lambda self: self.now() + lost[0])
        node = await cluster.wait_leader()
        await trio.sleep(3)
        calls.clear()
        await trio.sleep(120)
        status = await until_status(node, "healthy", ("figures_failed", "n1"))
        assert (len(calls), status.figures) == (1, ())
        assert "blocked the event loop twice" in problem(status, "figures_failed").text
