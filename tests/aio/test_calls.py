"""The calls of ``trio_raft.aio``, and the life of its nodes and clients."""

import asyncio
import gc
import inspect
import os
import threading
import time

import pytest
import trio

import trio_raft
from tests.aio.support import (
    STEADY,
    Board,
    assert_no_thread_is_left,
    client_of,
    cluster,
    commands_of,
    config_of,
    on_asyncio,
)
from tests.support.ports import held_ports
from trio_raft import aio


def parameters(function):
    return [(each.name, each.kind, each.default) for each in inspect.signature(function).parameters.values()]


@pytest.mark.parametrize(
    ("name", "left_out"),
    [("Node", {"machine"}), ("Client", {"end_session"}), ("LeadershipScope", {"lost"})],
)
def test_same_calls_as_on_trio(name, left_out):
    ours, theirs = getattr(aio, name), getattr(trio_raft, name)
    public = {each for each in dir(theirs) if not each.startswith("_")} - left_out
    assert {each for each in dir(ours) if not each.startswith("_")} == public
    for each in public:
        one, other = getattr(ours, each), getattr(theirs, each)
        assert isinstance(one, property) == isinstance(other, property), each
        if not isinstance(one, property):
            assert parameters(one) == parameters(other), each
            assert inspect.iscoroutinefunction(one) == inspect.iscoroutinefunction(other), each


@on_asyncio
async def test_writes_and_reads(tmp_path):
    async with cluster(tmp_path) as [node]:
        changes = node.changes()
        assert await node.propose("a") == 1
        ticket = await node.submit("b")
        assert (await ticket.wait(), ticket.settled, ticket.index) == (2, True, node.commit_index)
        assert await node.submit_nowait("c").wait() == 3
        assert [(await anext(changes)).command for _ in range(3)] == ["a", "b", "c"]
        with pytest.raises(trio_raft.Rejected, match="it is refused"):
            await node.propose("refused")
        assert await node.read(lambda board: len(board.commands), consistency="lease") == 3
        assert await asyncio.gather(node.query("d"), node.propose("d")) == [4, 4]
        await node.wait_applied(await node.read_index())
        await node.wait_for(lambda inner: "d" in inner.machine.commands)
        assert (await node.snapshot()).size > 0
        assert await node.verify_leader() == node.leader == node.node_id == "n1"
        assert node.statistics().last_applied == node.last_applied
        assert repr(node) == f"<trio_raft.aio.Node n1: leader in term {node.term}>"


@pytest.mark.parametrize("opening", [client_of, aio.Node.session])
@on_asyncio
async def test_keys(tmp_path, opening):
    async with cluster(tmp_path) as [node], opening(node) as caller:
        key = await caller.new_key(lifetime=60)
        assert [await caller.propose("a", key=key) for _ in range(2)] == [1, 1]
        await caller.release_key(key)
        with pytest.raises(trio_raft.SessionExpired):
            await caller.propose("a", key=key)
        assert await caller.propose("b") == 2


@on_asyncio
async def test_each_task_gets_its_own_outcome(tmp_path):
    async with cluster(tmp_path) as [node], client_of(node) as client:
        texts = list(map(str, range(300)))
        outcomes = await asyncio.gather(*map(client.query, texts), *map(client.propose, texts))
        commands = await commands_of(node)
        assert outcomes == [commands.index(text) + 1 for text in texts] * 2
        assert client.why_not_connected == ""


@on_asyncio
async def test_members(tmp_path):
    with held_ports(2) as ports:
        second, third = (f"127.0.0.1:{port}" for port in ports)
        async with cluster(tmp_path, timeouts=STEADY) as [node]:
            first = node.leader_address

            async def serve(name, address):
                config = config_of(tmp_path, None, name, address=address, join=[first], timeouts=STEADY)
                with pytest.raises(trio_raft.Removed):
                    async with aio.open_node(config, Board()):
                        await asyncio.Event().wait()

            servers = asyncio.gather(serve("n2", second), serve("n3", third))
            await node.add_member("n2", second, voter=False)
            await node.change_members({"n1": first, "n2": second})
            assert node.members["n2"].role == "voter"
            await node.replace_member("n2", "n3", third)
            await node.remove_member("n3")
            assert list(node.members) == ["n1"]
            await servers


@on_asyncio
async def test_close_ends_waits(tmp_path):
    """The calls of other tasks end with the node, and later ones at once."""
    async with cluster(tmp_path) as [node]:

        async def watch():
            with node.events() as events:
                began.set()
                return [event async for event in events], events.dropped

        async def in_session():
            async with node.session():
                await asyncio.Event().wait()

        began = asyncio.Event()
        waits = asyncio.gather(node.query("never"), anext(node.changes()), in_session(), return_exceptions=True)
        watching, closed = asyncio.create_task(watch()), asyncio.create_task(node.wait_closed())
        await began.wait()
        await node.barrier()
    query, change, session = await waits
    assert isinstance(query, trio.ClosedResourceError)
    assert isinstance(change, trio.ClosedResourceError | StopAsyncIteration)
    assert isinstance(session, trio.ClosedResourceError)
    assert (await watching)[1] == 0
    await closed
    await node.aclose()
    with pytest.raises(trio.ClosedResourceError):
        await node.propose("late")


@on_asyncio
async def test_aclose_lets_the_block_go_on(tmp_path):
    async with cluster(tmp_path) as [node]:
        await node.aclose()
        await node.wait_closed()
        with pytest.raises(trio.ClosedResourceError):
            await node.propose("late")


@on_asyncio
async def test_errors_are_raised_unchanged(tmp_path):
    with pytest.raises(trio_raft.ConfigurationError, match="must name a member"):
        async with aio.open_client([], "aio", Board):
            pass
    mine = KeyError("mine")
    with pytest.raises(KeyError) as caught:
        async with cluster(tmp_path) as [node], client_of(node), node.session(), node.leadership():
            raise mine
    assert caught.value is mine


@on_asyncio
async def test_crash_cancels_the_block(tmp_path):
    with pytest.raises(trio_raft.StateMachineError):
        async with cluster(tmp_path) as [node]:
            node.submit_nowait("crash")
            await asyncio.Event().wait()


@pytest.mark.slow
@on_asyncio
async def test_blocked_loop_costs_no_leadership(tmp_path):
    async with cluster(tmp_path, 3) as nodes, nodes[0].leadership() as leadership:
        term = nodes[0].term
        time.sleep(3 * max(STEADY.heartbeat_timeout, STEADY.election_timeout))  # noqa: ASYNC251
        leadership.check()
        assert await nodes[1].propose("a") == 1
        assert [node.term for node in nodes] == [term] * 3


@pytest.mark.skipif(not os.path.isdir("/proc/self/fd"), reason="needs /proc")
@on_asyncio
async def test_nothing_is_left(tmp_path):
    gc.collect()
    threads, descriptors = set(threading.enumerate()), set(os.listdir("/proc/self/fd"))
    async with cluster(tmp_path) as [node], client_of(node) as client:
        await client.propose("a")
    assert_no_thread_is_left(threads)
    assert set(os.listdir("/proc/self/fd")) <= descriptors


@on_asyncio
async def test_another_loop_is_refused(tmp_path):
    async with cluster(tmp_path) as [node]:
        with pytest.raises(RuntimeError, match="belongs to the event loop that opened it"):
            await asyncio.to_thread(asyncio.run, node.propose("a"))


@on_asyncio
async def test_trio_functions_name_this_module(tmp_path):
    config = config_of(tmp_path, 1)
    for opening in (trio_raft.open_node(config, Board()), trio_raft.open_client("127.0.0.1:1", "aio", Board)):
        with pytest.raises(RuntimeError, match=r"use trio_raft\.aio\.open_"):
            async with opening:
                pass
    with pytest.raises(RuntimeError, match=r"use trio_raft\.aio\.open_node"):
        await trio_raft.serve_node(config, Board())


@on_asyncio
async def test_a_write_waits_in_a_pause(tmp_path):
    async with cluster(tmp_path) as [node]:
        index = await node.pause_writes()
        assert node.writes_paused
        write = asyncio.create_task(node.propose("a"))
        assert await node.pause_writes() == index
        assert await commands_of(node) == []
        assert not write.done()
        await node.resume_writes()
        assert not node.writes_paused
        assert await write == 1
