"""Jobs that run only on the leader: ``Node.run_while_leading`` and ``Node.leadership``."""

import itertools
from collections.abc import Awaitable, Callable

import attrs
import pytest
import trio

import trio_raft
from tests.support.extent import seeds
from tests.support.scenario import Scenario, running_scenario
from trio_raft import JobNotEnded, LeadershipLost, LeadershipScope, Node, NotLeader
from trio_raft._errors import leaves
from trio_raft._types.messages import TimeoutNow

Token = tuple[int, int]


@attrs.define
class Run:
    """One run of a job."""

    name: str
    token: Token
    began: float
    ended: float | None = None


async def sleep(_: LeadershipScope) -> None:
    await trio.sleep_forever()


def run_jobs(
    cluster: Scenario, nursery: trio.Nursery, work: Callable[[LeadershipScope], Awaitable[None]] = sleep
) -> list[Run]:
    """Run a job on whichever server leads.  Returns the list of its runs, which grows."""
    runs: list[Run] = []

    def job_of(name: str) -> Callable[[LeadershipScope], Awaitable[None]]:
        async def job(leadership: LeadershipScope) -> None:
            leadership.check()
            run = Run(name, leadership.token, trio.current_time())
            runs.append(run)
            try:
                await work(leadership)
            finally:
                run.ended = trio.current_time()

        return job

    for node in cluster.running():
        nursery.start_soon(node.run_while_leading, job_of(node.node_id))
    return runs


@pytest.mark.soak
async def test_job_follows_the_leadership(autojump_clock: object) -> None:
    """One job runs at a time, on the leader, with a higher token after each transfer."""
    async with running_scenario() as cluster, trio.open_nursery() as nursery:
        runs = run_jobs(cluster, nursery)
        for count in range(1, 6):
            await cluster.until(lambda: len(runs) >= count)  # noqa: B023
            leader = await cluster.elected()
            assert (runs[-1].name, runs[-1].ended) == (leader.node_id, None)
            await leader.transfer_leadership()
        assert [run.token for run in runs] == sorted({run.token for run in runs})
        for earlier, later in itertools.pairwise(runs):
            assert earlier.ended is not None
            assert earlier.ended <= later.began
        nursery.cancel_scope.cancel()


async def test_job_is_cancelled_in_the_step_that_ends_the_leadership(autojump_clock: object) -> None:
    """When a server stops leading, the scope of its job is cancelled before any other task runs."""
    async with running_scenario() as cluster:
        leader = await cluster.elected()
        with pytest.raises(LeadershipLost, match="of term 1 is over, or may be"):
            async with leader.leadership() as leadership:
                leader._server.step_down("the test says so")
                assert leadership.is_over
                with pytest.raises(LeadershipLost, match="the test says so"):
                    leadership.check()
                await trio.sleep_forever()
        assert leader._server.jobs.running == {}


async def test_job_begins_when_the_state_is_complete(autojump_clock: object) -> None:
    """The state machine has applied all earlier commands when the job begins."""
    async with running_scenario() as cluster:
        old = await cluster.elected()
        seen: list[int] = []

        async def count(name: str) -> None:
            async with cluster.nodes[name].leadership():
                seen.append(len(cluster.commands(name)))

        async with trio.open_nursery() as nursery:
            for name in cluster.others(old):
                nursery.start_soon(count, name)
            await cluster.write_many(old, [b"%d" % number for number in range(200)])
            await cluster.kill(old.node_id)
            await cluster.until(lambda: seen)
            nursery.cancel_scope.cancel()
        assert seen == [200]


async def test_next_job_waits_for_the_cleanup_of_the_last(autojump_clock: object) -> None:
    """If a server leads again before its job has cleaned up, the next job begins only after that."""
    async with running_scenario(size=1) as cluster, trio.open_nursery() as nursery:
        leader = await cluster.elected()

        async def clean_up_slowly(_: LeadershipScope) -> None:
            try:
                await trio.sleep_forever()
            finally:
                with trio.CancelScope(shield=True):
                    await trio.sleep(3)

        # Two jobs, so that the second could begin while the first still cleans up.
        runs, other = run_jobs(cluster, nursery, clean_up_slowly), run_jobs(cluster, nursery)
        await cluster.until(lambda: runs and other)
        leader._server.step_down("the test says so")
        await cluster.elected()
        await cluster.until(lambda: len(runs) == len(other) == 2)
        assert runs[0].ended is not None
        assert min(runs[1].began, other[1].began) >= runs[0].ended
        nursery.cancel_scope.cancel()


@pytest.mark.soak
async def test_job_that_does_not_end_costs_the_leadership(autojump_clock: object) -> None:
    """If a server leads again and its earlier job has not ended in time, it lets another server lead."""
    async with running_scenario() as cluster:
        old = await cluster.elected()
        cleaned_up = trio.Event()

        async def hang() -> None:
            with pytest.raises(LeadershipLost):
                async with old.leadership():
                    with trio.CancelScope(shield=True):
                        await cleaned_up.wait()
                    await trio.sleep_forever()

        async with trio.open_nursery() as nursery:
            nursery.start_soon(hang)
            await cluster.until(lambda: old._server.jobs.running)
            new = cluster.nodes[await old.transfer_leadership()]
            assert await new.transfer_leadership(old.node_id) == old.node_id
            began = trio.current_time()
            await cluster.until(lambda: old.role != "leader")
            assert trio.current_time() - began >= trio_raft.Timeouts().job_end_timeout
            assert len(cluster.seen(old.node_id, JobNotEnded)) == 1
            cleaned_up.set()
        await cluster.converged()


async def test_check_after_a_pause(autojump_clock: object) -> None:
    """A process that was stopped longer than its lease learns that from ``check`` before its job does anything."""
    async with running_scenario() as cluster:
        old = await cluster.elected()
        async with trio.open_nursery() as nursery:
            runs = run_jobs(cluster, nursery)
            await cluster.until(lambda: runs)
            with pytest.raises(LeadershipLost, match=r"no majority answered for [1-5]\.\d+ s"):
                async with old.leadership() as leadership:
                    cluster.pause(old.node_id)
                    leadership.check()
                    await cluster.until(lambda: len(runs) == 2)
                    assert old.role == "leader"
                    assert runs[1].token > leadership.token
                    leadership.check()
            cluster.resume(old.node_id)
            await cluster.until(lambda: runs[0].ended)
            await cluster.converged()
            nursery.cancel_scope.cancel()


@pytest.mark.soak
@pytest.mark.parametrize("seed", seeds(1, 8))
async def test_job_of_a_leader_that_is_cut_off(autojump_clock: object, seed: int) -> None:
    """``check`` fails before another server can lead, whatever the old leader knows (Q5)."""
    async with running_scenario(seed=seed) as cluster, trio.open_nursery() as nursery:
        checked: dict[Token, float] = {}

        async def check_all_the_time(leadership: LeadershipScope) -> None:
            while True:
                leadership.check()
                checked[leadership.token] = trio.current_time()
                await trio.sleep(0.001)

        runs = run_jobs(cluster, nursery, check_all_the_time)
        await cluster.until(lambda: runs)
        await trio.sleep(cluster.random.uniform(0, 0.5))
        cluster.partition([runs[0].name], cluster.others(cluster.nodes[runs[0].name]))
        await cluster.until(lambda: len(runs) == 2)
        assert checked[runs[0].token] < runs[1].began
        nursery.cancel_scope.cancel()


async def test_job_after_a_transfer_that_failed(autojump_clock: object) -> None:
    """A leader that has asked another one to take over runs jobs only in a new term (Q5)."""
    async with running_scenario() as cluster, trio.open_nursery() as nursery:
        old = await cluster.elected()
        successor, other = cluster.others(old)
        runs = run_jobs(cluster, nursery)
        await cluster.until(lambda: runs)

        def cut_successor_off(_sender: str, _receiver: str, message: object) -> None:
            if isinstance(message, TimeoutNow):
                cluster.partition([successor], [old.node_id, other])

        cluster.checker.watchers.append(cut_successor_off)
        with pytest.raises(trio_raft.TransferFailed):
            await old.transfer_leadership(successor)
        cluster.checker.watchers.clear()
        await cluster.until(lambda: len(runs) == 2)
        assert (runs[1].name, runs[1].token[0]) == (old.node_id, 2)
        assert await cluster.write(old, b"a") == 1
        nursery.cancel_scope.cancel()


async def test_errors_that_only_say_that_the_leadership_has_ended(autojump_clock: object) -> None:
    """A job that gets such an error runs again in the next leadership; any other error reaches the caller."""
    async with running_scenario(size=1) as cluster:
        node = await cluster.elected()
        tokens: list[Token] = []

        async def lose(leadership: LeadershipScope) -> None:
            tokens.append(leadership.token)
            if len(tokens) == 3:
                raise ValueError("a mistake of the job")
            node._server.step_down("the test says so")
            async with trio.open_nursery():
                raise NotLeader(node.node_id, None, None, "")

        with pytest.raises(ValueError, match="a mistake of the job"):
            await node.run_while_leading(lose)
        assert [term for term, _ in tokens] == [1, 2, 3]


@pytest.mark.parametrize(
    "error", [ValueError("a"), NotLeader("other", None, None, ""), LeadershipLost(7, "another cluster")]
)
async def test_errors_of_the_job_itself(autojump_clock: object, error: Exception) -> None:
    """While the leadership lasts, every error of a job reaches the caller, also one of another cluster."""

    async def fail(_: LeadershipScope) -> None:
        raise error

    async with running_scenario(size=1) as cluster:
        node = await cluster.elected()
        with pytest.raises(type(error)) as caught:
            await node.run_while_leading(fail)
        assert leaves(caught.value) == [error]


async def test_job_that_returns(autojump_clock: object) -> None:
    """A job that is done runs again only in the next leadership."""

    async def return_at_once(_: LeadershipScope) -> None:
        await trio.lowlevel.checkpoint()

    async with running_scenario(size=1) as cluster, trio.open_nursery() as nursery:
        node = await cluster.elected()
        runs = run_jobs(cluster, nursery, return_at_once)
        await trio.sleep(5)
        assert len(runs) == 1
        node._server.step_down("the test says so")
        await trio.sleep(5)
        assert len(runs) == 2
        nursery.cancel_scope.cancel()


async def test_leadership_of_a_closed_node(autojump_clock: object) -> None:
    """Closing a node ends its job, and every wait for a leadership."""
    async with running_scenario() as cluster:
        leader = await cluster.elected()
        follower = cluster.nodes[cluster.others(leader)[0]]

        async def wait_for(node: Node) -> None:
            with pytest.raises(trio.ClosedResourceError):
                await node.run_while_leading(sleep)

        async with trio.open_nursery() as nursery:
            nursery.start_soon(wait_for, leader)
            nursery.start_soon(wait_for, follower)
            await cluster.until(lambda: leader._server.jobs.running)
            await follower.aclose()
            await leader.aclose()
