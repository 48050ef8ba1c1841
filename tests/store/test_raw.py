"""The store in etcd's terms: values, bounds, bad input, and what it shares with the other calls."""

import dataclasses

import msgpack
import pytest
import trio

from tests.store.driving import LARGE, MEDIUM, SETTINGS, Driver, commit, one_store, put
from trio_raft import NoLeader
from trio_raft.store import (
    HistoryGone,
    InvalidArgument,
    Put,
    StoreFull,
    StoreMachine,
    use_store,
)
from trio_raft.store._format import commands_v2 as v2
from trio_raft.store._format.operations import pack_operation
from trio_raft.store._machine import history as _history
from trio_raft.store._machine import transactions as _transactions
from trio_raft.store.raw import AFTER_ALL_KEYS, Compare, Erase, RawStore, Read, Record, Transaction, Write

EVERYTHING = Read("", AFTER_ALL_KEYS)


@dataclasses.dataclass
class Point:
    x: float
    name: str


async def test_both_views_have_the_same_keys(raft_cluster):
    async with one_store(raft_cluster) as store:
        raw = RawStore(store)
        assert (await raw.changes("n", since=1, wait=False)).revision == 1
        await raw.run(Transaction([], [Write("text", "é".encode()), Write("binary", b"\xff"), Write("empty", b"")]))
        values = {item.key: item.value for item in (await store.list()).items}
        assert values == {"binary": b"\xff", "empty": "", "text": "é"}
        await store.add("n")
        await store.add("n")
        assert (await raw.run(Read("n"))).records == [Record("n", b"2", 3, 4, 2, 0)]


@pytest.mark.parametrize(
    ("value", "seen"),
    [
        ("é" * 200, "é".encode() * 200),
        (b"\0" * 300, b"\0" * 300),
        (None, b"null"),
        (-5, b"-5"),
        ([True, b"\xff"], b'[true,{"$base64":"/w=="}]'),
        (Point(0.5, "é"), '{"x":0.5,"name":"é"}'.encode()),
    ],
    ids=range(6),
)
async def test_a_value_is_read_and_compared_as_the_same_bytes(raft_cluster, value, seen):
    async with one_store(raft_cluster) as store:
        await store.put("k", value)
        outcome = await RawStore(store).run(Transaction([Compare("k", "value", "==", seen)], [Read("k")]))
        assert outcome.outcomes[0].records[0].value == seen


@pytest.mark.parametrize(
    "packed",
    [b"", b"\xc1", b"\x92\1", b"\x91" * 70 + b"\1", b"\x91" * 5000, b"\x81\x90\1", b"\xd6\xff\0\0\0\0"],
    ids=len,
)
def test_what_no_call_writes_is_compared_as_it_is_stored(packed):
    driver = Driver()
    driver.apply(commit(put("k", packed)))
    [result] = driver.apply(v2.StoreTransactV2(pack_operation(Transaction([Compare("k", "value", "==", packed)]))))
    assert msgpack.unpackb(result) == [2, 1, []]


@pytest.mark.soak
@pytest.mark.slow
async def test_a_large_range_is_refused_but_can_be_counted_and_paged(raft_cluster):
    async with one_store(raft_cluster, LARGE) as store:
        raw = RawStore(store)
        for part in range(10):
            await store.commit([Put(f"{part}/{number:03}", 1) for number in range(1000)])
        assert len((await raw.run(EVERYTHING)).records) == 10_000
        await store.put("one more", 1)
        for operation, words in [
            (EVERYTHING, "in pages"),
            (Transaction([Compare("", "version", ">", 0, "z")], [Write("a", b"")]), "in pages"),
            (Transaction([], [Write("a", b""), Erase("0/", "1/")]), "more than 1000 keys"),
        ]:
            with pytest.raises(InvalidArgument, match=words):
                await raw.run(operation)
        page = await raw.run(Read("0/5", AFTER_ALL_KEYS, limit=2))
        assert (page.count, [each.key for each in page.records]) == (9501, ["0/500", "0/501"])
        assert (await raw.run(Read("", AFTER_ALL_KEYS, limit=0))).count == 10_001
        assert (await raw.run(Erase("0/", "1/"))).count == 1000


def test_a_large_range_can_be_paged_while_many_keys_expire():
    driver = Driver()
    for part in range(12):
        driver.apply(commit(*(put(f"{part:02}/{number}", ttl=1.0 if part < 2 else None) for number in range(1000))))
    driver.advance(2)
    [answer] = driver.machine.query(v2.StoreReadV2([pack_operation(Read("", AFTER_ALL_KEYS, limit=1))]))
    _, count, (key, _) = msgpack.unpackb(answer)
    assert (key, count) == ("02/0", 11_000)


@pytest.mark.slow
async def test_large_values_are_bounded_in_a_read_and_in_the_history(raft_cluster):
    async with one_store(raft_cluster, LARGE) as store:
        raw = RawStore(store)
        for key in "abcdef":
            written = await raw.run(Write(key, b"x" * (1 << 20)))
        for operation in (EVERYTHING, Erase("a", "z", previous=True)):
            with pytest.raises(InvalidArgument, match="bytes"):
                await raw.run(operation)
        assert len((await raw.run(Read("a", "z", values=False))).records) == 6
        await raw.run(Erase("a", "z"))
        changes = await raw.changes("a", "z", since=written.revision + 1, previous=True)
        assert [(new.version, old) for new, old in changes.items] == [(0, None)] * 6


@pytest.mark.soak
@pytest.mark.slow
@pytest.mark.parametrize(
    "first",
    [pytest.param(Read("a"), marks=pytest.mark.soak), Read("a", limit=-1), Read("big")],
    ids=["small", "refused", "large"],
)
async def test_reads_that_begin_together_each_get_their_own_outcome(raft_cluster, first):
    async def outcome_of(read):
        try:
            return await raw.run(read)
        except InvalidArgument as error:
            return str(error)

    async def note(place):
        together[place] = await outcome_of(reads[place])

    async with one_store(raft_cluster, MEDIUM) as store:
        raw, together = RawStore(store), {}
        await store.commit([Put("a", 1), Put("b", 2), Put("big", bytes(1 << 20))])
        reads = [first] * 3 + [Read("b"), Read("big"), Read("absent"), Read(5), Read("a", "c", values=False)] * 3
        async with trio.open_nursery() as nursery:
            for place in range(len(reads)):
                nursery.start_soon(note, place)
        assert together == {place: await outcome_of(read) for place, read in enumerate(reads)}


def test_a_read_counts_the_bytes_of_its_keys(monkeypatch):
    """By their characters, the result of a write could exceed a frame."""
    monkeypatch.setattr(_transactions, "READ_BYTES", 1000)
    driver = Driver()
    driver.apply(commit(put("\U0001f600" * 256)))
    with pytest.raises(InvalidArgument, match="reads more"):
        driver.apply(v2.StoreTransactV2(pack_operation(Transaction([], [EVERYTHING, Write("a", b"")]))))


@pytest.mark.slow
async def test_the_largest_revision_fits_into_the_answer_to_a_watch(raft_cluster):
    async with one_store(raft_cluster, LARGE) as store:
        raw, value = RawStore(store), b"x" * ((1 << 20) - 500)
        for key in "abcd":
            written = await raw.run(Write(key, value))
        kept, new = [Write(key, None) for key in "abcd"], [Write(key, value) for key in "efg"]
        with pytest.raises(InvalidArgument, match="changes more"):
            await raw.run(Transaction([], kept + new))
        await raw.run(Transaction([], kept[:2] + new[:1]))
        assert len((await raw.changes("a", "z", since=written.revision - 1)).items) == 5


async def test_the_quota_refuses_a_whole_transaction(raft_cluster):
    async with one_store(raft_cluster) as store:
        raw = RawStore(store)
        await store.set_quota(500)
        await raw.run(Write("a", b"x" * 200))
        with pytest.raises(StoreFull):
            await raw.run(Transaction([], [Erase("a"), Write("b", b"x" * 400)]))
        assert (await raw.run(Transaction([], [Erase("a"), Write("b", b"x" * 290)]))).revision == 3


async def test_changes_name_where_the_history_begins(raft_cluster, monkeypatch):
    monkeypatch.setattr(_history, "HISTORY_BYTES", 8 << 10)
    monkeypatch.setattr(_history, "BLOCK_BYTES", 2 << 10)
    async with one_store(raft_cluster) as store:
        raw = RawStore(store)
        for _ in range(20):
            await raw.run(Write("k", b""))
        with pytest.raises(HistoryGone) as caught:
            await raw.changes("k", since=2)
        first = caught.value.first_revision
        assert [new.modified for new, _ in (await raw.changes("k", since=first)).items] == [*range(first, 22)]
        with pytest.raises(HistoryGone):
            await raw.changes("k", since=first - 1)


async def test_changes_beyond_at_most_are_left_for_another_call(raft_cluster):
    async with one_store(raft_cluster) as store:
        raw = RawStore(store)
        await raw.run(Write("k", bytes(4000)))
        none, one = [await raw.changes("k", since=1, at_most=size) for size in (5000, 6000)]
        assert (len(none.items), none.next, len(one.items), one.next) == (0, 1, 1, 3)


async def test_changes_wait_for_a_later_revision(raft_cluster):
    async def follow():
        seen.extend((await raw.changes("a/", "a0", since=4)).items)

    async with one_store(raft_cluster) as store:
        raw, seen = RawStore(store), []
        async with trio.open_nursery() as nursery:
            nursery.start_soon(follow)
            for key in ("a/1", "a/2", "a0", "a/3"):
                await trio.sleep(1)
                await raw.run(Write(key, b""))
        assert seen == [(Record("a/3", b"", 5, 5, 1, 0), None)]


@pytest.mark.slow
async def test_a_stale_read_and_the_urls_need_no_quorum(raft_cluster):
    async with raft_cluster(StoreMachine, SETTINGS) as cluster, use_store(cluster.nodes["n1"]) as store:
        raw = RawStore(store)
        for member, url in [("n1", "http://a"), ("n2", "http://b"), ("n1", "http://c"), ("n2", "")]:
            await raw.announce(member, url)
        await raw.run(Write("k", b"v"))
        await cluster.kill("n2", "n3")
        with pytest.raises(NoLeader):
            await raw.run(Read("k"))
        assert ((await raw.run(Read("k"), stale=True)).count, await raw.urls()) == (1, {"n1": "http://c"})
        await cluster.start()


def nested(depth):
    return Transaction([], [nested(depth - 1)]) if depth else Write("k", b"")


BAD = [
    Write("", b""),
    Write("k" * 1025, b""),
    Write("\ud800", b""),
    Write("k", "text"),
    Write("k", b"x" * ((1 << 20) + 1)),
    Write("k", b"", 1 << 63),
    Read("k", limit=-1),
    Read("k", limit=1 << 70),
    Read(b"k"),
    Compare("k", "version", "==", 0),
    Transaction([Read("k")]),
    Transaction([Compare("k", "value", "==", 0)]),
    Transaction([Compare("k", "age", "==", 0)]),
    Transaction([Compare("k", "version", ">=", 0)]),
    Transaction([], [Read("k")] * 1000),
    Transaction([], [Read("k")] * 1001),
    Transaction([], [Write("k", b""), Write("k", b"")]),
    Transaction([], [Write("k", b""), Erase("a", "z")]),
    nested(33),
    "k",
]


async def test_a_bad_operation_is_refused_and_changes_nothing(raft_cluster):
    async with one_store(raft_cluster) as store:
        raw = RawStore(store)
        for operation in BAD:
            with pytest.raises(InvalidArgument):
                await raw.run(operation)
        with pytest.raises(InvalidArgument, match=r"Write\.value must be of type bytes, not str"):
            await raw.run(Write("k", "text"))
        assert (await raw.run(nested(32))).revision == 2


@pytest.mark.parametrize(
    "packed",
    [b"", b"\xc1", b"\x91" * 5000, *map(msgpack.packb, [5, [], [9], [0.0], [[]], {"a": 1}, "ab", [4, [], [], [1]]])],
    ids=len,
)
def test_no_bytes_of_a_client_stop_a_member(packed):
    driver = Driver()
    with pytest.raises(InvalidArgument):
        driver.apply(v2.StoreTransactV2(packed))
    with pytest.raises(InvalidArgument):
        driver.machine.query(v2.StoreReadV2([packed]))


def test_a_query_cannot_write():
    with pytest.raises(InvalidArgument):
        Driver().machine.query(v2.StoreReadV2([pack_operation(Write("k", b""))]))
