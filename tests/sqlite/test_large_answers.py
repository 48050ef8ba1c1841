"""A large answer is decoded outside every event loop, and converted in short calls into C (K1)."""

import asyncio
import itertools
import sys
import threading

import attrs
import msgpack
import pytest
import trio

import trio_raft
import trio_raft.aio
import trio_raft.store
import trio_raft.sync
from tests.support.scenario import running_scenario
from trio_raft import command, query
from trio_raft._calls.method_results import MethodResult, ResultCodec
from trio_raft._values import stepwise

MANY = 100


@attrs.frozen
class Order:
    number: int
    note: str


def orders(count):
    return [Order(number, "x" * 1000) for number in range(count)]


class Shop(trio_raft.ReplicatedSQLite):
    @query
    def export(self, count: int) -> list[Order]:
        return orders(count)

    @command
    def archive(self, count: int) -> list[Order]:
        return orders(count)


@pytest.fixture
def decoders(monkeypatch):
    """The threads that have decoded a result."""
    threads = []
    decoded = MethodResult.decoded

    def noting(result):
        threads.append(threading.current_thread())
        return decoded(result)

    monkeypatch.setattr(MethodResult, "decoded", noting)
    return threads


async def test_only_a_large_answer_is_decoded_in_a_thread(one_node, config, path, decoders):
    async with one_node(Shop(path)) as node, trio_raft.open_client(config.members, "test", Shop) as client:
        for caller in (node, client):
            assert orders(1) == await caller.query(Shop.export(1))
            assert orders(MANY) == await caller.query(Shop.export(MANY))
    assert [thread is threading.current_thread() for thread in decoders] == [True, False] * 2


async def test_only_a_large_result_is_decoded_in_a_thread(one_node, config, path, decoders):
    async with (
        one_node(Shop(path)) as node,
        node.session() as session,
        trio_raft.open_client(config.members, "test", Shop) as client,
    ):
        for count in (1, MANY):
            decoders.clear()
            for caller in (node, session, client):
                assert orders(count) == await caller.propose(Shop.archive(count))
            for ticket in (await node.submit(Shop.archive(count)), node.submit_nowait(Shop.archive(count))):
                assert orders(count) == await ticket.wait()
            assert orders(count) == await session.propose(Shop.archive(count), key=await session.new_key())
            assert [thread is threading.current_thread() for thread in decoders] == [count == 1] * 6


async def test_a_machine_beside_the_store_has_its_large_results_decoded_in_a_thread(config, decoders):
    class Guest(trio_raft.Replicated):
        @query
        def export(self, count: int) -> list[Order]:
            return orders(count)

        @command
        def archive(self, count: int) -> list[Order]:
            return orders(count)

    async with trio_raft.store.open_store(config, machine=Guest()) as store:
        for count in (1, MANY):
            assert orders(count) == await store.propose(Guest.archive(count))
            assert orders(count) == await store.query(Guest.export(count))
    assert [thread is threading.current_thread() for thread in decoders] == [True, True, False, False]


@pytest.mark.slow
async def test_a_large_result_outlasts_its_simulated_node(tmp_path, autojump_clock):
    numbers = itertools.count()
    async with running_scenario(machine=lambda: Shop(tmp_path / f"{next(numbers)}.db")) as cluster:
        node = await cluster.elected()
        ticket = await node.submit(Shop.archive(MANY))
        await node.wait_applied(ticket.index)
        await cluster.kill(node.node_id)
        with trio.fail_after(1):
            assert orders(MANY) == await ticket.wait()


def test_asyncio_decodes_on_neither_loop(config, path, decoders):
    async def main():
        async with trio_raft.aio.open_node(config, Shop(path)) as node:
            await node.propose(Shop.archive(1))
            assert orders(MANY) == await node.query(Shop.export(MANY))

    asyncio.run(main())
    [of_node, of_answer] = decoders
    assert of_answer not in (of_node, threading.current_thread())


def test_plain_python_does_not_decode_on_the_loop(config, path, decoders):
    with trio_raft.sync.open_node(config, Shop(path)) as node:
        node.query(Shop.export(1))
        assert orders(MANY) == node.query(Shop.export(MANY))
    [of_node, of_answer] = decoders
    assert of_answer is not of_node


def test_no_call_into_c_converts_a_whole_answer():
    machine = Shop(":memory:")
    machine.export(1)
    calls = []
    sys.setprofile(lambda frame, event, _: calls.append(frame.f_code.co_qualname) if event == "call" else None)
    try:
        machine.export(4000)
    finally:
        sys.setprofile(None)
    assert calls.count("_is_short_and_flat") > 4000
    assert calls.count("_Reader.read") > 50


@pytest.mark.parametrize(
    "plain",
    [[], {}, None, list(range(20_000)), {"rows": [[1, b"a", {None: (1.5,)}]] * 20_000, 1: "x" * 200_000}],
    ids=lambda plain: type(plain).__name__,
)
def test_steps_give_what_one_call_gives(plain):
    data = msgpack.packb(plain)
    assert data == stepwise.packed(plain)
    assert msgpack.unpackb(data, strict_map_key=False) == stepwise.unpacked(data)
    with pytest.raises(ValueError, match="more data"):
        stepwise.unpacked(data + b"\0")


@pytest.mark.parametrize(
    ("kind", "row", "odd_rows"),
    [
        (tuple[int, float, str | None], (1, 1.5, None), [(1, 2, "a"), (True, 1.5, "a"), (1, 1.5), [1, 1.5, "a"]]),
        (tuple, (1, "a"), [(), (2**64,), ("\ud800",), (b"a",), ([1],), None]),
        (dict[str, int], {"a": 1}, [{}, {1: 1}, {"a": None}, {"a": -(2**70)}]),
    ],
)
def test_many_rows_are_encoded_like_few(kind, row, odd_rows):
    codec = ResultCodec(list[kind], "it")
    for last in (row, *odd_rows):
        few = codec.prepare([row, last])
        many = codec.prepare([row] * 250 + [last])
        if isinstance(few, str):
            assert few == many
        else:
            [first, second] = msgpack.unpackb(few)
            assert msgpack.packb([first] * 250 + [second]) == many


def test_a_large_set_keeps_its_order():
    items = set(range(-15_000, 15_000))
    assert sorted(items, key=msgpack.packb) == stepwise.sorted_by_bytes(items)
