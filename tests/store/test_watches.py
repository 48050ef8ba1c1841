"""Watches skip and repeat nothing, and say so when they cannot go on."""

import math
from types import SimpleNamespace
from typing import Any

import pytest
import trio

from tests.store.driving import SETTINGS, Driver, client_store, commit, one_store, put
from trio_raft import NoLeader
from trio_raft.store import (
    Add,
    Batch,
    Change,
    Delete,
    HistoryGone,
    Put,
    StoreMachine,
    Watch,
    use_store,
)
from trio_raft.store._format import commands_v1 as v1
from trio_raft.store._format.records import EXPIRED, PUT
from trio_raft.store._machine import apply as _machine
from trio_raft.store._machine import history as _history
from trio_raft.store._opening import _retry


@pytest.fixture
def short_history(monkeypatch):
    """Of about 60 changes."""
    monkeypatch.setattr(_history, "HISTORY_BYTES", 64 << 10)
    monkeypatch.setattr(_history, "BLOCK_BYTES", 2 << 10)


async def test_batches_and_resuming(raft_cluster):
    async with one_store(raft_cluster) as store:
        first = await store.commit([Put("w/a", 1), Put("x", 1)])
        watch = store.watch("w/")
        assert await anext(watch) == Batch(first, [Change("put", "w/a", 1)])
        second = await store.commit([Delete("w/a"), Add("w/n", 2), Put("x", 2), Put("w/t", 3, ttl=1)])
        changes = [Change("deleted", "w/a"), Change("put", "w/n", 2), Change("put", "w/t", 3)]
        assert await anext(watch) == Batch(second, changes)
        expired = await anext(watch)
        assert expired.changes == [Change("expired", "w/t")]
        resumed = store.watch("w/", after=first)
        assert [await anext(resumed), await anext(resumed)] == [Batch(second, changes), expired]
        async with store.lease() as lease:
            await store.put("w/l", 1, lease=lease)
        assert await store.get("w/l") is None
        assert [(await anext(watch)).changes[0].kind for _ in range(2)] == ["put", "expired"]
        assert (await anext(store.watch("none"))).changes == []


@pytest.mark.usefixtures("short_history")
async def test_a_quiet_watch_can_always_resume(raft_cluster):
    async with one_store(raft_cluster) as store, trio.open_nursery() as nursery:
        old = await store.put("other", 0)
        watch = store.watch("quiet", after=old)
        nursery.start_soon(anext, watch)
        for _ in range(50):
            await store.commit([Put(f"other {number}", 1) for number in range(4)])
            with trio.move_on_after(0.01) as waited:
                await anext(store.watch("quiet", after=watch.revision))
            assert waited.cancelled_caught
        with pytest.raises(HistoryGone):
            await anext(store.watch("quiet", after=old))
        await store.put("quiet", 1)


@pytest.mark.soak
async def test_the_first_batch_of_several_pages_is_one_state(raft_cluster, monkeypatch):
    monkeypatch.setattr(v1, "MAX_ITEMS", 10)

    async def write():
        for number in range(1, 39):
            await store.commit([Add("0000"), Add("0039"), Delete(f"{number:04}"), Put(f"3{number:03}", 0)])

    async with one_store(raft_cluster) as store, trio.open_nursery() as nursery:
        for start in range(0, 40, 10):
            await store.commit([Put(f"{number:04}", 0) for number in range(start, start + 10)])
        nursery.start_soon(write)
        watch = store.watch()
        items = {change.key: change.value for change in (await anext(watch)).changes}
        count = items["0000"]
        assert count > 0
        untouched = {f"{number:04}": 0 for number in [*range(count + 1, 40), *range(3001, 3001 + count)]}
        assert items == untouched | {"0000": count, "0039": count}
        assert (await anext(watch)).changes[0] == Change("put", "0000", count + 1)
        nursery.cancel_scope.cancel()


@pytest.mark.gate_cases(1)
@pytest.mark.usefixtures("short_history")
@pytest.mark.parametrize("written", ["w/000", "other"])
async def test_a_watch_begins_while_writers_replace_the_whole_history(raft_cluster, monkeypatch, written):
    async def write():
        while True:
            await store.commit([Add(written), Add("w/299"), Put("a", 1), Put("b", 1)])

    monkeypatch.setattr(v1, "MAX_ITEMS", 10)
    async with one_store(raft_cluster) as store, trio.open_nursery() as nursery:
        for start in range(0, 300, 10):
            before = await store.commit([Put(f"w/{number:03}", 0) for number in range(start, start + 10)])
        nursery.start_soon(write)
        watch = store.watch("w/")
        items = {change.key: change.value for change in (await anext(watch)).changes}
        assert (len(items), items["w/000"]) == (300, items["w/299"] * (written == "w/000"))
        assert (await anext(watch)).changes[-1] == Change("put", "w/299", items["w/299"] + 1)
        with pytest.raises(HistoryGone):
            await anext(store.watch("w/", after=before))
        nursery.cancel_scope.cancel()


@pytest.mark.usefixtures("short_history")
async def test_a_watch_begins_after_a_get_of_an_old_key(raft_cluster):
    async with one_store(raft_cluster) as store:
        await store.put("old", 1)
        for _ in range(3):
            await store.commit([Put(f"other {number}", 1) for number in range(50)])
        item, [listed] = await store.get("old"), (await store.list("old")).items
        revision = await store.put("old", 2)
        for each in (item, listed):
            assert await anext(store.watch("old", after=each.read_revision)) == Batch(
                revision, [Change("put", "old", 2)]
            )
        with pytest.raises(HistoryGone, match="read_revision"):
            await anext(store.watch("old", after=item.revision))


async def test_cancels_skip_nothing(raft_cluster):
    async def write():
        for _ in range(30):
            await store.add("n")

    async with one_store(raft_cluster) as store, trio.open_nursery() as nursery:
        watch, seen, attempt = store.watch(after=await store.put("n", 0)), [], 0
        nursery.start_soon(write)
        while len(seen) < 30:
            with trio.move_on_after((attempt := attempt + 1) % 12 * 0.0002):
                seen.append((await anext(watch)).changes[0].value)
        assert seen == list(range(1, 31))


@pytest.mark.gate_cases(1)
@pytest.mark.parametrize("is_member", [False, True])
async def test_a_watch_that_is_cut_off_says_so_and_goes_on(raft_cluster, is_member):
    async with raft_cluster(StoreMachine, SETTINGS) as cluster:
        await cluster.wait_leader()
        opening = use_store(cluster.nodes["n1"]) if is_member else client_store(cluster, "app")
        async with opening as store, client_store(cluster, "writer") as writer:
            watch = store.watch(after=await store.put("k", 0))
            cluster.partition(["n1" if is_member else "app"])
            with trio.fail_after(30), pytest.raises(NoLeader):
                await anext(watch)
            revision = await writer.put("k", 1)
            cluster.heal()
            assert await anext(watch) == Batch(revision, [Change("put", "k", 1)])


async def test_short_outages_of_a_member_do_not_add_up(autojump_clock):
    outages = iter(range(20))

    async def query(_):
        if next(outages, None) is None:
            return "a change"
        await trio.sleep(3600)
        raise NoLeader(3.0, "an election")

    async def wait_leader():
        await trio.sleep(1)
        return "n1"

    assert await _retry(SimpleNamespace(wait_leader=wait_leader), 10.0, math.inf, query, None) == "a change"


async def test_watches_of_many_lengths_miss_nothing(raft_cluster, monkeypatch):
    """The large commit wakes them all, and the machine forgets their lengths."""
    monkeypatch.setattr(_machine, "MAX_NOTIFIES", 10)
    async with one_store(raft_cluster) as store:
        position, seen = await store.put("other", 0), {}

        async def follow(prefix):
            seen[prefix] = (await anext(store.watch(prefix, after=position))).changes

        async with trio.open_nursery() as nursery:
            for prefix in ("a", "bb", "ccc"):
                nursery.start_soon(follow, prefix)
            for keys in (["a", "x", "y", "z"], ["bb"], ["ccc"]):
                await trio.sleep(1)
                await store.commit([Put(key, 1) for key in keys])
        assert seen == {key: [Change("put", key, 1)] for key in ("a", "bb", "ccc")}


def test_large_values_make_small_chunks_of_a_snapshot():
    driver = Driver()
    for number in range(4):
        driver.apply(commit(put(str(number), bytes(v1.VALUE_BYTES))))
    before = driver.machine
    assert max(map(len, before.snapshot())) < 2 * v1.VALUE_BYTES
    driver.restore(driver.saved())
    assert driver.machine == before


def test_a_mass_expiry_hides_at_once_and_removes_in_portions():
    driver = Driver()
    driver.apply(v1.StoreLeaseV1("lease", 5.0))
    for part in range(12):
        owner = {"ttl": 1.0} if part % 2 else {"lease": "lease"}
        position, *_ = driver.apply(commit(*(put(f"{part:02}/{number}", **owner) for number in range(1000))))
    position, *_ = driver.apply(commit(put("last")))
    driver.advance(60)
    assert driver.machine.query(v1.StoreUsageV1())[0] == 11_001
    assert driver.machine.query(v1.StoreGetV1("11/999")) == []
    _, following = driver.machine.query(v1.StoreListV1("", "", 1000))
    assert driver.machine.query(v1.StoreListV1("", following, 1000))[1:3] == ["", "last"]
    driver.apply(commit(put("11/999"), expect={"11/999": b""}))
    driver.restore(driver.saved())
    for _ in range(11):
        driver.advance(0.1)
    assert driver.machine.query(v1.StoreUsageV1())[0] == 2
    changes = []
    while len(answer := driver.machine.query(v1.StoreWatchV1("", position, wait=False))) > 1:
        position = answer[0]
        changes += zip(answer[1::3], answer[3::3], strict=True)
    assert len(changes) == len(set(changes)) == 12_001
    assert [kind for key, kind in changes if key == "11/999"] == [EXPIRED, PUT]


def test_a_release_removes_its_keys_in_a_revision_of_their_own():
    """Otherwise two lists with one revision would differ."""
    driver = Driver()
    driver.apply(v1.StoreLeaseV1("lease", 60.0))
    before, *_ = driver.apply(commit(put("k", lease="lease")))
    driver.apply(v1.StoreReleaseV1("lease", 60.0, was_used=True))
    after, _, *items = driver.machine.query(v1.StoreListV1("", "", 10))
    assert (items, after > before) == ([], True)
    assert driver.machine.query(v1.StoreWatchV1("", before, wait=False)) == [after, "k", after, EXPIRED]


@pytest.mark.real_clock
async def test_a_restore_between_two_pages_mixes_no_states():
    backup, later = Driver(), Driver()
    for driver in (backup, later):
        driver.apply(commit(*(put(f"a{number}") for number in range(1000))))
        driver.apply(commit(put("b")))
    later.apply(commit(put("a0", b"\2"), put("b", b"\2")))
    machines = [backup.machine, later.machine]

    class Restored:
        async def query(self, question):
            return (machines.pop() if machines else backup.machine).query(question)

    batch = await anext(Watch(Restored(), "", None, Any))
    assert {change.value for change in batch.changes} == {1}
