"""The singletons of a process share one lease, and their locks behave as any other."""

import random
from contextlib import AsyncExitStack, asynccontextmanager, suppress

import attrs
import pytest
import trio

from tests.store.driving import SETTINGS, Driver, client_store, commit_v2, one_store, put, two_stores
from tests.store.test_background import Runs, lines
from tests.support import outcomes
from tests.support.extent import seeds
from tests.support.scenario import limits_with
from trio_raft import NotYet, Rejected
from trio_raft.store import Conflict, LeaseLost, StoreMachine, use_store
from trio_raft.store._format import commands_v1 as v1
from trio_raft.store._format import commands_v2 as v2
from trio_raft.store._format import commands_v4 as v4
from trio_raft.store._format.results import unpack_group_result
from trio_raft.store._machine import lock_groups
from trio_raft.sync import connect_store
from trio_raft.testing import MemoryStore

pytestmark = pytest.mark.slow

FOR_EVER = 1e6


@asynccontextmanager
async def singletons(store, function, count, **options):
    async with AsyncExitStack() as blocks:
        for number in range(count):
            await blocks.enter_async_context(store.singleton(f"tenant/{number}", function, **options))
        yield


async def waiting(store):
    return {lock.name: lock.waiting for lock in (await store.list_locks()).items}


# ---------------------------------------------------------------------------------------- through a store


@pytest.mark.soak
@pytest.mark.parametrize(
    "options",
    [
        {},
        pytest.param({"every": "1d"}, marks=pytest.mark.soak),
        pytest.param({"cron": "0 3 * * *"}, marks=pytest.mark.soak),
    ],
)
async def test_an_idle_process_has_one_lease_and_one_entry_for_each_renewal(raft_cluster, options):
    """Whether it holds its locks or waits for them (X16)."""
    function = Runs(0 if options else FOR_EVER)
    async with two_stores(raft_cluster) as (cluster, store, other):
        async with singletons(store, function, 40, **options), singletons(other, function, 40, **options):
            await trio.sleep(2)
            leader = await cluster.wait_leader()
            before = leader.commit_index
            await trio.sleep(10)
            assert leader.commit_index - before <= 2 * 4
            assert (await store.usage()).leases == 2
            assert await waiting(store) == {f"tenant/{number}": 1 for number in range(40)}
        assert ((await store.usage()).leases, await waiting(store)) == (0, {})


@pytest.mark.soak
async def test_each_ttl_has_its_lease(raft_cluster):
    short, long = Runs(FOR_EVER), Runs(FOR_EVER)
    async with two_stores(raft_cluster) as (cluster, store, _):
        async with store.singleton("short", short, ttl=5), store.singleton("long", long, ttl=60):
            await trio.sleep(1)
            cluster.partition(["app"])
            await trio.sleep(10)
            assert (short.ends, long.ends) == (["cancelled"], [])
            cluster.heal()


async def test_ending_one_lock_leaves_the_others_and_fences_its_writes(raft_cluster):
    first, second = Runs(FOR_EVER), Runs(FOR_EVER)
    async with two_stores(raft_cluster) as (_, store, other):
        async with store.singleton("first", first), store.singleton("second", second):
            await trio.sleep(1)
            old = first.lease
            await store.put("of first", 1, lease=old)
            await store.put("of second", 1, lease=second.lease)
            [holder] = await other.holders("first")
            assert holder.token == old.token
            await other.end_lock("first", old.token)
            with pytest.raises(LeaseLost):
                await other.put("key", 1, holding=old)
            await trio.sleep(1)
            assert (first.ends, second.ends) == (["cancelled"], [])
            assert first.lease.token > old.token
            assert [item.key for item in (await store.list()).items] == ["of second"]


@pytest.mark.soak
async def test_a_singleton_waits_in_one_line_with_plain_locks(raft_cluster):
    order = []

    async def lead(lock):
        order.append(("singleton", lock.token))

    async def take(name):
        async with other.lock("job") as lock:
            order.append((name, lock.token))
            await trio.sleep(3)

    async with two_stores(raft_cluster) as (_, store, other), trio.open_nursery() as nursery:
        for name in "first", "second":
            nursery.start_soon(take, name)
            await trio.sleep(0.5)
        async with store.singleton("job", lead), store.singleton("another", Runs(FOR_EVER)):
            await trio.sleep(0.5)
            await take("last")
    assert [name for name, _ in order[:4]] == ["first", "second", "singleton", "last"]
    assert sorted(order, key=lambda each: each[1]) == order


async def test_a_process_that_is_slow_to_take_a_lock_keeps_those_that_it_holds(raft_cluster):
    """Although both have one lease (X16)."""
    held, awaited = Runs(FOR_EVER), Runs(FOR_EVER)
    async with two_stores(raft_cluster) as (cluster, store, other), AsyncExitStack() as blocks:
        async with other.lock("awaited"):
            await blocks.enter_async_context(store.singleton("held", held, ttl=60))
            await blocks.enter_async_context(store.singleton("awaited", awaited, ttl=60))
            await trio.sleep(1)
            cluster.partition(["app"])
        with trio.fail_after(4):
            async with other.lock("awaited"):
                assert len(await other.holders("held")) == 1
        cluster.heal()
        await trio.sleep(8)
        assert (len(held.starts), held.ends, len(awaited.starts)) == (1, [], 1)


async def test_dead_processes_in_a_line_cost_no_more_time_than_two(raft_cluster):
    async with raft_cluster(StoreMachine, SETTINGS, size=1) as cluster, AsyncExitStack() as blocks:
        store = await blocks.enter_async_context(client_store(cluster))
        names = [f"dead{number}" for number in range(5)]
        stores = [await blocks.enter_async_context(client_store(cluster, name)) for name in names]
        async with store.lock("job"):
            for dead in stores:
                await blocks.enter_async_context(dead.singleton("job", Runs(FOR_EVER), ttl=600))
            await trio.sleep(1)
            cluster.partition(names)
        with trio.fail_after(7):
            async with store.lock("job"):
                cluster.heal()


async def test_leaving_a_block_frees_its_lock_at_once(raft_cluster):
    async with two_stores(raft_cluster) as (_, store, other), store.singleton("stays", Runs(FOR_EVER)):
        for _ in range(3):
            async with store.singleton("job", Runs(FOR_EVER)):
                await trio.sleep(0.5)
            async with other.lock("job", wait=False):
                pass


@pytest.mark.soak
async def test_each_of_a_hundred_blocks_in_a_row_frees_its_lock_before_it_ends(raft_cluster):
    async with two_stores(raft_cluster) as (cluster, store, other):
        cluster.network.set_delay("app", "n1", 0.02)
        blocks = {name: store.singleton(name, Runs(), every="1d") for name in map(str, range(100))}
        for block in blocks.values():
            await block.__aenter__()
        await trio.sleep(3)
        for name, block in reversed(blocks.items()):
            await block.__aexit__(None, None, None)
            assert await other.holders(name) == ()


async def test_many_blocks_end_quickly_in_an_outage(raft_cluster):
    async with two_stores(raft_cluster) as (cluster, store, _):
        async with singletons(store, Runs(), 50, every="1d"):
            await trio.sleep(2)
            cluster.partition(["app"])
            began = trio.current_time()
        assert trio.current_time() - began <= 2.1
        cluster.heal()


async def test_without_room_for_a_place_a_singleton_takes_a_lease_of_its_own(raft_cluster, monkeypatch, caplog):
    monkeypatch.setattr(lock_groups, "MAX_PLACES", 3)
    function = Runs()
    async with one_store(raft_cluster) as store, singletons(store, function, 5, every=5):
        await trio.sleep(7)
        assert (len(function.starts), (await store.usage()).leases, lines(caplog, "singleton")) == (10, 3, [])


async def test_a_lock_with_another_limit_is_reported(raft_cluster, caplog):
    function = Runs(FOR_EVER)
    async with two_stores(raft_cluster) as (_, store, other), AsyncExitStack() as blocks:
        async with other.lock("job", limit=2):
            await blocks.enter_async_context(store.singleton("job", function))
            await trio.sleep(1)
        assert "has the limit 2, not 1" in lines(caplog, "singleton")[0]
        await trio.sleep(6)
        assert len(function.starts) == 1


async def test_a_small_limit_on_commands_takes_more_of_them(raft_cluster):
    function = Runs(FOR_EVER)
    settings = attrs.evolve(SETTINGS, limits=limits_with(max_command_bytes=1024))
    async with two_stores_with(raft_cluster, settings) as (store, other), AsyncExitStack() as blocks:
        async with trio.open_nursery() as nursery:
            for number in range(30):
                nursery.start_soon(blocks.enter_async_context, store.singleton(f"{number:0200}", function))
        await trio.sleep(2)
        assert (len(function.starts), (await other.usage()).leases) == (30, 1)


@pytest.mark.soak
@pytest.mark.parametrize(("namespace", "limit"), [("n" * 63, 16384), (None, 1024)])
async def test_a_name_that_is_refused_costs_no_other_singleton_its_lock(raft_cluster, caplog, namespace, limit):
    earlier, later, refused = Runs(FOR_EVER), Runs(FOR_EVER), Runs(FOR_EVER)
    settings = attrs.evolve(SETTINGS, limits=limits_with(max_command_bytes=limit))
    async with raft_cluster(StoreMachine, settings, size=1) as cluster, cluster.open_client() as client:
        async with use_store(client, namespace=namespace) as store, store.singleton("earlier", earlier):
            await trio.sleep(1)
            async with store.singleton("x" * 1000, refused), store.singleton("later", later):
                await trio.sleep(15)
                assert [len(each.starts) for each in (earlier, later, refused)] == [1, 1, 0]
                assert (earlier.ends, (await store.usage()).leases) == ([], 1)
                assert ["xxx" in line for line in lines(caplog, "singleton")] == [True]


@asynccontextmanager
async def two_stores_with(raft_cluster, settings):
    async with raft_cluster(StoreMachine, settings, size=1) as cluster:
        async with client_store(cluster) as store, client_store(cluster) as other:
            yield store, other


async def test_a_namespace_has_its_own_group_and_a_block_ends_it(raft_cluster):
    function = Runs(FOR_EVER)
    async with raft_cluster(StoreMachine, SETTINGS, size=1) as cluster, client_store(cluster) as operator:
        async with cluster.open_client() as client, use_store(client, namespace="n" * 63) as store:
            async with singletons(store, function, 3, every=100):
                await trio.sleep(1)
                await store.put("key", 1, holding=function.lease)
                assert set(await waiting(operator)) == {f"{'n' * 63}/tenant/{number}" for number in range(3)}
                assert await operator.block_namespace("n" * 63, end_leases=True) == 1
                await trio.sleep(1)
                assert function.ends == ["cancelled"] * 3


@pytest.mark.real_clock
def test_the_fixture_ends_one_lock_of_several():
    runs = []
    with MemoryStore() as memory, connect_store() as store:
        with store.singleton("a", runs.append, every="1h"), store.singleton("b", runs.append, every="1h"):
            memory.advance("30m")
            tokens = [holder.token for name in "ab" for holder in memory.holders(name)]
            memory.end_lease("a")
            memory.advance("1d")
            [a], [b] = memory.holders("a"), memory.holders("b")
    assert (a.token > tokens[0], b.token, len(runs)) == (True, tokens[1], 50)


# ---------------------------------------------------------------------------------------- the machine


def command(lease, sequence, *, entered=(), left=(), number=0, seen=0, ttl=10.0):
    return v4.StoreLockGroupV4(lease, ttl, b"\xc0", number, sequence, seen, [*left], [*entered])


def test_a_late_command_cannot_undo_a_later_one():
    driver = Driver()
    driver.apply(command("g", 1, entered="a"))
    result = unpack_group_result(driver.apply(command("g", 3, left="a", entered="a")), "")
    with pytest.raises(Conflict):
        driver.apply(command("g", 2, left="a"))
    driver.advance(11)
    driver.apply(command("g", 1, entered="a"))
    with pytest.raises(LeaseLost):
        driver.apply(command("g", 4, number=result.number))


def test_news_is_repeated_until_it_is_seen_and_comes_in_pages():
    driver, names = Driver(), [f"{number:0100}" for number in range(500)]
    first = unpack_group_result(driver.apply(command("g", 1, entered=names)), "")
    result = unpack_group_result(driver.apply(command("g", 2)), "")
    assert first.news == result.news
    told = list(result.news)
    for sequence in range(3, 6):
        result = unpack_group_result(driver.apply(command("g", sequence, seen=result.seen)), "")
        told += result.news
    assert [each.name for each in told] == names
    with pytest.raises(NotYet):
        driver.machine.query(v4.StoreGroupNewsV4("g", result.seen))


@pytest.mark.parametrize("seed", seeds(1, 15))
def test_any_commands_leave_a_state_that_a_snapshot_keeps(seed):
    """Also commands that name a group or a shared lease where a caller of this library never would."""
    draw, driver, restored = random.Random(seed), Driver(), Driver()
    for sequence in range(1, 250):
        known = [*driver.machine._state.leases.by_id, "none"]
        group, lease, name = draw.choice("ghij"), draw.choice(known), draw.choice("abc")
        holders = driver.machine._state.leases.holders(name)
        changes = {"entered": draw.sample("abc", draw.randrange(3)), "left": draw.sample("abc", draw.randrange(2))}
        step = draw.choice(
            [
                *[command(group, sequence, **changes, seen=draw.randrange(sequence), ttl=draw.choice([5.0, 30.0]))] * 6,
                command(lease, sequence, **changes),
                v2.StoreLockV2(f"own{sequence}", 10.0, name, draw.choice([1, 1, 2]), b"\xc0", True),
                v1.StoreRenewV1(lease),
                v2.StoreReleaseV2(lease, 5.0, outcomes.UNUSED, b""),
                v2.StoreEndLockV2(name, holders[0].token if holders else bytes(16)),
                commit_v2(put(name, lease=lease), holding=lease),
            ]
        )
        seconds, term = draw.choice([0, 0, 0.5, 3.5]), driver.term + (draw.random() < 0.03)
        results = []
        for each in driver, restored:
            each.term = term
            each.advance(seconds)
            with suppress(Rejected):
                results.append(each.apply(step))
        assert results in ([], results[:1] * 2)
        assert driver.machine == restored.machine
        leases = driver.machine._state.leases
        assert leases.waiters == sum(len(line.waiting) for line in leases.lines.values())
        assert all(line.holders for line in leases.lines.values())
        restored.restore(restored.saved())
    for _ in range(3):
        driver.advance(31)
    state = driver.machine._state
    assert (state.leases.by_id, state.leases.lines, state.groups.by_id, state.groups._places) == ({}, {}, {}, 0)
