"""``assertRaises`` clears an error's frames.  Before Python 3.13, that ends each suspended task in its traceback."""

import unittest
from contextlib import AsyncExitStack, ExitStack

import pytest
import trio

import trio_raft
from tests.aio.support import PATIENCE, config_of, on_asyncio
from tests.support.ports import held_ports
from tests.sync.support import plain_node
from trio_raft import MethodFailed, Rejected, State, aio, command, query

raises = unittest.TestCase().assertRaises
both_sides = pytest.mark.parametrize("place", ["node", "client"])


class Cake(trio_raft.Replicated):
    guests: int = 1

    @command
    def invite(self, guests: int) -> None:
        if guests < 0:
            raise Rejected("too few")
        self.guests = guests

    @command
    def cause_gap(self) -> None:
        self.publish("cake", "withdrawn")
        raise Rejected("subscribers need a new state")

    @query
    def share(self) -> int:
        return 12 // self.guests


async def go_on_after_errors(package, directory, place):
    async with AsyncExitStack() as stack:
        [port] = stack.enter_context(held_ports(1))
        side = await stack.enter_async_context(package.open_node(config_of(directory, port), Cake()))
        session = await stack.enter_async_context(side.session())
        if place == "client":
            side = await stack.enter_async_context(package.open_client(f"127.0.0.1:{port}", "aio", Cake))
        updates = await stack.enter_async_context(side.subscribe(Cake.share(), "cake"))
        assert await anext(updates) == State(12)
        for caller in session, side:
            with raises(Rejected):
                await caller.propose(Cake.invite(-1))
            await caller.propose(Cake.invite(0))
        with raises(MethodFailed):
            await side.query(Cake.share())
        with raises(Rejected):
            await side.propose(Cake.cause_gap())
        with raises(MethodFailed):
            await anext(updates)
        await side.propose(Cake.invite(4))
        assert await anext(updates) == State(3, after_gap=True)


@both_sides
async def test_trio_goes_on(tmp_path, place):
    with trio.fail_after(PATIENCE):
        await go_on_after_errors(trio_raft, tmp_path, place)


@both_sides
@on_asyncio
async def test_asyncio_goes_on(tmp_path, place):
    await go_on_after_errors(aio, tmp_path, place)


@both_sides
def test_plain_python_goes_on(tmp_path, place):
    with plain_node(tmp_path, Cake()) as node, node.session() as session, ExitStack() as stack:
        node.wait_leader()
        side = node if place == "node" else stack.enter_context(trio_raft.SyncClient(node.leader_address, "aio", Cake))
        updates = stack.enter_context(side.subscribe(Cake.share(), "cake", timeout=PATIENCE))
        assert next(updates) == State(12)
        for caller in session, side:
            raises(Rejected, caller.propose, Cake.invite(-1))
            caller.propose(Cake.invite(0))
        raises(MethodFailed, side.query, Cake.share())
        raises(Rejected, side.propose, Cake.cause_gap())
        for _ in range(3):
            raises(MethodFailed, next, updates)
        side.propose(Cake.invite(4))
        try:
            update = next(updates)
        except MethodFailed:  # The feed reads one batch ahead.
            update = next(updates)
        assert update == State(3, after_gap=True)
