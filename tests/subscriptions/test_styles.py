"""Subscribers under asyncio and in plain threads, on a real node and its clients."""

import asyncio
import os
import signal
import threading
from contextlib import asynccontextmanager, contextmanager

import pytest
import trio

import trio_raft
from tests.aio.support import PATIENCE, config_of, on_asyncio
from tests.store.conftest import awaited_releases, prompt_founders
from tests.subscriptions.machines import Ledger, paid
from tests.support.ports import held_ports
from tests.sync.support import in_thread, plain_node
from trio_raft import State, aio, query

__all__ = ["awaited_releases", "prompt_founders"]

pytestmark = [pytest.mark.usefixtures("awaited_releases", "prompt_founders"), pytest.mark.real_clock]

both_sides = pytest.mark.parametrize("place", ["node", "client"])


class Accounts(Ledger):
    @query
    def of_all(self, accounts: list[str]) -> list[list[int]]:
        return [self.amounts(each) for each in accounts]

    @query
    def once_paid(self, account: str) -> list[int]:
        if account not in self.accounts:
            raise trio_raft.NotYet(account)
        return self.amounts(account)


async def until_waiters(node, exist):
    """On Trio.  No event says that a subscriber has begun or ceased to wait."""
    with trio.fail_after(PATIENCE):
        while bool(node._server.waiters) != exist:  # noqa: ASYNC110
            await trio.sleep(0.001)


# ---------------------------------------------------------------------------------------------- asyncio


@asynccontextmanager
async def on_loop(directory, place):
    """A node, and what subscribes."""
    with held_ports(1) as [port]:
        async with aio.open_node(config_of(directory, port), Accounts()) as node:
            await node.propose(Accounts.pay("a", 1))
            if place == "node":
                yield node, node
            else:
                async with aio.open_client(node.leader_address, "aio", Accounts) as client:
                    yield node, client


@both_sides
@on_asyncio
async def test_asyncio_gets_state_and_messages(tmp_path, place):
    """The query is taken at the call, and the messages cross together."""
    async with on_loop(tmp_path, place) as (node, side):
        accounts = ["a"]
        block = side.subscribe(Accounts.of_all(accounts), "a")
        accounts.append("b")
        async with block as updates:
            await node.propose(Accounts.pay_many("a", 5))
            assert [await anext(updates) for _ in range(2)] == [State([[1]]), *paid("a", 0)]
            assert list(updates._kept) == paid("a", 1, 2, 3, 4)
        with pytest.raises(trio.ClosedResourceError, match="block"):
            await anext(updates)
        with pytest.raises(ValueError, match="topics"):
            async with side.subscribe(Accounts.amounts("a")):
                pass


@both_sides
@on_asyncio
async def test_asyncio_cancel_skips_nothing(tmp_path, place):
    async with on_loop(tmp_path, place) as (node, side), side.subscribe(Accounts.amounts("a"), "a") as updates:
        assert await anext(updates) == State([1])
        for turns in range(8):
            reader = asyncio.create_task(anext(updates))
            await node.propose(Accounts.pay("a", turns))
            for _ in range(turns):
                await asyncio.sleep(0)
            reader.cancel()
            await asyncio.wait([reader])
            assert [await (anext(updates) if reader.cancelled() else reader)] == paid("a", turns)


@both_sides
@on_asyncio
async def test_asyncio_end_of_the_block_ends_a_wait(tmp_path, place):
    async with on_loop(tmp_path, place) as (node, side):
        async with side.subscribe(Accounts.amounts("a"), "a") as updates:
            await anext(updates)
            reader = asyncio.create_task(anext(updates))
            await node._call(until_waiters, node._inner, True)
        with pytest.raises(trio.ClosedResourceError):
            await reader
        await node._call(until_waiters, node._inner, False)


@both_sides
@on_asyncio
async def test_asyncio_close_ends_a_subscriber(tmp_path, place):
    """With an error, as on Trio, and not with a cancel."""

    async def follow(side):
        async with side.subscribe(Accounts.amounts("a"), "a") as updates:
            async for _ in updates:
                pass

    async with on_loop(tmp_path, place) as (node, side):
        follower = asyncio.create_task(follow(side))
        await node._call(until_waiters, node._inner, True)
    with pytest.raises(trio.ClosedResourceError):
        await follower


# ---------------------------------------------------------------------------------------------- plain threads


@contextmanager
def in_threads(directory, place):
    """A node, and what subscribes."""
    with plain_node(directory, Accounts()) as node:
        node.propose(Accounts.pay("a", 1))
        if place == "node":
            yield node, node
        else:
            with trio_raft.SyncClient(node.leader_address, "aio", Accounts) as client:
                yield node, client


def wait_for_waiters(node, *, exist):
    node._caller.ask(None, lambda: until_waiters(node._inner, exist))


@both_sides
def test_thread_gets_state_and_messages(tmp_path, place):
    """The query is taken at the call, and the messages cross together."""
    with in_threads(tmp_path, place) as (node, side):
        accounts = ["a"]
        block = side.subscribe(Accounts.of_all(accounts), "a", timeout=PATIENCE)
        accounts.append("b")
        with block as updates:
            node.propose(Accounts.pay_many("a", 5))
            assert [next(updates) for _ in range(2)] == [State([[1]]), *paid("a", 0)]
            assert list(updates._kept) == paid("a", 1, 2, 3, 4)
        with pytest.raises(trio.ClosedResourceError, match="block"):
            next(updates)
        with pytest.raises(ValueError, match="topics"), side.subscribe(Accounts.amounts("a")):
            pass
        with pytest.raises(ValueError, match="timeout"), side.subscribe(Accounts.amounts("a"), "a", timeout=-1):
            pass


@both_sides
def test_thread_that_polls_skips_nothing(tmp_path, place):
    """``timeout=0`` is shorter than any fetch, but the messages come."""

    def poll(updates):
        while True:
            try:
                return next(updates)
            except TimeoutError:
                node.barrier()

    with in_threads(tmp_path, place) as (node, side), side.subscribe(Accounts.amounts("a"), "a", timeout=0) as updates:
        assert next(updates) == State([1])
        for amount in range(3):
            with pytest.raises(TimeoutError) as raised:
                next(updates)
            assert not isinstance(raised.value, trio_raft.NoLeader)
            node.propose(Accounts.pay("a", amount))
            assert [in_thread(poll, updates).result(PATIENCE)] == paid("a", amount)


@both_sides
def test_timeout_bounds_the_first_state(tmp_path, place):
    with in_threads(tmp_path, place) as (node, side):
        with pytest.raises(TimeoutError), side.subscribe(Accounts.once_paid("b"), "b", timeout=0.02):
            pass
        wait_for_waiters(node, exist=False)


@pytest.mark.skipif(not hasattr(signal, "pthread_kill"), reason="needs signals for threads")
@both_sides
def test_ctrl_c_skips_nothing(tmp_path, place):
    def press_during_the_wait(updates):
        while not updates._turn.locked():
            node.barrier()
        signal.pthread_kill(threading.main_thread().ident, signal.SIGINT)

    with in_threads(tmp_path, place) as (node, side):
        with side.subscribe(Accounts.amounts("a"), "a", timeout=PATIENCE) as updates:
            next(updates)
            in_thread(press_during_the_wait, updates)
            with pytest.raises(KeyboardInterrupt):
                next(updates)
            node.propose(Accounts.pay("a", 2))
            assert [next(updates)] == paid("a", 2)


@both_sides
def test_end_of_the_block_ends_the_wait_of_a_thread(tmp_path, place):
    with in_threads(tmp_path, place) as (node, side):
        with side.subscribe(Accounts.amounts("a"), "a") as updates:
            next(updates)
            reader = in_thread(next, updates)
            wait_for_waiters(node, exist=True)
        with pytest.raises(trio.ClosedResourceError, match="block"):
            reader.result(PATIENCE)
        wait_for_waiters(node, exist=False)


@both_sides
def test_waiting_thread_holds_up_no_call_and_no_close(tmp_path, place):
    """So many calls in a row would let a ``SyncClient`` lend its connection, which nobody reads between them."""
    with in_threads(tmp_path, place) as (node, side), side.subscribe(Accounts.amounts("a"), "a") as updates:
        next(updates)
        reader = in_thread(next, updates)
        assert [side.query(Accounts.amounts("a"), timeout=PATIENCE) for _ in range(20)] == [[1]] * 20
        node.propose(Accounts.pay("a", 2))
        assert [reader.result(PATIENCE)] == paid("a", 2)
        reader = in_thread(next, updates)
        side.close()
        with pytest.raises(trio.ClosedResourceError):
            reader.result(PATIENCE)


def test_subscription_of_a_client_stays_with_its_process(tmp_path, monkeypatch):
    """A forked child has no copy of the client's thread, so it would wait for ever."""
    with in_threads(tmp_path, "client") as (_, client), client.subscribe(Accounts.amounts("a"), "a") as updates:
        next(updates)
        with monkeypatch.context() as in_child:
            in_child.setattr(os, "getpid", lambda: 0)
            with pytest.raises(RuntimeError, match="after the fork"):
                next(updates)


def test_busy_thread_gets_no_error_that_is_over(tmp_path, monkeypatch):
    monkeypatch.setattr("trio_raft._bridge.feed.ERROR_SECONDS", 0.01)
    calls, has_recovered = [], threading.Event()

    class Flaky(Ledger):
        @query
        def count(self) -> int:
            calls.append(None)
            if len(calls) == 2:
                raise trio_raft.Rejected("not now")
            if len(calls) == 3:
                has_recovered.set()
            return len(calls)

    with plain_node(tmp_path, Flaky()) as node, node.subscribe(Flaky.count(), "a", timeout=PATIENCE) as updates:
        with pytest.raises(trio_raft.Rejected):
            node.propose(Flaky.pay_and_fail("a", 1))
        assert has_recovered.wait(PATIENCE)
        assert [next(updates), next(updates)] == [State(1), State(3, after_gap=True)]
