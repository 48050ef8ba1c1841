"""Watches through outages, with large changes, and with clients that do not read."""

import trio

from tests.etcd.calling import EVERYTHING, gateway, keys_of
from tests.store.driving import LARGE, MEDIUM
from trio_raft._etcd import watches
from trio_raft.store import Put
from trio_raft.store._machine import history


async def events(messages, count):
    found = []
    while len(found) < count:
        found += (await messages.receive())["result"]["events"]
    return [each["kv"] for each in found]


async def test_a_watch_goes_on_through_a_failover(raft_cluster):
    async with gateway(raft_cluster, size=3) as etcd:
        await etcd.ok("kv/put", {"key": b"before"})
        messages = await etcd.watch(**EVERYTHING)
        await etcd.ok("kv/put", {"key": b"a"})
        await etcd.cluster.leader().transfer_leadership()
        await etcd.store.put("b", 1)
        assert keys_of(await events(messages, 2)) == [b"a", b"b"]


async def test_a_watch_ends_with_an_error_when_the_member_is_cut_off(raft_cluster):
    async with gateway(raft_cluster, size=3) as etcd:
        messages = await etcd.watch(key=b"k")
        await trio.sleep(1)
        etcd.cluster.partition(["n1"])
        with trio.fail_after(20):
            [last] = [each["error"] async for each in messages]
        assert (last["grpc_code"], last["http_code"], last["message"]) == (14, 503, "etcdserver: no leader")


async def test_a_watch_of_a_lost_history_names_the_first_revision_that_works(raft_cluster, monkeypatch):
    monkeypatch.setattr(history, "BLOCK_BYTES", 2 << 10)
    monkeypatch.setattr(history, "HISTORY_BYTES", 8 << 10)
    async with gateway(raft_cluster) as etcd:
        for _ in range(20):
            await etcd.ok("kv/put", {"key": b"k"})
        [last] = [each["result"] async for each in await etcd.watch(key=b"k", start_revision=2, watch_id=4)]
        assert (last["canceled"], last["watch_id"]) == (True, "4")
        first = int(last["compact_revision"])
        found = await events(await etcd.watch(key=b"k", start_revision=first), 22 - first)
        assert [int(each["mod_revision"]) for each in found] == [*range(first, 22)]


async def test_a_quiet_watch_reports_its_progress_on_request(raft_cluster, monkeypatch):
    monkeypatch.setattr(watches, "PROGRESS_SECONDS", 10)
    async with gateway(raft_cluster) as etcd:
        silent, reporting = await etcd.watch(key=b"k"), await etcd.watch(key=b"k", progress_notify=True)
        await etcd.ok("kv/put", {"key": b"other"})
        await trio.sleep(25)
        assert [each.statistics().current_buffer_used for each in (silent, reporting)] == [0, 2]
        message = (await reporting.receive())["result"]
        assert ([*message], message["header"]["revision"]) == (["header"], "2")


async def test_only_fragments_split_a_revision(raft_cluster):
    async with gateway(raft_cluster, LARGE) as etcd:
        await etcd.store.commit([Put(key, bytes(900_000)) for key in "abc"])
        await etcd.store.put("d", 1)
        for fragment, expected in [(False, [(3, None), (1, None)]), (True, [(2, True), (1, None), (1, None)])]:
            messages = await etcd.watch(**EVERYTHING, start_revision=1, fragment=fragment)
            found = [(await messages.receive())["result"] for _ in expected]
            assert [(len(each["events"]), each.get("fragment")) for each in found] == expected


async def test_a_client_can_resume_after_the_header_of_any_message(raft_cluster):
    async with gateway(raft_cluster, MEDIUM) as etcd:
        for _ in range(30):
            await etcd.store.commit([Put(str(key), bytes(300)) for key in range(100)])
        messages, seen = await etcd.watch(**EVERYTHING, start_revision=1), []
        while len(seen) < 3000:
            message = (await messages.receive())["result"]
            seen += [int(each["kv"]["mod_revision"]) for each in message["events"]]
            assert (int(message["header"]["revision"]), len(seen) % 100) == (seen[-1], 0)
        assert seen == sorted([*range(2, 32)] * 100)


async def test_watches_are_bounded_and_an_ended_one_makes_room(raft_cluster):
    async with gateway(raft_cluster) as etcd:
        async with trio.open_nursery() as etcd.nursery:
            for _ in range(500):
                await etcd.watch(key=b"k")
            status, code, text = await etcd.error("watch", {"create_request": {}})
            assert (status, code, "500 watches" in text) == (429, 8, True)
            etcd.nursery.cancel_scope.cancel()
        assert (await etcd.gateway.respond("POST", "/v3/watch", b'{"create_request": {}}')).status == 200


async def test_a_watch_that_is_not_read_ends_only_when_others_need_its_memory(raft_cluster, monkeypatch):
    def open_ones():
        return sum(each.statistics().open_send_channels for each in stalled)

    monkeypatch.setattr(watches, "UNSENT_BYTES", 200_000)
    async with gateway(raft_cluster, MEDIUM) as etcd:
        stalled = [await etcd.watch(key=b"large", buffer=0) for _ in range(2)]
        small = await etcd.watch(key=b"small")
        await etcd.store.put("large", bytes(100_000))
        await trio.sleep(20)
        assert open_ones() == 2
        stalled += [await etcd.watch(key=b"large", start_revision=1, buffer=0) for _ in range(6)]
        late = await etcd.watch(key=b"large", start_revision=1)
        await etcd.store.put("small", 1)
        with trio.fail_after(1):
            assert keys_of(await events(small, 1)) == [b"small"]
        assert keys_of(await events(late, 1)) == [b"large"]
        assert open_ones() <= 3
