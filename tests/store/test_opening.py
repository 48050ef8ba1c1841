"""Opening a store on real files and sockets: growing it, after a recovery, and in the wrong event loop."""

import asyncio
import contextlib

import pytest
import trio

from tests.store.styles import PATIENCE
from tests.support.ports import held_ports
from trio_raft import Config, Snapshots, recovery
from trio_raft.store import Change, HistoryGone, connect_store, open_store
from trio_raft.store._machine.snapshot_timing import with_store_thresholds

pytestmark = pytest.mark.real_clock


@pytest.mark.slow
async def test_a_store_of_one_grows_to_three(tmp_path):
    async with open_store(tmp_path / "n1") as store:
        revision = await store.put("k", "kept")
    with held_ports(3) as ports, trio.fail_after(PATIENCE):
        addresses = {f"n{number}": f"127.0.0.1:{port}" for number, port in enumerate(ports, start=1)}
        async with contextlib.AsyncExitStack() as stack:
            stores = []
            for name, address in addresses.items():
                place = {"address": address, "join": [addresses["n1"]]} if stores else {"members": {"n1": address}}
                config = Config(node_id=name, cluster_id="store", data_directory=tmp_path / name, **place)
                stores.append(await stack.enter_async_context(open_store(config)))
                await stores[0].get("k")
                if name != "n1":
                    await stores[0].node.add_member(name, address)
            assert [member.role for member in stores[0].node.members.values()] == ["voter"] * 3
            assert (await stores[1].get("k")).value == "kept"
            await stores[2].put("k", "new", expect=revision)


async def test_nothing_comes_again_after_a_recovery(tmp_path):
    async with open_store(tmp_path / "old") as store:
        kept = await store.put("k", 1)
        await store.put("brief", 1, ttl=0.001)
        await store.node.snapshot()
        await trio.to_thread.run_sync(recovery.save_snapshot, tmp_path / "old", tmp_path / "backup")
        async with store.lock("lock") as old:
            lost, lost_job = await store.put("k", 2), await store.push("q", 1)
    recovery.restore_snapshot(tmp_path / "backup", to=tmp_path / "new", node_id="n1", cluster_id="store-2")
    with held_ports() as [port]:
        members = {"n1": f"127.0.0.1:{port}"}
        config = Config(node_id="n1", cluster_id="store-2", members=members, data_directory=tmp_path / "new")
        async with open_store(config) as store, store.lock("lock") as lock:
            assert lock.token > old.token
            assert await store.push("q", 1) > lost_job
            for expected in (kept, ...):
                with pytest.raises(HistoryGone):
                    await anext(store.watch(after=lost))
                assert await store.put("k", 3, expect=expected) > lost
            assert (await anext(store.watch("k", after=kept))).changes == [Change("put", "k", 3)]


def test_other_snapshot_settings_keep_the_thresholds_of_the_store():
    expected = Snapshots(threshold_entries=500_000, threshold_bytes=128 << 20, keep=5)
    assert with_store_thresholds(Snapshots(keep=5)) == expected
    assert with_store_thresholds(Snapshots(threshold_entries=7)) == Snapshots(threshold_entries=7)


@pytest.mark.parametrize("function", [open_store, connect_store])
def test_the_wrong_event_loop_names_the_right_function(function):
    async def use():
        async with function("127.0.0.1:1"):
            pass

    with pytest.raises(RuntimeError, match=f"use trio_raft.aio.{function.__name__}$"):
        asyncio.run(use())
