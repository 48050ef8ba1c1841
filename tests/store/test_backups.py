"""A store's backup holds no deleted or overwritten value."""

from contextlib import asynccontextmanager

import pytest
import trio

import trio_raft
from trio_raft import recovery
from trio_raft._errors import ReplayDiffers
from trio_raft._storage import snapshot_format
from trio_raft.store import HistoryGone, StoreMachine, use_store
from trio_raft.store._machine import state
from trio_raft.store.raw import RawStore, Write

pytestmark = pytest.mark.real_clock

SECRET = "swordfish"


class Till(trio_raft.Replicated):
    total: int = 0

    @trio_raft.command
    def add(self) -> int:
        self.total += 1
        return self.total


@pytest.fixture
def opened(tmp_path):
    @asynccontextmanager
    async def open_in(name, *own):
        place = {"members": {"n1": "127.0.0.1:7101"}, "listen": "127.0.0.1:0", "data_directory": tmp_path / name}
        config = trio_raft.Config(node_id="n1", cluster_id=name, **place)
        async with trio_raft.open_node(config, StoreMachine(*own)) as node, use_store(node) as store:
            await node.wait_leader()
            yield node, store

    return open_in


async def back_up(node, tmp_path, name="old"):
    await node.snapshot()
    recovery.save_snapshot(tmp_path / name, tmp_path / "backup", replace=True, accept_data_loss=True)
    return (tmp_path / "backup").read_bytes()


def restore(tmp_path):
    recovery.restore_snapshot(tmp_path / "backup", to=tmp_path / "new", node_id="n1", cluster_id="new")


async def first_change(store, key, after):
    with trio.fail_after(20):
        async for batch in store.watch(key, after=after):
            return batch.changes[0].value
    return None


@pytest.mark.parametrize("has_class", [False, True])
async def test_only_a_watch_that_needs_an_erased_value_fails(opened, tmp_path, has_class):
    def own():
        return [Till()] if has_class else []

    async with opened("old", *own()) as (node, store):
        if has_class:
            await store.propose(Till.add())
        start = await store.put("start", 0)
        await store.put("deleted", SECRET)
        await store.put("expired", SECRET, ttl=0.01)
        old = await store.put("changed", SECRET)
        await store.put("changed", "present")
        await store.delete("deleted")
        while await store.get("expired"):
            await store.put("tick", 0)
        await store.put("last", "value")
        assert SECRET.encode() not in await back_up(node, tmp_path)
        before = (await store.list()).items
    restore(tmp_path)
    for _ in range(2):  # Also from the restored node's own snapshot.
        async with opened("new", *own()) as (node, store):
            assert (await store.list()).items == before
            for key in "deleted", "expired", "changed":
                with pytest.raises(HistoryGone, match="backup"):
                    await first_change(store, key, start)
            assert await first_change(store, "changed", old) == "present"
            assert await first_change(store, "deleted", old) is None
            assert await first_change(store, "last", start) == "value"
            if has_class:
                await store.propose(Till.add())
            await store.push("mail", "hello")
            await node.snapshot()


async def test_a_raw_watch_fails_if_it_asks_for_an_erased_previous_value(opened, tmp_path):
    async with opened("old") as (node, store):
        raw = RawStore(store)
        first = (await raw.run(Write("key", SECRET.encode()))).revision
        await raw.run(Write("key", b"present", previous=True))  # Its session keeps the result.
        assert SECRET.encode() not in await back_up(node, tmp_path)
    restore(tmp_path)
    async with opened("new") as (_, store):
        raw = RawStore(store)
        assert len((await raw.changes("key", since=first + 1)).items) == 1
        for options in {"since": first}, {"since": first + 1, "previous": True}:
            with pytest.raises(HistoryGone) as caught:
                await raw.changes("key", **options)
            assert not (await raw.changes("key", since=caught.value.first_revision, wait=False)).items


async def test_a_session_keeps_no_deleted_value_in_a_backup(opened, tmp_path):
    """It keeps a short command until its client sends the next."""
    async with opened("old") as (node, store), use_store(node) as idle:
        await idle.push("mail", SECRET)
        async with store.take("mail") as job:
            assert job.value == SECRET
        assert SECRET.encode() not in await back_up(node, tmp_path)
        assert SECRET.encode() in max((tmp_path / "old").glob("*.snapshot")).read_bytes()


async def test_a_release_that_knows_no_erased_values_refuses_them(opened, tmp_path, monkeypatch):
    async with opened("old") as (node, store):
        await store.put("key", SECRET)
        await store.delete("key")
        await back_up(node, tmp_path)
    with monkeypatch.context() as earlier:
        earlier.setattr(snapshot_format, "SNAPSHOT_VERSION", snapshot_format.THIRD_VERSION)
        with pytest.raises(trio_raft.IncompatibleVersion):
            restore(tmp_path)
    restore(tmp_path)
    async with opened("new") as (node, _):
        await node.barrier()  # A node may lead before it has restored its snapshot.
        assert state.ERASED_SECTION.encode() in b"".join(node.machine.snapshot())


async def go_back_from_a_backup(opened, tmp_path, till):
    """The digest that the node has recorded includes the values that the backup has erased."""
    async with opened("old", till) as (node, store):
        await store.put("key", SECRET)
        await store.put("key", "present")
        await store.propose(type(till).add())
        await back_up(node, tmp_path)
        await store.propose(type(till).add())
    for path in (tmp_path / "old").glob("closing-?.notes"):
        path.unlink()
    last = (await trio.to_thread.run_sync(recovery.inspect_log, tmp_path / "old")).last.index
    target = {"to": tmp_path / "new", "node_id": "n1", "cluster_id": "new", "accept_data_loss": True}
    recovery.recover([tmp_path / "old"], **target, as_of=last, backup=tmp_path / "backup")


@pytest.mark.soak
async def test_going_back_from_a_backup_passes_the_check_of_the_replay(opened, tmp_path):
    await go_back_from_a_backup(opened, tmp_path, Till())
    async with opened("new", Till()) as (_, store):
        assert await store.propose(Till.add()) == 3


@pytest.mark.soak
async def test_going_back_from_a_backup_refuses_a_class_whose_replay_differs(opened, tmp_path):
    """No code hash covers the price."""
    prices = [1]

    class PricedTill(Till):
        @trio_raft.command
        def add(self) -> int:
            self.total += prices[0]
            return self.total

    await go_back_from_a_backup(opened, tmp_path, PricedTill())
    prices[0] = 100
    with pytest.raises(ReplayDiffers, match="total is not what it was"):
        async with opened("new", PricedTill()):
            pass
    prices[0] = 1
    async with opened("new", PricedTill()) as (_, store):
        assert await store.propose(PricedTill.add()) == 3


@pytest.mark.soak
async def test_going_back_from_a_backup_lets_a_class_drop_an_attribute(opened, tmp_path):
    """The store's hash, which the record then lacks, must not pass for that attribute under a new name."""

    class Later(Till):
        adds: int = 0

        @trio_raft.command
        def add(self) -> int:
            self.total += 1
            self.adds = self.total - 1
            return self.total

    Later.__name__ = Later.__qualname__ = "Till"
    await go_back_from_a_backup(opened, tmp_path, Later())
    async with opened("new", Till()) as (_, store):
        assert await store.propose(Till.add()) == 3
