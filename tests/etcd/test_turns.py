"""The order in which the gateway's requests go on."""

import pytest
import trio
import trio.testing

from trio_raft._etcd.turns import WORK_PER_TURN, Line, Turns

pytestmark = pytest.mark.real_clock


async def test_small_request_and_other_namespace_pass_a_queue_of_large_ones():
    turns, order = Turns(), []

    async def request(name, work, namespace):
        await turns.wait(work, namespace)
        order.append(name)

    async with trio.open_nursery() as nursery:
        for _ in range(100):
            nursery.start_soon(request, "import", WORK_PER_TURN, "blog")
        await trio.testing.wait_all_tasks_blocked()
        nursery.start_soon(request, "keepalive", 2100, "blog")
        nursery.start_soon(request, "large", WORK_PER_TURN, "shop")
        await trio.testing.wait_all_tasks_blocked()
        nursery.start_soon(turns.run)
        await trio.testing.wait_all_tasks_blocked()
        nursery.cancel_scope.cancel()
    assert len(order) == 102
    assert {"keepalive", "large"} <= set(order[:6])


async def test_namespaces_take_turns_in_a_line_and_a_cancelled_one_loses_no_place():
    line, order = Line(1), []

    async def request(namespace):
        async with line.place(namespace):
            order.append(namespace)

    await line.enter("")
    async with trio.open_nursery() as nursery:
        nursery.start_soon(request, "gone")
        await trio.testing.wait_all_tasks_blocked()
        nursery.cancel_scope.cancel()
    async with trio.open_nursery() as nursery:
        for namespace in ["blog"] * 3 + ["shop"] * 2:
            nursery.start_soon(request, namespace)
            await trio.testing.wait_all_tasks_blocked()
        line.leave()
    await request("last")
    assert order == ["blog", "shop", "blog", "shop", "blog", "last"]
