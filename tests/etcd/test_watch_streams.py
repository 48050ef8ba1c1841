"""Watches through outages, with large changes, and with clients that do not read."""

import base64
import random

import pytest
import trio

from tests.etcd.calling import EVERYTHING, Caller, gateway, keys_of
from tests.store.driving import LARGE, MEDIUM
from tests.support.extent import seeds
from trio_raft._etcd import events as kept_events
from trio_raft._etcd import watches
from trio_raft.store import Put
from trio_raft.store._machine import history
from trio_raft.store.raw import RawStore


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


@pytest.mark.soak
@pytest.mark.parametrize("seed", seeds(1, 3))
async def test_a_report_of_progress_never_overtakes_an_event(raft_cluster, monkeypatch, seed):
    """A client resumes after the revision of a report, and would never see that event."""
    monkeypatch.setattr(watches, "PROGRESS_SECONDS", 0.01)
    rng, written, seen, complete, reports = random.Random(seed), [], [], 0, 0

    async def write():
        for number in range(100):
            answer = await etcd.ok("kv/put", {"key": (key := rng.choice([b"k", b"other"]))})
            written.extend([int(answer["header"]["revision"])] * (key == b"k"))
            await trio.sleep(rng.choice([0, 0.005, 0.01, 0.05]))
            if number % 40 == 20:
                await etcd.cluster.leader().transfer_leadership()
        written.append(int((await etcd.ok("kv/put", {"key": b"k", "value": b"last"}))["header"]["revision"]))

    async with gateway(raft_cluster, size=3) as etcd:
        messages = await etcd.watch(key=b"k", progress_notify=True, buffer=0)
        async with trio.open_nursery() as nursery:
            nursery.start_soon(write)
            async for message in messages:
                records = [each["kv"] for each in message["result"].get("events", [])]
                assert all(int(each["mod_revision"]) > complete for each in records)
                seen += [int(each["mod_revision"]) for each in records]
                complete, reports = int(message["result"]["header"]["revision"]), reports + (not records)
                if records and "value" in records[-1]:
                    break
                await trio.sleep(rng.choice([0, 0, 0, 0.1]))
    assert seen == written
    assert reports > 5


@pytest.mark.soak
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


@pytest.mark.soak
async def test_watches_are_bounded_and_an_ended_one_makes_room(raft_cluster):
    async with gateway(raft_cluster) as etcd:
        async with trio.open_nursery() as etcd.nursery:
            for _ in range(1000):
                await etcd.watch(key=b"k")
            status, code, text = await etcd.error("watch", {"create_request": {}})
            assert (status, code, "1000 watches" in text) == (429, 8, True)
            etcd.nursery.cancel_scope.cancel()
        assert (await etcd.gateway.respond("POST", "/v3/watch", b'{"create_request": {}}')).status == 200


@pytest.mark.soak
async def test_namespace_with_all_watches_leaves_some_to_the_others(raft_cluster):
    async with gateway(raft_cluster) as etcd:
        leak, shop = etcd.limited("leak"), etcd.limited("shop")
        for _ in range(1000):
            await leak.watch(key=b"leak/k")
        watches = [await each.watch(key=b"shop/k") for each in (shop, etcd)]
        assert (await leak.error("watch", {"create_request": {"key": b"leak/k"}}))[:2] == (429, 8)
        await shop.ok("kv/put", {"key": b"shop/k"})
        assert [len((await each.receive())["result"]["events"]) for each in watches] == [1, 1]


async def test_stalled_watches_delay_nobody_and_go_on_where_they_were(raft_cluster, monkeypatch):
    """What they have not read is dropped, and fetched again."""
    monkeypatch.setattr(kept_events, "KEPT_BYTES", 200_000)
    async with gateway(raft_cluster, MEDIUM) as etcd:
        keys = [b"%d" % each for each in range(8)]
        stalled = [await etcd.watch(key=key, buffer=0) for key in keys]
        healthy = await etcd.watch(**EVERYTHING)
        with trio.fail_after(1):
            for key in keys * 2:
                await etcd.store.put(key.decode(), key * 100_000)
                assert keys_of(await events(healthy, 1)) == [key]
        assert sum(step.size for step in etcd.gateway._watches._events.kept.values()) <= 200_000
        for key, messages in zip(keys, stalled, strict=True):
            assert [base64.b64decode(each["value"]) for each in await events(messages, 2)] == [key * 100_000] * 2


@pytest.mark.soak
async def test_watches_of_the_same_keys_share_their_queries_and_their_errors(raft_cluster, monkeypatch):
    async def counted(*arguments, **options):
        queries.append(None)
        return await changes(*arguments, **options)

    queries, changes = [], RawStore.changes
    monkeypatch.setattr(RawStore, "changes", counted)
    async with gateway(raft_cluster, size=3) as etcd:
        async with trio.open_nursery() as leaving:
            await Caller(etcd.cluster, etcd.store, leaving, etcd.gateway).watch(key=b"k")
            crowd = [await etcd.watch(key=b"k") for _ in range(20)]
            deletions = await etcd.watch(key=b"k", filters=["NOPUT"])
            leaving.cancel_scope.cancel()  # The first watch has asked for all.
        for value in range(5):
            await etcd.store.put("k", value)
        await etcd.store.delete("k")
        for messages in crowd:
            assert [each.get("version") for each in await events(messages, 6)] == [*"12345", None]
        assert [each.get("version") for each in await events(deletions, 1)] == [None]
        assert len(queries) < 20
        etcd.cluster.partition(["n1"])
        with trio.fail_after(20):
            for messages in crowd:
                assert [each["error"]["grpc_code"] async for each in messages] == [14]
