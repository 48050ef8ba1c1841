"""Small calls that begin together share a log entry or a query, and each still behaves as it does alone (X9)."""

import random
from contextlib import AsyncExitStack, suppress
from functools import partial

import attrs
import msgpack
import pytest
import trio
import trio.testing
from hypothesis import given
from hypothesis import strategies as st

from tests.store.driving import LARGE, MEDIUM, SETTINGS, Driver, client_store, commit_v2, one_store, put
from tests.store.test_outages import NO_LEADER_SECONDS, both_roles, fails_within, store_of_three
from trio_raft import NoLeader, OutcomeUnknown
from trio_raft.store import Add, Conflict, InvalidArgument, LeaseLost, Push, Put, StoreFull, StoreMachine, use_store
from trio_raft.store._format import commands_v2 as v2
from trio_raft.store._format.batches import batch_of, outcomes_in, pack_commit
from trio_raft.testing import Latency


async def together(*calls):
    """Begin all calls in one turn.  Returns the result or the error of each."""
    outcomes = [None] * len(calls)

    async def run(place, call):
        try:
            outcomes[place] = await call()
        except Exception as error:
            outcomes[place] = error

    async with trio.open_nursery() as nursery:
        for place, call in enumerate(calls):
            nursery.start_soon(run, place, call)
    return outcomes


async def warm_up(store):
    """A store batches its writes once it has seen that the cluster has format 2."""
    await store.put("ready", True)
    await trio.sleep(1)


async def in_a_batch(store, *calls):
    """As ``together``, but after a write that goes alone."""
    async with trio.open_nursery() as nursery:
        nursery.start_soon(together, partial(store.put, "alone", 1))
        await trio.lowlevel.checkpoint()
        await trio.lowlevel.checkpoint()
        await trio.lowlevel.checkpoint()
        return await together(*calls)


async def within(seconds, call, *arguments):
    with trio.move_on_after(seconds):
        await call(*arguments)


@both_roles
async def test_writes_of_one_turn_share_an_entry(raft_cluster, role):
    async with store_of_three(raft_cluster, role) as (cluster, store, _):
        await warm_up(store)
        first, before = (await store.list()).revision, cluster.leader().last_applied
        calls = [partial(store.put, f"key/{number}", number, ttl=60 if number % 2 else None) for number in range(30)]
        calls += [partial(store.add, "sum")] * 30 + [partial(store.push, "jobs", 1, delay=n % 2) for n in range(30)]
        outcomes = await together(*calls)
        assert cluster.leader().last_applied - before == 2  # The first write waits for no other.
        assert outcomes[:30] == [(await store.get(f"key/{number}")).revision for number in range(30)]
        assert sorted(outcomes[30:60]) == [*range(1, 31)]
        assert {job.id for job in (await store.list_jobs("jobs")).items} == set(outcomes[60:])
        watch = store.watch(after=first)
        assert [len((await anext(watch)).changes) for _ in range(60)] == [1] * 60


@pytest.mark.soak
@both_roles
async def test_each_write_has_its_own_refusal(raft_cluster, role):
    async with store_of_three(raft_cluster, role) as (_, store, _):
        await warm_up(store)
        async with store.lease() as ended:
            await store.set_quota(2500)
        outcomes = await in_a_batch(
            store,
            partial(store.put, "ready", 1, expect=None),
            partial(store.put, "late", 1, holding=ended),
            partial(store.add, "ready"),
            partial(store.put, "", 1),
            partial(store.put, "large", bytes(2500)),
            partial(store.commit, [Put("half", 1), Put("other half", 1, lease=ended)]),
            partial(store.delete, "absent"),
            *[partial(store.put, "once", 1, expect=None)] * 5,
        )
        kinds = [Conflict, LeaseLost, InvalidArgument, InvalidArgument, StoreFull, LeaseLost, bool]
        assert [type(outcome) for outcome in outcomes[:7]] == kinds
        assert str(outcomes[0]) == "the key 'ready' exists. Read it, and try again"
        assert sorted(type(outcome).__name__ for outcome in outcomes[7:]) == ["Conflict"] * 4 + ["str"]
        assert [item.key for item in (await store.list()).items] == ["alone", "once", "ready"]


async def test_a_batch_finishes_each_job_once(raft_cluster):
    async with one_store(raft_cluster) as store, AsyncExitStack() as blocks:
        await warm_up(store)
        await together(*[partial(store.push, "jobs", 1)] * 5)
        jobs = [await blocks.enter_async_context(store.take("jobs")) for _ in range(5)]
        outcomes = await in_a_batch(store, *(partial(store.commit, [Add("done")], finish=job) for job in jobs * 2))
        assert sorted(type(outcome).__name__ for outcome in outcomes) == ["LeaseLost"] * 5 + ["str"] * 5
        assert [job.is_finished for job in jobs] == [True] * 5
        assert ((await store.get("done")).value, (await store.usage()).jobs) == (5, 0)


@pytest.mark.soak
async def test_many_and_large_calls_are_split(raft_cluster):
    async with one_store(raft_cluster, LARGE) as store:
        await warm_up(store)
        values = [bytes([n % 256]) * (1 if n % 50 else 2900 if n % 100 else 500_000) for n in range(700)]
        await together(*(partial(store.put, str(n), value) for n, value in enumerate(values)))
        items = await together(*(partial(store.get, str(n)) for n in [*range(701), *[0] * 10]))
        assert [item and item.value for item in items] == [*values, None, *[values[0]] * 10]
        assert {item.read_revision for item in items if item} == {(await store.list()).revision}


async def test_a_batch_beyond_the_limits_of_the_members_falls_apart(raft_cluster):
    limits = attrs.evolve(SETTINGS.limits, max_command_bytes=4000)
    async with one_store(raft_cluster, attrs.evolve(SETTINGS, limits=limits)) as store:
        await warm_up(store)
        calls = [partial(store.put, str(n), bytes(2000)) for n in range(30)]
        refused, *revisions = await together(partial(store.put, "large", bytes(5000)), *calls)
        assert "max_command_bytes" in str(refused)
        assert [item.revision for item in await together(*(partial(store.get, str(n)) for n in range(30)))] == revisions


async def test_a_write_that_is_cancelled_at_once_is_not_applied(raft_cluster):
    async with one_store(raft_cluster) as store:
        await warm_up(store)
        await in_a_batch(store, *(partial(within, 60 * (n % 2), store.put, f"key/{n}", n) for n in range(10)))
        assert [item.value for item in (await store.list("key/")).items] == [1, 3, 5, 7, 9]


@pytest.mark.soak
@both_roles
async def test_a_write_that_is_cancelled_without_a_leader_is_not_applied(raft_cluster, role):
    async with store_of_three(raft_cluster, role) as (cluster, store, majority), trio.open_nursery() as nursery:
        await warm_up(store)
        await cluster.kill(*majority)
        await trio.sleep(3)
        for number in range(10):
            nursery.start_soon(within, 60 if number % 2 else 1, store.put, f"key/{number}", number)
        await trio.sleep(2)
        await cluster.restart(*majority)
        await trio.sleep(20)
        assert [item.value for item in (await store.list("key/")).items] == [1, 3, 5, 7, 9]


@pytest.mark.soak
@both_roles
@pytest.mark.parametrize("size", [1, pytest.param(10_000, marks=pytest.mark.soak)])
async def test_no_write_overtakes_a_cancelled_one(raft_cluster, role, size):
    """The batch is lost with the leader, and is sent again for the caller that still waits (X9)."""

    async def write_twice(key):
        await within(0.05, store.put, key, "first")
        await store.put(key, bytes(size))

    async with store_of_three(raft_cluster, role, MEDIUM) as (cluster, store, (leader, _)):
        await warm_up(store)
        for member in cluster.ids:
            cluster.partition([member])
        async with trio.open_nursery() as nursery:
            calls = [partial(write_twice, f"key/{n}") for n in range(10)]
            nursery.start_soon(in_a_batch, store, partial(store.add, "sum"), *calls)
            await trio.sleep(0.1)
            await cluster.kill(leader)
            cluster.heal()
        assert [item.value for item in (await store.list("key/")).items] == [bytes(size)] * 10
        assert (await store.get("sum")).value == 1


@pytest.mark.soak
@both_roles
@pytest.mark.parametrize("outcome_timeout", [3, 3600])
async def test_a_write_behind_a_cancelled_one_ends_in_time(raft_cluster, role, outcome_timeout):
    async with store_of_three(raft_cluster, role, outcome_timeout=outcome_timeout) as (cluster, store, _):
        await warm_up(store)
        for member in cluster.ids:
            cluster.partition([member])
        async with trio.open_nursery() as nursery:
            nursery.start_soon(in_a_batch, store, partial(store.add, "sum"), partial(within, 1, store.put, "key", 1))
            await trio.sleep(2)
            await fails_within(min(outcome_timeout * 1.05, NO_LEADER_SECONDS), NoLeader, store.put, "refused", 1)
            cluster.heal()
        await cluster.wait_leader()
        assert await store.get("refused") is None


@both_roles
async def test_each_caller_gets_the_error_of_its_batch(raft_cluster, role):
    async with store_of_three(raft_cluster, role, outcome_timeout=5) as (cluster, store, _):
        await warm_up(store)
        for member in cluster.ids:
            cluster.partition([member])
        errors = await together(*[partial(store.add, "sum")] * 5, *[partial(store.get, "sum")] * 5)
        assert [type(error) for error in errors] == [OutcomeUnknown] * 5 + [NoLeader] * 5
        assert len(set(map(id, errors))) == 10
        cluster.heal()


@both_roles
async def test_a_small_write_does_not_overtake_a_large_cancelled_one(raft_cluster, role):
    """A member decodes a large command in its turn."""
    async with store_of_three(raft_cluster, role, MEDIUM) as (_, store, _):
        await trio.sleep(2)
        for _ in range(3):
            async with trio.open_nursery() as nursery:
                nursery.start_soon(store.put, "key", bytes(40_000))
                await trio.testing.wait_all_tasks_blocked()
                nursery.cancel_scope.cancel()
            await store.put("key", "later")
            await trio.sleep(0.1)
            assert (await store.get("key")).value == "later"


@pytest.mark.soak
async def test_a_release_does_not_overtake_a_cancelled_write(raft_cluster):
    """The batch waits in the client behind large writes, which a release may overtake."""

    async def write_under_lock():
        async with other.lock("lock"):
            await other.put("key", "second holder")

    async with raft_cluster(StoreMachine, attrs.evolve(MEDIUM, link=Latency(0.02)), size=1) as cluster:
        async with client_store(cluster) as store, client_store(cluster) as other, trio.open_nursery() as nursery:
            await warm_up(store)
            async with store.lock("lock"):
                nursery.start_soon(write_under_lock)
                nursery.start_soon(together, *[partial(store.put, "large", bytes(1 << 20))] * 40)
                await trio.sleep(0.001)
                async with trio.open_nursery() as writes:
                    nursery.start_soon(store.put, "beside", 1)
                    writes.start_soon(within, 0.001, store.put, "key", "first holder")
        async with client_store(cluster) as store:
            assert (await store.get("key")).value == "second holder"


async def test_the_outcomes_of_a_batch_fit_into_a_small_frame(raft_cluster):
    async with one_store(raft_cluster) as store:
        await warm_up(store)
        pushes = await together(*[partial(store.commit, [Push("q", 1)] * 100)] * 45)
        assert {type(outcome) for outcome in pushes} == {str}
        stale = partial(store.commit, [], expect={"\0" * 70: pushes[0]})
        assert {type(outcome) for outcome in await together(*[stale] * 300)} == {Conflict}


async def test_leaving_a_store_lets_its_batches_finish(raft_cluster):
    async def call():
        outcomes.extend(await together(*[partial(store.add, "sum")] * 4, *[partial(store.get, "ready")] * 4))

    outcomes = []
    async with raft_cluster(StoreMachine, SETTINGS, size=1) as cluster, cluster.open_client() as client:
        async with trio.open_nursery() as nursery, use_store(client) as store:
            await warm_up(store)
            nursery.start_soon(call)
            await trio.sleep(0.00001)
        assert (sorted(outcomes[:4]), [item.value for item in outcomes[4:]]) == ([1, 2, 3, 4], [True] * 4)


async def test_closing_the_store_ends_its_batches(raft_cluster):
    async def write():
        errors.extend(await together(*[partial(store.add, "sum")] * 5))

    errors = []
    async with raft_cluster(StoreMachine, SETTINGS, size=1) as cluster, trio.open_nursery() as nursery:
        async with client_store(cluster) as store:
            await warm_up(store)
            cluster.pause("n1")
            nursery.start_soon(write)
            await trio.sleep(0.1)
        await trio.sleep(0.1)
        assert [type(error) for error in errors] == [OutcomeUnknown] * 5
        assert {type(error) for error in await together(*[partial(store.add, "sum")] * 5)} == {trio.ClosedResourceError}
        cluster.resume("n1")


@pytest.mark.soak
@pytest.mark.parametrize("seed", range(3))
async def test_writes_with_cancels_and_failovers_are_applied_once_and_in_order(raft_cluster, seed):
    draw, acknowledged = random.Random(seed), set()

    async def write(store, key):
        for number in range(25):
            with trio.move_on_after(draw.choice([0.0005, 0.002, 0.2, 60])), suppress(NoLeader):
                await store.put(key, number)
                acknowledged.add((key, number))

    async with raft_cluster(StoreMachine, attrs.evolve(MEDIUM, seed=seed)) as cluster, client_store(cluster) as store:
        await warm_up(store)
        first = (await store.list()).revision
        async with trio.open_nursery() as nursery:
            for number in range(12):
                nursery.start_soon(write, store, f"key/{number}")
            for _ in range(3):
                await trio.sleep(draw.uniform(0.002, 0.01))
                await cluster.kill(leader := (await cluster.wait_leader()).node_id)
                await cluster.restart(leader)
                await store.get("ready")
        last, applied = await store.put("last", 1), []
        async with use_store(await cluster.wait_leader()) as member:
            async for batch in member.watch(after=first):
                if batch.revision == last:
                    break
                applied += [(change.key, change.value) for change in batch.changes]
    assert len(applied) == len(set(applied))
    # In a failover, a cancelled write may follow the next one of its task (see ``Store``).
    in_order = [write for write in applied if write in acknowledged]
    assert sorted(in_order, key=lambda write: write[0]) == sorted(acknowledged)
    assert acknowledged


# ---------------------------------------------------------------------------------------------- the machine

_PARTS = st.sampled_from([None, True, -1, 0, 1, 2, 3, 4, 5, 1 << 63, 1.0, float("nan"), "", "k", b"", b"\1", {}, []])
_EXPECT = st.dictionaries(st.sampled_from(["", "k", b"k"]), _PARTS, max_size=1)
_CHANGES = st.lists(st.lists(_PARTS, max_size=5) | _PARTS, max_size=2)
_COMMITS = st.tuples(_CHANGES | _PARTS, _EXPECT | _PARTS, st.just("") | _PARTS, st.just("") | _PARTS)


@given(st.lists(_COMMITS | _PARTS, max_size=3).map(msgpack.packb) | _PARTS.map(msgpack.packb) | st.binary())
def test_no_batch_stops_the_machine(data):
    driver = Driver()
    with suppress(InvalidArgument):
        driver.apply(v2.StoreBatchV2(data))
    before = driver.machine.state_digest()
    driver.restore(driver.saved())
    assert driver.machine.state_digest() == before


@pytest.mark.parametrize(
    "second",
    [
        [[[0, b"key", b"\1", None, ""]], {}, "", ""],
        [[[0, "key", "text", None, ""]], {}, "", ""],
        [[[0, "key", b"\1", 5, ""]], {}, "", ""],
        [[[2, "key", True]], {}, "", ""],
        [[[6, "key"]], {}, "", ""],
        [[[]], {}, "", ""],
        [[], {"key": "text"}, "", ""],
        [[], {}, None, ""],
        [[], {}, "", 1],
        [[], {}, ""],
    ],
)
def test_a_malformed_batch_changes_nothing(second):
    driver = Driver()
    with pytest.raises(InvalidArgument, match="malformed"):
        driver.apply(batch_of([pack_commit(commit_v2(put("first"))), msgpack.packb(second)]))
    assert driver.machine.query(v2.StoreGetV2("first")) == []


def test_the_machine_checks_the_limits_of_a_batch_and_of_its_commits():
    driver, commit = Driver(), pack_commit(commit_v2(put("key")))
    for commits in ([commit] * 129, [pack_commit(commit_v2(put("key", bytes(13_000))))]):
        with pytest.raises(InvalidArgument, match="batch"):
            driver.apply(batch_of(commits))
    never_expires = msgpack.packb([[[0, "key", b"\1", float("nan"), ""]], {}, "", ""])
    refused, applied = outcomes_in(driver.apply(batch_of([never_expires, commit])))
    assert isinstance(refused, InvalidArgument)
    assert driver.machine.query(v2.StoreGetV2("key"))[1] == applied[0]
