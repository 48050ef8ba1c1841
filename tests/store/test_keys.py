"""Counters that expire, deleting by prefix, and the quota at the change of format."""

import pytest
import trio

from tests.store.driving import MEDIUM, Driver, commit, commit_v2, one_store, put, two_stores
from trio_raft.store import Add, Change, InvalidArgument, LeaseLost, Put, StoreFull
from trio_raft.store._format import commands_v1 as v1
from trio_raft.store._format import commands_v2 as v2
from trio_raft.store._machine import apply as _machine


async def test_add_sets_a_ttl_only_on_a_key_that_it_creates(raft_cluster):
    async with one_store(raft_cluster) as store:
        await store.put("for ever", 1)
        sums = []
        for _ in range(4):
            await store.commit([Add("for ever", ttl=1), Add("twice", ttl=1), Add("twice", ttl=1000)])
            sums.append(await store.add("rate", ttl=10))
            await trio.sleep(6)
        assert sums == [1, 2, 1, 2]
        assert [(item.key, item.value) for item in (await store.list()).items] == [("for ever", 5)]


async def test_delete_prefix_is_one_revision(raft_cluster):
    async with one_store(raft_cluster) as store:
        await store.put("p/expired", 1, ttl=0.1)
        await trio.sleep(1)
        watch = store.watch(after=await store.commit([Put(key, 1) for key in ("p", "p/", "p/1", "p/😀", "p0")]))
        assert [await store.delete_prefix("p/") for _ in range(2)] == [3, 0]
        assert (await anext(watch)).changes == [Change("deleted", key) for key in ("p/", "p/1", "p/😀")]
        assert [item.key for item in (await store.list()).items] == ["p", "p0"]


async def test_delete_prefix_takes_steps_only_if_it_may(raft_cluster):
    async with one_store(raft_cluster, MEDIUM) as store:
        for part in "ab":
            await store.commit([Put(f"p/{part}/{number}", 1) for number in range(1000)])
        await store.commit([Put("p/b/one more", 1), Put("q", 1)])
        with pytest.raises(InvalidArgument, match="atomic=False"):
            await store.delete_prefix("p/b/")
        assert (await store.usage()).keys == 2002
        assert [await store.delete_prefix("p/a/"), await store.delete_prefix("p/", atomic=False)] == [1000, 1001]
        assert [item.key for item in (await store.list()).items] == ["q"]


async def test_an_error_between_steps_says_how_many_keys_are_gone(raft_cluster, monkeypatch):
    async def end_lock():
        await anext(other.watch("p/", after=revision))
        await other.end_lock("lock", lock.token)

    monkeypatch.setattr(_machine, "MAX_ITEMS", 2)
    async with two_stores(raft_cluster) as (_, store, other), trio.open_nursery() as nursery:
        revision = await store.commit([Put(f"p/{number}", 1) for number in range(100)])
        with pytest.raises(LeaseLost) as caught:
            async with store.lock("lock") as lock:
                nursery.start_soon(end_lock)
                await store.delete_prefix("p/", atomic=False, holding=lock)
        left = (await store.usage()).keys
        assert 0 < left < 100
        assert caught.value.__notes__[0].startswith(f"{100 - left} keys were deleted")


def test_expired_keys_do_not_count_towards_the_limit_of_delete_prefix(monkeypatch):
    monkeypatch.setattr(_machine, "MAX_ITEMS", 2)
    monkeypatch.setattr(_machine, "MAX_SCANNED_KEYS", 6)
    driver = Driver()
    driver.apply(commit(put("p/0"), *(put(f"p/{number}", ttl=1.0) for number in range(1, 12)), put("p/x")))
    driver.advance(2)
    with pytest.raises(InvalidArgument, match="expired"):  # Too many to look at.
        driver.apply(v2.StoreDeletePrefixV2("p/", "", atomic=True, holding=""))
    for _ in range(3):
        driver.advance(0.1)
    assert driver.apply(v2.StoreDeletePrefixV2("p/", "", atomic=True, holding="")) == [2, b""]


@pytest.mark.parametrize("room", [-100, 0, 202, 1 << 62])
def test_the_change_of_format_leaves_the_same_room(room):
    def usage():
        *_, size, quota = driver.machine.query(v1.StoreUsageV1())
        return size, quota - size

    driver = Driver()
    driver.apply(v1.StoreLeaseV1("lease", 60.0))
    driver.apply(commit(put("a"), put("b", ttl=60.0), put("c", lease="lease"), *[v1.PushV1("q", b"\1")] * 2))
    driver.apply(v1.StoreTakeV1("worker", 60.0, "q"))
    size, _ = usage()
    driver.apply(v1.StoreQuotaV1(size + room))
    driver.apply(commit_v2())
    driver.restore(driver.saved())
    assert usage() == (size + 3 * 24 + 2 * 160 + 2 * 110, room)
    if room > 0:
        driver.apply(commit_v2(put("d")))
    else:
        with pytest.raises(StoreFull):
            driver.apply(commit_v2(put("d")))


def test_the_largest_quota_does_not_overflow_at_the_change_of_format():
    driver = Driver()
    driver.apply(v1.StoreQuotaV1(2**63 - 1))
    driver.apply(commit(v1.PushV1("q", b"\1")))
    driver.apply(commit_v2())
    assert driver.machine.query(v1.StoreUsageV1())[-1] == 2**63 - 1


async def test_the_quota_of_a_new_store_stays_as_it_was_set(raft_cluster):
    """The change to format 2 raises the quota, so it must come first."""
    async with one_store(raft_cluster) as store:
        await store.set_quota(1 << 20)
        await store.push("mail", 1)
        await trio.sleep(1)
        assert (await store.usage()).quota == 1 << 20
