"""An outage of the store is no outage of the program: ``fail_fast``, ``mirror(wait=)``, and timeouts."""

import copy
from contextlib import asynccontextmanager
from functools import partial

import pytest
import trio

from tests.store.driving import SETTINGS, client_store
from tests.store.test_background import Runs, lines
from tests.support.extent import extent
from trio_raft import ConfigurationError, NoLeader, OutcomeUnknown
from trio_raft._bridge.blocking import within
from trio_raft.store import InvalidArgument, Put, StoreMachine, use_store

pytestmark = pytest.mark.slow


@asynccontextmanager
async def stores(raft_cluster, size=1, *, fail_fast=True):
    """A cluster, the application's store, and that of another client."""
    async with (
        raft_cluster(StoreMachine, SETTINGS, size=size) as cluster,
        client_store(cluster) as other,
    ):
        await other.put("flags/dark", True)
        async with cluster.open_client("app") as client, use_store(client, fail_fast=fail_fast) as store:
            yield cluster, store, other


async def ending_of(call):
    """The error of the call, and how long it has taken."""
    began = trio.current_time()
    with pytest.raises((NoLeader, OutcomeUnknown, TimeoutError)) as caught:
        await call()
    return caught.value, trio.current_time() - began


async def enter(block):
    async with block:
        pass


def calls_of(store):
    return [
        partial(store.get, "a"),
        partial(store.put, "a", 1),
        partial(store.push, "mail", 1),
        partial(store.list),
        partial(store.delete_prefix, "a"),
        partial(anext, store.watch()),
        *(partial(enter, each) for each in (store.lock("a"), store.lease(), store.take("mail"), store.mirror())),
    ]


@pytest.mark.soak
async def test_calls_fail_at_once_in_a_known_outage_and_work_after_it(raft_cluster):
    async with stores(raft_cluster) as (cluster, store, other):
        await store.put("ready", True)
        await cluster.kill("n1")
        await trio.sleep(1.1)
        for call in calls_of(store):
            error, took = await ending_of(call)
            assert (type(error), took, "n1" in error.why) == (NoLeader, 0, True), call
        with pytest.raises(InvalidArgument):
            await store.put("", 1)
        await cluster.start()
        await trio.sleep(5)
        await store.put("b", 1)
        assert ([item.key for item in (await other.list()).items], (await other.usage()).jobs) == (
            ["b", "flags/dark", "ready"],
            0,
        )


async def test_a_program_that_starts_in_an_outage_waits_a_second_at_most(raft_cluster):
    async with raft_cluster(StoreMachine, SETTINGS, size=3) as cluster:
        await cluster.wait_leader()
        await cluster.kill("n1", "n2")
        await trio.sleep(3)  # The third member answers, but has no leader.
        async with cluster.open_client() as client, use_store(client, fail_fast=True) as store:
            error, took = await ending_of(partial(store.put, "a", 1))
            assert (type(error), round(took)) == (NoLeader, 1)


@pytest.mark.soak
@pytest.mark.parametrize("callers", [1, 3])
async def test_calls_that_wait_end_and_say_whether_they_may_have_written(raft_cluster, callers):
    """Several writes share a batch."""
    found = []

    async def note(name, call):
        error, _ = await ending_of(call)
        found.append((name, type(error)))

    async with stores(raft_cluster) as (cluster, store, other), other.lock("held"):
        await store.put("ready", True)
        await trio.sleep(0.1)
        with trio.fail_after(5):
            async with trio.open_nursery() as nursery:
                nursery.start_soon(note, "lock", partial(enter, store.lock("held")))
                await trio.sleep(0.1)
                cluster.partition(["n1"], ["app"], one_way=True)
                for _ in range(callers):
                    nursery.start_soon(note, "write", partial(store.add, "sum"))
                    nursery.start_soon(note, "read", partial(store.get, "sum"))
        cluster.heal()
        assert set(found) == {("lock", NoLeader), ("write", OutcomeUnknown), ("read", NoLeader)}
        assert (await other.get("sum")).value == callers


@pytest.mark.parametrize("fault", ["kill", pytest.param("transfer", marks=pytest.mark.soak)])
async def test_a_new_leader_fails_no_call(raft_cluster, fault):
    async with stores(raft_cluster, 3) as (cluster, store, _):
        await store.add("sum")
        await trio.sleep(1)
        leader = await cluster.wait_leader()
        await (cluster.kill(leader.node_id) if fault == "kill" else leader.transfer_leadership())
        for _ in range(30):
            await store.add("sum")
            await trio.sleep(0.1)
        assert (await store.get("sum")).value == 31


@pytest.mark.soak
async def test_the_background_outlasts_an_outage_that_fails_calls(raft_cluster, caplog):
    lead, report = Runs(1e6), Runs()
    async with (
        stores(raft_cluster) as (cluster, store, _),
        store.mirror() as keys,
        store.singleton("lead", lead, ttl=30),
        store.singleton("report", report, every=5, ttl=30),
        store.lock("mine", ttl=30) as lock,
    ):
        await trio.sleep(2)
        await cluster.kill("n1")
        await ending_of(partial(store.get, "a"))
        await trio.sleep(3)
        await cluster.start()
        await trio.sleep(4)
        await store.put("a", 1, holding=lock)
        assert (keys.is_current, lead.ends, len(report.starts), lines(caplog, "")) == (True, [], 2, [])


async def test_a_program_that_never_reached_the_store_stops_at_once(raft_cluster, caplog):
    async with raft_cluster(StoreMachine, SETTINGS, size=1) as cluster:
        await cluster.kill("n1")
        async with client_store(cluster) as store, store.worker("mail", Runs()), store.singleton("a", Runs(), every=1):
            await trio.sleep(2)
            began = trio.current_time()
        assert (trio.current_time() - began, "until they expire" in caplog.text) == (0, False)
        await cluster.start()


async def test_a_member_refuses_fail_fast(raft_cluster):
    async with raft_cluster(StoreMachine, SETTINGS, size=1) as cluster:
        with pytest.raises(ConfigurationError, match="fail_fast"):
            await enter(use_store(cluster.nodes["n1"], fail_fast=True))


# ---------------------------------------------------------------------------------------- mirrors


@pytest.mark.soak
@pytest.mark.parametrize(
    ("wait", "seconds", "fail_fast"),
    [
        (False, 0, False),
        (0.5, 0.5, True),
        ("1m", 1, False),
        *extent([], [(False, 0, True), (0.5, 0.5, False), ("1m", 1, True)]),
    ],
)
async def test_a_mirror_begins_in_an_outage_and_fills_later(raft_cluster, fail_fast, wait, seconds, caplog):
    async with stores(raft_cluster, fail_fast=fail_fast) as (cluster, store, _):
        await cluster.kill("n1")
        began = trio.current_time()
        async with store.mirror("flags/", wait=wait) as flags:
            assert trio.current_time() - began == pytest.approx(seconds, abs=0.05)
            assert (dict(flags), flags.is_current, flags.revision) == ({}, False, "")
            with pytest.raises(KeyError, match="not loaded"):
                flags["dark"]
            assert ["without its keys" in line for line in lines(caplog, "mirror")] == [True] * bool(wait)
            await trio.sleep(20)
            await cluster.start()
            await trio.sleep(4)
            assert (dict(flags), flags.is_current) == ({"dark": True}, True)


async def test_a_mirror_that_may_wait_a_moment_begins_with_its_keys(raft_cluster):
    async with stores(raft_cluster) as (_, store, _), store.mirror("flags/", wait=1) as flags:
        assert (dict(flags), flags.is_current) == ({"dark": True}, True)


@pytest.mark.gate_cases(2)
@pytest.mark.parametrize(("wait", "error"), [(-1, InvalidArgument), (None, TypeError), ("soon", TypeError)])
async def test_a_wrong_wait_raises_at_once(raft_cluster, wait, error):
    async with stores(raft_cluster) as (_, store, _):
        with pytest.raises(error, match="wait"):
            await enter(store.mirror(wait=wait))


# ---------------------------------------------------------------------------------------- the timeouts of plain Python


def timed(store, call, seconds=0.5):
    return partial(within, seconds, lambda: store.why_not_connected, call)


@pytest.mark.soak
@pytest.mark.parametrize("role", ["client", "member"])
async def test_a_timeout_is_a_no_leader_unless_a_write_may_have_left(raft_cluster, role):
    async with raft_cluster(StoreMachine, SETTINGS, size=3) as cluster:
        leader = await cluster.wait_leader()
        async with client_store(cluster) if role == "client" else use_store(leader) as store:
            await store.put("ready", True)
            await trio.sleep(1)
            await cluster.kill(*(each for each in cluster.ids if each != leader.node_id))
            sent, _ = await ending_of(timed(store, partial(store.put, "sent", 1), 3))
            unsent, _ = await ending_of(timed(store, partial(store.put, "unsent", 1)))
            read, _ = await ending_of(timed(store, partial(store.get, "a")))
            await cluster.start()
            await store.put("later", 1)
            assert await store.get("unsent") is None
    assert [(isinstance(each, TimeoutError), isinstance(each, NoLeader)) for each in (sent, unsent, read)] == [
        (True, False),
        (True, True),
        (True, True),
    ]
    assert "nothing was written" in str(unsent)
    assert (unsent.waited, bool(unsent.why), str(copy.copy(unsent))) == (0.5, True, str(unsent))


@pytest.mark.soak
async def test_a_timeout_between_the_steps_of_a_deletion_is_no_no_leader(raft_cluster):
    async def stall_after_one(command):
        if sent:
            await trio.sleep_forever()
        sent.append(command)
        return await propose(command)

    async with stores(raft_cluster, fail_fast=False) as (_, store, _):
        for part in range(11):
            await store.commit([Put(f"k/{part}/{number}", 1) for number in range(100)])
        sent, propose, store._calls._propose = [], store._calls._propose, stall_after_one
        error, _ = await ending_of(timed(store, partial(store.delete_prefix, "k/", atomic=False)))
    assert not isinstance(error, NoLeader)
