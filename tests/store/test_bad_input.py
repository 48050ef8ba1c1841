"""No argument stops a server.  Each wrong one gets a typed error, and changes nothing."""

import enum
import functools
import math

import pytest
import trio

from tests.store.driving import (
    LARGE,
    MEDIUM,
    SETTINGS,
    Driver,
    client_store,
    commit,
    commit_v2,
    one_store,
    put,
    take_v2,
)
from tests.support import outcomes
from trio_raft.store import (
    Add,
    Conflict,
    Delete,
    HistoryGone,
    InvalidArgument,
    LeaseLost,
    Push,
    Put,
    StoreFull,
    StoreMachine,
    use_store,
)
from trio_raft.store._format import commands_v1 as v1
from trio_raft.store._format import commands_v2 as v2
from trio_raft.store._machine import leases as _leases

BAD_TTLS = [math.nan, math.inf, -math.inf, -1.0, 0.0, 1e10]
BAD_NAMES = ["", "x" * 1025, "é" * 513]
BAD_PAUSES = [math.nan, math.inf, -math.inf, -0.001, 1e10]
TOKEN = "0000000000000001-0000000000000001"


def nested(levels):
    return functools.reduce(lambda inner, _: [inner], range(levels), 0)


def wrong_calls():
    """The error, the name of the call, its arguments and its keywords."""
    endless = []
    endless.append(endless)
    named = {"get": [], "put": [1], "delete": [], "add": [], "lock": [], "holders": [], "push": [1], "take": []}
    for call, rest in (named | {"queue_length": [], "list_jobs": [], "delete_prefix": [], "end_lock": [TOKEN]}).items():
        yield from ((InvalidArgument, call, [name, *rest], {}) for name in [*BAD_NAMES, "\ud800"])
        yield from ((TypeError, call, [name, *rest], {}) for name in (None, 1, b"a", ["a"]))
    values = [math.nan, [math.inf], 2**64, -(2**63) - 1, "\ud800", nested(65), nested(5000), endless]
    values += [bytes((1 << 20) + 1), "x" * ((1 << 20) + 1), [bytes(1 << 20)]]
    for error, wrong in [(InvalidArgument, [*values, "é" * 600_000]), (TypeError, [(1,), {1}, {1: 2}, [object()]])]:
        for value in wrong:
            yield from ((error, call, ["k", value], {}) for call in ("put", "push"))
            yield error, "lock", ["k"], {"value": value}
    for call, arguments in [("put", ["k", 1]), ("lease", []), ("lock", ["k"]), ("take", ["k"]), ("add", ["k"])]:
        yield from ((InvalidArgument, call, arguments, {"ttl": ttl}) for ttl in [*BAD_TTLS, 10**400, -(10**400)])
        yield from ((TypeError, call, arguments, {"ttl": ttl}) for ttl in ("5", True))
    lists = [("list", {}), ("list_queues", {}), ("list_locks", {}), ("list_jobs", {"queue": "q"})]
    for call, keywords in lists:
        yield from ((InvalidArgument, call, [], keywords | {"start": start}) for start in ("\ud800", "x" * 1025))
        yield TypeError, call, [], keywords | {"start": 7}
    for call, keywords in [*lists, ("lock", {"name": "k"})]:
        yield from ((InvalidArgument, call, [], keywords | {"limit": limit}) for limit in (0, 1001, 10**5000))
        yield from ((TypeError, call, [], keywords | {"limit": limit}) for limit in (1.0, True, None))
    wide = [Put(f"{number:04}" + "😀" * 255, bytes(2500)) for number in range(1000)]
    for changes in ([Add("k")] * 1001, iter(lambda: Add("k"), None), [Push("q", bytes(1_000_000))] * 4, wide):
        yield InvalidArgument, "commit", [changes], {}
    yield from ((TypeError, "commit", [changes], {}) for changes in (None, "k", Put("k", 1), [("k", 1)]))
    for call, arguments, keywords in [
        ("lease", [4.9], {}),
        ("lock", ["k"], {"value": bytes(4097)}),
        ("add", ["k", 2**63], {}),
        ("put", ["k", 1], {"expect": "7"}),
        ("commit", [[]], {"expect": dict.fromkeys(map(str, range(1001)))}),
        ("list", ["x" * 1025], {}),
        ("list", [], {"start": "\ud800"}),
        ("watch", ["x" * 1025], {}),
        ("watch", [], {"after": "7"}),
        ("set_quota", [-1], {}),
        ("set_quota", [2**63], {}),
    ]:
        yield InvalidArgument, call, arguments, keywords
    for call, arguments, keywords in [
        *(("put", ["k", 1], {word: 7}) for word in ("expect", "lease", "holding")),
        *(("commit", [[]], {word: ["k"]}) for word in ("expect", "finish")),
        *(("add", ["k", amount], {}) for amount in (1.0, True, "1")),
        ("list", [None], {}),
        ("watch", [], {"after": 7}),
        ("set_quota", [1e9], {}),
    ]:
        yield TypeError, call, arguments, keywords


def wrong_calls_of_queues():
    for call, arguments, word in [("push", ["q", 1], "delay"), ("take", ["q"], "backoff")]:
        yield from ((InvalidArgument, call, arguments, {word: each}) for each in [*BAD_PAUSES, -1, 10**400])
        yield from ((TypeError, call, arguments, {word: each}) for each in ("5", True, False, None))
    yield from ((InvalidArgument, "take", ["q"], {"attempts": each}) for each in (-1, 0, 1_000_001, 10**5000))
    yield from ((TypeError, "take", ["q"], {"attempts": each}) for each in (math.nan, math.inf, 2.0, True, None))
    for change in (Push("q", 1, delay=math.nan), Add("k", ttl=math.nan)):
        yield InvalidArgument, "commit", [[Put("k", 1), change]], {}
    for call, first in [("requeue_job", []), ("delete_job", []), ("end_lock", ["k"])]:
        yield from ((InvalidArgument, call, [*first, each], {}) for each in ("", "7", TOKEN + "\n", "x" * 10**6))
        yield from ((TypeError, call, [*first, each], {}) for each in (None, 7, bytes(16)))
    for call in ("list_queues", "list_locks"):
        yield from [(InvalidArgument, call, ["x" * 1025], {}), (TypeError, call, [None], {})]


async def test_the_caller_refuses_at_once(raft_cluster):
    """Without a message: no virtual time passes."""
    async with one_store(raft_cluster) as store:
        began = trio.current_time()
        for number, (error, call, arguments, keywords) in enumerate([*wrong_calls(), *wrong_calls_of_queues()]):
            with pytest.raises(error):
                made = getattr(store, call)(*arguments, **keywords)
                await (made.__aenter__() if call in ("lease", "lock", "take") else made)
            assert trio.current_time() == began, (number, call)


@pytest.mark.soak
@pytest.mark.slow
async def test_what_is_at_a_limit_works(raft_cluster):
    class Name(str, enum.Enum):  # noqa: UP042
        KEY = "key"

    values = [nested(64), bytes(1 << 20), 2**64 - 1, -(2**63), {"": [None, True, 0.5, b"", "\0"]}]
    async with one_store(raft_cluster, LARGE) as store:
        for key, value in zip(["x" * 1024, "é" * 512, "\0", "😀", Name.KEY], values, strict=True):
            await store.put(key, value, ttl=10**9)
            assert (await store.get(key)).value == value
        await store.push("q", "x" * (1 << 20))
        await store.push("q", "late", delay=10**9)
        async with store.take("q", attempts=1_000_000, backoff=10**9) as job:
            assert job.value == "x" * (1 << 20)
        await store.commit([Put(f"{number:04}" + "😀" * 255, bytes(2100)) for number in range(1000)])
        page = await store.list("0")
        assert len(page.items) + len((await store.list("0", start=page.next)).items) == 1000


def wrong_commands():
    changes = [put("k", bytes((1 << 20) + 1)), put("k", ttl=1.0, lease="held"), v1.AddV1("k", 2**63)]
    changes += [put("k", ttl=ttl) for ttl in BAD_TTLS] + [v1.AddV1(key, 1) for key in ("full", "text", "junk", "huge")]
    for name in BAD_NAMES:
        changes += put(name), v1.DeleteV1(name), v1.AddV1(name, 1), v1.PushV1(name, b"")
        yield from (v1.StoreLeaseV1(name, 5.0), v1.StoreRenewV1(name), v1.StoreReleaseV1(name, 5.0, was_used=True))
        yield from (v1.StoreLockV1("new", 5.0, name, 1, b"", wait=True), v1.StoreTakeV1("new", 5.0, name))
        yield commit(expect={name: b""})
    yield from (commit(put("first"), v1.PushV1("q", b""), change) for change in changes)
    for ttl in BAD_TTLS:
        yield from (v1.StoreLeaseV1("new", ttl), v1.StoreReleaseV1("new", ttl, was_used=True))
        yield from (v1.StoreLockV1("new", ttl, "k", 1, b"", wait=True), v1.StoreTakeV1("new", ttl, "q"))
    yield from (v1.StoreLockV1("new", 5.0, "k", limit, b"", wait=True) for limit in (-1, 0, 1001))
    yield from (v1.StoreQuotaV1(-1), v1.StoreQuotaV1(2**63), commit(*[put("k")] * 1001))


def wrong_commands_of_format_2():
    changes = [put("k", bytes((1 << 20) + 6)), v1.PushV1("q", bytes((1 << 20) + 6)), v2.AddV2("full", 1, 5.0)]
    changes += [v2.AddV2("k", 1, ttl) for ttl in BAD_TTLS] + [v2.PushV2("q", b"", each) for each in BAD_PAUSES]
    for name in BAD_NAMES:
        changes += v2.AddV2(name, 1, 5.0), v2.PushV2(name, b"", 1.0)
        yield from (take_v2(name), take_v2("new", name), v2.StoreLockV2("new", 5.0, name, 1, b"", wait=True))
        yield from (v2.StoreReleaseV2(name, 5.0, outcomes.FAILED, b""), v2.StoreEndLockV2(name, bytes(16)))
        yield v2.StoreDeletePrefixV2(name, "", atomic=False, holding="")
    yield from (commit_v2(put("first"), v1.PushV1("q", b""), change) for change in changes)
    for ttl in BAD_TTLS:
        yield from (take_v2("new", ttl=ttl), v2.StoreReleaseV2("new", ttl, outcomes.FAILED, b""))
    yield from (take_v2("new", backoff=each) for each in BAD_PAUSES)
    yield from (take_v2("new", attempts=each) for each in (-1, 0, 1_000_001))
    yield from (v2.StoreReleaseV2("held", 5.0, *each) for each in [(-1, b""), (3, b""), (outcomes.FAILED, bytes(1001))])
    for stamp in (b"", bytes(17)):
        yield from (v2.StoreRepairJobV2(stamp, delete=True), v2.StoreEndLockV2("k", stamp))


@pytest.mark.gate_cases(1)
@pytest.mark.slow
@pytest.mark.parametrize("version", [1, 2])
async def test_the_server_refuses_what_bypasses_the_caller(raft_cluster, version):
    async with raft_cluster(StoreMachine, MEDIUM, size=1) as cluster, cluster.open_client() as client:
        await client.propose(v1.StoreLeaseV1("held", 60.0))
        junk = put("text", b"\xa1x"), put("junk", b"\xc1"), put("huge", b"\xdd\xff\xff\xff\xff")
        await client.propose((commit if version == 1 else commit_v2)(v1.AddV1("full", 2**63 - 1), *junk))
        before = list(cluster.machines["n1"].snapshot())
        refusals = [(InvalidArgument, each) for each in wrong_commands()]
        if version == 2:
            refusals += [(InvalidArgument, each) for each in wrong_commands_of_format_2()]
        refusals += [(Conflict, commit(put("k"), expect={"text": b"short"}))]
        lost = commit(finish="held"), commit(holding="no"), commit(put("k", lease="no")), v1.StoreLeaseV1("held", 5.0)
        for error, command in refusals + [(LeaseLost, each) for each in lost]:
            with pytest.raises(error):
                await client.propose(command)
        queries = [v1.StoreListV1("", "", limit) for limit in (-1, 0, 1001)]
        queries += [v1.StoreListV1("x" * 1025, "", 1), v1.StoreWatchV1("x" * 1025, bytes(16), wait=True)]
        for kind in (v2.StoreQueuesV2, v2.StoreLocksV2, v2.StoreJobsV2):
            queries += kind("q", "", 0), kind("q", "", 1001), kind("x" * 1025, "", 1), kind("q", "x" * 1025, 1)
        queries += [v2.StoreJobsV2("q", start, 1) for start in ("q", " ", "nan 00", "inf 00", "1 z", "1 00 00")]
        for kind in (v1.StoreGetV1, v1.StoreGrantV1, v1.StoreHoldersV1, v1.StoreLengthV1, v2.StoreGetV2, v2.StoreEndV2):
            queries += map(kind, BAD_NAMES)
        for query in queries:
            with pytest.raises(InvalidArgument):
                await client.query(query)
        for after in (b"", b"\0", b"\xff" * 16, bytes(17)):
            with pytest.raises(HistoryGone):
                await client.query(v1.StoreWatchV1("", after, wait=True))
        for command in ("text", commit(put("k", "text")), v1.StoreLeaseV1(None, 5.0)):
            with pytest.raises((TypeError, ValueError)):
                await client.propose(command)
        assert list(cluster.machines["n1"].snapshot()) == before
        async with use_store(client) as store:
            assert [item.value for item in (await store.list("j")).items] == [b"\xc1"]


async def test_a_full_store_still_reads_deletes_locks_and_takes(raft_cluster):
    async with raft_cluster(StoreMachine, SETTINGS, size=1) as cluster, client_store(cluster) as store:
        await store.commit([Put("a", "long"), Put("b", 1), Push("q", 1), Push("q", "a long job")])
        await store.set_quota(0)
        before = await store.usage()
        for change in (Put("new", 1), Put("a", "longer"), Add("new"), Push("q", 1)):
            with pytest.raises(StoreFull):
                await store.commit([change])
        assert await store.usage() == before
        await store.put("a", "x")
        assert await store.add("b") == 2
        async with store.lock("lock"), store.take("q"):
            await store.commit([Delete("a"), Delete("b")])
        async with store.take("q") as job:
            await store.commit([Push("q", "shorter")], finish=job)
        async with store.take("q"):
            pass
        assert (await store.usage()).size == 0


def test_an_error_that_is_no_text_stops_no_server(caplog):
    driver = Driver()
    driver.apply(commit(v1.PushV1("q", b"")))
    driver.apply(take_v2("lease", attempts=1))
    assert driver.apply(v2.StoreReleaseV2("lease", 5.0, outcomes.FAILED, b"\xff")) == [1]
    assert "moves to the queue 'q/failed'" in caplog.text


def test_too_many_leases_can_be_released(monkeypatch):
    monkeypatch.setattr(_leases, "MAX_LEASES", 1)
    driver = Driver()
    driver.apply(v1.StoreLeaseV1("first", 5.0))
    with pytest.raises(StoreFull):
        driver.apply(v1.StoreLeaseV1("second", 5.0))
    for name in ("unknown", "first"):
        driver.apply(v1.StoreReleaseV1(name, 5.0, was_used=True))
    driver.apply(v1.StoreLeaseV1("second", 5.0))
