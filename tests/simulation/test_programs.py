"""Programs and web applications beside the members of a simulated cluster."""

from contextlib import suppress

import httpx2
import pytest
import trio
from starlette.applications import Starlette
from starlette.requests import Request
from starlette.responses import PlainTextResponse
from starlette.routing import Route

import trio_raft
from tests.simulation.simulated import Counter, simulated
from tests.support.extent import seeds
from trio_raft.testing import ClusterSettings, Latency, OwnStorage, run, running_cluster

Node = trio_raft.Node[Counter]


def adder(node: Node) -> Starlette:
    """A web application that adds one for each request, and answers with the sum."""

    async def add(_request: Request) -> PlainTextResponse:
        return PlainTextResponse(str(await node.propose(1)))

    async def fail(_request: Request) -> PlainTextResponse:
        raise ZeroDivisionError

    return Starlette(routes=[Route("/add", add), Route("/fail", fail)])


@simulated
async def test_program_runs_while_its_member_runs() -> None:
    """A program starts with each start of its member, and is cancelled when the member is killed."""
    runs: list[str] = []

    async def program(node: Node) -> None:
        runs.append(f"{node.node_id} begins")
        try:
            await trio.sleep_forever()
        finally:
            runs.append(f"{node.node_id} ends")

    async with running_cluster(Counter, size=1) as cluster:
        cluster.run_beside(program)
        await trio.sleep(1)
        assert runs == ["n1 begins"]
        await cluster.kill("n1")
        assert runs == ["n1 begins", "n1 ends"]
        await cluster.start("n1")
        await trio.sleep(1)
        assert runs == ["n1 begins", "n1 ends", "n1 begins"]


SLOW_LINKS = ClusterSettings(link=Latency(0.02, jitter=0.01))


async def keep_writing(node: Node, pause: float = 0.0) -> None:
    while True:
        with suppress(trio_raft.RaftError, trio.ClosedResourceError):
            await node.propose(1)
        await trio.sleep(pause)


@pytest.mark.soak
@simulated
async def test_program_that_keeps_writing() -> None:
    """The final check passes although a write is under way at every moment of the program (X1)."""
    async with running_cluster(Counter, SLOW_LINKS) as cluster:
        await cluster.wait_leader()
        cluster.run_beside(keep_writing)
        await cluster.kill("n2")


@pytest.mark.soak
@pytest.mark.parametrize("seed", seeds(1, 3))
def test_task_outside_the_block_keeps_writing(seed: int) -> None:
    """The final check cannot cancel it, and waits for a moment between two writes (X1)."""

    async def main() -> None:
        async with trio.open_nursery() as outside:
            async with running_cluster(Counter, SLOW_LINKS) as cluster:
                leader = await cluster.wait_leader()
                follower = next(node for node in cluster.nodes.values() if node is not leader)
                outside.start_soon(keep_writing, follower, 0.1)
            outside.cancel_scope.cancel()

    run(main, seed=seed)


@pytest.mark.gate_cases(2)
@pytest.mark.parametrize(
    ("options", "seed"),
    [({}, 7), ({"settings": SLOW_LINKS}, 7), ({"settings": ClusterSettings(seed=0)}, 0), ({"seed": 0}, 0)],
)
def test_cluster_takes_the_seed_of_the_run(options: dict, seed: int) -> None:
    """Unless it names one itself."""

    async def main() -> int | str:
        async with running_cluster(Counter, size=1, **options) as cluster:
            return cluster.seed

    assert run(main, seed=7) == seed


@pytest.mark.soak
@simulated
async def test_program_that_fails() -> None:
    """An error of a program fails the run, but not if its node has ended before."""

    async def program(node: Node) -> None:
        await node.wait_closed()
        raise ZeroDivisionError(node.node_id)

    async with running_cluster(Counter) as cluster:
        cluster.run_beside(program)
        for node in cluster.nodes.values():
            assert node is not None
            await node.aclose()

    async def program_with_mistake(node: Node) -> None:
        await trio.sleep(1)
        raise ZeroDivisionError(node.node_id)

    with pytest.raises(ZeroDivisionError, match="n1"):
        async with running_cluster(Counter, size=1) as cluster:
            cluster.run_beside(program_with_mistake)
            await trio.sleep(60)


@simulated
async def test_web_requests_reach_the_member_in_the_url() -> None:
    """Each member answers its own requests. A member that is killed breaks them off, and refuses new ones."""
    async with running_cluster(Counter) as cluster:
        web = cluster.serve_web(adder)
        await cluster.wait_leader()
        async with httpx2.AsyncClient(transport=httpx2.ASGITransport(web)) as http:
            answers = [(await http.get(f"http://{node_id}/add")).text for node_id in cluster.ids]
            assert answers == ["1", "2", "3"]
            with pytest.raises(ZeroDivisionError):
                await http.get("http://n1/fail")
            cluster.partition(["n1"])
            async with trio.open_nursery() as nursery:

                async def ask() -> None:
                    with pytest.raises(ConnectionResetError, match="n1 ended before it answered"):
                        await http.get("http://n1/add")

                nursery.start_soon(ask)
                await trio.sleep(0.1)
                await cluster.kill("n1")
            with pytest.raises(ConnectionRefusedError, match="n1 is down"):
                await http.get("http://n1/add")


@pytest.mark.soak
@simulated
async def test_web_request_outlives_its_client() -> None:
    """A paused member carries out a request when it goes on, although the client waits no longer."""
    async with running_cluster(Counter) as cluster:
        web = cluster.serve_web(adder)
        leader = await cluster.wait_leader()
        follower = next(node_id for node_id in cluster.ids if node_id != leader.node_id)
        async with httpx2.AsyncClient(transport=httpx2.ASGITransport(web)) as http:
            cluster.pause(follower)
            with trio.move_on_after(1) as patience:
                await http.get(f"http://{follower}/add")
            assert patience.cancelled_caught
            assert (await http.get(f"http://{leader.node_id}/add")).text == "1"
            cluster.resume()
            await cluster.until(lambda: leader.machine.total == 2, "the late request")


async def test_a_program_that_ends_a_few_seconds_after_the_block_is_not_cancelled(autojump_clock):
    ended = []

    async def program(node):
        await trio.sleep(6)
        ended.append(node.node_id)

    async with running_cluster(Counter) as cluster:
        await cluster.wait_leader()
        cluster.run_beside(program)
    assert sorted(ended) == ["n1", "n2", "n3"]


async def test_a_subclass_of_own_storage_makes_the_machines(autojump_clock):
    made = []

    class Recording(OwnStorage):
        def on_new_storage(self):
            make = super().on_new_storage()
            return lambda: made.append(machine := make()) or machine

    async with running_cluster(Recording(lambda _: Counter(), dict), size=1) as cluster:
        await cluster.restart("n1")
        assert any(cluster.machines["n1"] is each for each in made)
