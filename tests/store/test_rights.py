"""A limited client is served inside its namespace, and refused outside, by every call of the store (A7)."""

from contextlib import asynccontextmanager, suppress
from typing import get_args

import attrs
import msgpack
import pytest
import trio

from tests.store import limited
from tests.store.driving import in_turn
from tests.store.limited import (
    COMMANDS,
    QUERIES,
    SETTINGS,
    WHOLE_STORE,
    calls_with,
    caught_up,
    examples,
    fill,
    limited_client,
    state_outside,
)
from tests.support.extent import extent, seeds
from trio_raft import PermissionDenied
from trio_raft._calls.command_encoder import QUICK_BYTES
from trio_raft.store import Conflict, HistoryGone, InvalidArgument, LeaseLost, StoreMachine, use_store
from trio_raft.store._client import namespace
from trio_raft.store._format import commands_v1 as v1
from trio_raft.store._format import commands_v2 as v2
from trio_raft.store._format import commands_v3 as v3
from trio_raft.store._format import commands_v4 as v4
from trio_raft.store._format import namespaces, operations, own
from trio_raft.store._format.namespaces import OF_WHOLE_STORE, RULES
from trio_raft.store._format.operations import AFTER_ALL_KEYS, Compare, Erase, Read, Transaction, pack_operation

pytestmark = pytest.mark.slow

HARMLESS = {
    # Data, times, limits and choices, which mean the same in every class that has them
    "": "value amount ttl delay limit wait previous error outcome attempts backoff holder",
    v2.StoreDeletePrefixV2: "atomic",
    v1.StoreReleaseV1: "was_used",
    v2.StoreTimeToLiveV2: "keys",
    v3.StoreRepairScheduleV3: "remove",
    Read: "values",
    Compare: "field operator operand",
    # Revisions, which all namespaces share
    v1.StoreWatchV1: "after",
    v2.StoreChangesV2: "since at_most",
    # These count only within the lock, schedule, queue or worker that the call names.
    v2.StoreEndLockV2: "token",
    v3.StoreClaimV3: "run period lead cron instant following last",
    v3.StoreEndRunV3: "run seconds",
    v4.LastRunsV4: "started spans",
    v4.StoreLockGroupV4: "number sequence seen",
    v4.StoreGroupNewsV4: "seen",
    v2.StoreJobsV2: "start",
    v3.StoreSharesV3: "of_jobs job",
    v3.StoreWorkV3: "seen room takes_isolated renewed done returned",
    # The machine compares the job's queue with the prefix.
    v3.StoreJobV3: "job",
    v3.StoreRepairJobV3: "job delete",
    # The own machine decides.
    own.OwnMachineCommand: "command",
    own.OwnMachineQuery: "question",
}

OUTSIDE = "vault/", "shop2/", "shop", ""
"""Only the first has anything."""

DENIAL = "this client's certificate is limited to the namespace 'shop', and does not permit this call"


def test_every_call_and_field_has_a_rule():
    """A class or field that is added later needs a rule, or a reason why it has none (A7)."""
    sent = {*COMMANDS, *QUERIES, *get_args(v2.ChangeV2), v4.LastRunsV4, *(kind for kind, _ in operations._KINDS)}
    carriers = {kind for kind in vars(own).values() if isinstance(kind, type) and attrs.has(kind)} - {own.LocalQuery}
    assert sent | carriers == {*RULES, *OF_WHOLE_STORE}
    assert RULES.keys().isdisjoint(OF_WHOLE_STORE)
    for kind, rule in RULES.items():
        untested = attrs.fields_dict(kind).keys() - rule.keys() - {*HARMLESS[""].split()}
        assert untested == {*HARMLESS.get(kind, "").split()}, kind

    # So the tests below leave nothing out.
    assert {*map(type, WHOLE_STORE)} == {*OF_WHOLE_STORE}
    assert {*map(type, examples(""))} == RULES.keys() - carriers
    for inside, outside in zip(examples("shop/"), examples("vault/"), strict=True):
        assert {*differences(inside, outside)} == RULES[type(inside)].keys(), inside


@pytest.mark.parametrize("lease", ["", "lease"])
def test_frequent_calls_get_the_prefix_that_their_rules_ask_for(lease):
    put = v1.PutV1("key", b"\1", 1.0, lease)
    commit = v2.StoreCommitV2([put, v1.DeleteV1("old")], {lease: b""} if lease else {}, lease, lease * 2)
    for call in put, commit, v2.StoreGetV2("key"):
        assert namespace.with_prefix("shop/", call) == namespace._by_rule("shop/", call) != call


def differences(inside, outside):
    """For each field that differs: the call with only that one from outside."""
    names = [name for name in attrs.fields_dict(type(inside)) if getattr(inside, name) != getattr(outside, name)]
    return {name: attrs.evolve(inside, **{name: getattr(outside, name)}) for name in names}


def calls_outside():
    parts = [*WHOLE_STORE]
    for prefix in OUTSIDE:
        for inside, outside in zip(examples("shop/"), examples(prefix), strict=True):
            parts += [outside, *differences(inside, outside).values()] if inside != outside else []
    parts += [
        # It has the failed jobs of the queue ``shop``.
        v1.PushV1("shop/failed", b"\1"),
        v2.StoreJobsV2("shop/failed/failed", "", 1),
        v2.StoreGetsV2(["shop/key", "vault/key"]),
        v2.StoreGetsV2(["shop/key", "/shop/key"]),
        v2.StoreCommitV2([], {"shop/key": b"", "vault/key": b""}, "", ""),
        v3.StoreJobV3(limited.STAMP, "shop/queue"),
        *(kind("shop/", end) for kind in (Read, Erase) for end in ("shop0\0", AFTER_ALL_KEYS)),
        *(kind(start, "shop0") for kind in (Read, Erase) for start in ("", "\0", "shop", "shop.")),
        v2.StoreRevokeV2(-namespaces.lease_id_in("shop/", 7)),
    ]
    return [call for part in parts for call in calls_with(part)]


def ask(client, call):
    return client.propose(call) if type(call) in COMMANDS else client.query(call)


def pytest_generate_tests(metafunc):
    if "shared" in metafunc.fixturenames:
        metafunc.parametrize("shared", in_turn(metafunc.function, ["leader", "follower"]), indirect=True)


@pytest.fixture
def shared(raft_cluster, request):
    """A cluster in which ``vault`` has something of every kind, the member to use, and the ids of the vault's jobs."""

    @asynccontextmanager
    async def opened():
        async with raft_cluster(StoreMachine, SETTINGS) as cluster:
            async with limited_client(cluster, "vault") as vault:
                ids = await fill(vault, "vault/")
            await caught_up(cluster)
            before, leader = state_outside(cluster.machines["n1"]), cluster.leader().node_id
            yield cluster, next(each for each in cluster.ids if (each == leader) == (request.param == "leader")), ids
            await caught_up(cluster)
            assert state_outside(cluster.machines["n1"]) == before

    return opened()


async def refusals_of(cluster, client, calls):
    """The texts of the errors.  Nothing may enter the log."""
    texts, log = set(), cluster.leader()._server.state.log

    async def refused(call):
        try:
            answer = await ask(client, call)
        except PermissionDenied as error:
            texts.add(str(error).partition(". ")[0])
        else:
            pytest.fail(f"{call!r:.300} got {answer!r:.300}")

    # The session is open, and the numbered leases have just had their entry for this second.
    await refused(v1.StoreQuotaV1(1))
    before = log.last_index
    await cluster.until(lambda: log.last_index > before, "a tick")
    before = log.last_index
    async with trio.open_nursery() as nursery:
        for call in calls:
            nursery.start_soon(refused, call)
    assert log.last_index == before
    return texts


async def test_each_field_is_refused_outside(shared):
    """The refusal is the same whether or not anything is there, and changes nothing (A7)."""
    async with shared as (cluster, member, _), limited_client(cluster, at=member) as client:
        assert await refusals_of(cluster, client, calls_outside()) == {DENIAL}
        assert client._members.link.member == member


async def test_each_call_is_served_inside(shared):
    async with shared as (cluster, member, _), limited_client(cluster, at=member) as client:
        for prefix in "shop/", "/shop/":
            for part in examples(prefix):
                for call in calls_with(part) if prefix == "shop/" or type(part) in COMMANDS + QUERIES else []:
                    # Only the machine raises these.
                    with trio.move_on_after(1) as waiting, suppress(Conflict, LeaseLost, HistoryGone):
                        await ask(client, call)
                    assert not waiting.cancelled_caught or isinstance(call, v2.StoreEndV2 | v3.StoreDueV3), call
        assert client._members.link.member == member


async def test_reader_sends_no_command(shared):
    async with shared as (cluster, member, _), limited_client(cluster, "vault", may_write=False, at=member) as client:
        inside = [call for call in examples("vault/") if type(call) in COMMANDS]
        outside = [
            call for call in examples("shop/") + WHOLE_STORE if type(call) in QUERIES and call != v2.StoreUrlsV2()
        ]
        [text] = await refusals_of(cluster, client, inside + outside)
        assert "limited to reading in the namespace 'vault'" in text
        with pytest.raises(InvalidArgument, match="is no query"):
            await client.query(v2.StoreReadV2([pack_operation(Transaction([], [Erase("vault/key")]))]))
        async with use_store(client, namespace="vault") as store, store.mirror("k") as mirror:
            assert ((await store.get("key")).value, mirror["ey"]) == (limited.SECRET, limited.SECRET)
            assert [each.name for each in (await store.list_queues("q")).items] == ["queue", "queue/failed"]


async def test_large_calls(shared):
    """A member decodes them on another path."""

    def large(prefix):
        keys = [f"shop/{number:0500}" for number in range(QUICK_BYTES // 500)]
        commit = v2.StoreCommitV2([*map(v1.DeleteV1, keys), v1.DeleteV1(prefix + "key")], {}, "", "")
        return commit, v2.StoreGetsV2([*keys, prefix + "key"])

    async with shared as (cluster, member, _), limited_client(cluster, at=member) as client:
        assert await refusals_of(cluster, client, large("vault/")) == {DENIAL}
        for call in large("shop/"):
            assert len(await ask(client, call)) == QUICK_BYTES // 500 + 2


async def test_odd_ends_select_nothing(shared):
    """etcd gives these a meaning.  Here an end before the start is an empty range, which tells no count either."""
    async with shared as (cluster, member, _), limited_client(cluster, "wharf", at=member) as client:
        for end in "", "\0", "vault/":
            for call in Read("wharf/", end), Read("wharf/", end, limit=1), Erase("wharf/", end, previous=True):
                [outcome] = await client.propose(v2.StoreTransactV2(pack_operation(call)))
                assert msgpack.unpackb(outcome)[1:] == [0, []]
            assert (await client.query(v2.StoreChangesV2("wharf/", end, 2, True, False)))[3:] == []


async def test_job_outside_is_absent(shared):
    async with shared as (cluster, member, ids), limited_client(cluster, at=member) as client:
        for job in ids:
            assert await client.query(v3.StoreJobV3(job, "shop/")) == []
            for delete in True, False:
                with pytest.raises(Conflict, match=r"there is no job \S+ in the namespace 'shop'"):
                    await client.propose(v3.StoreRepairJobV3(job, delete, "shop/"))


async def test_answer_that_others_share_is_refused(shared):
    async def first_answers(client, question):
        await client.query(v2.StoreUrlsV2())
        await trio.sleep(0.01)  # For the answer to its probe.
        with client._open_query(question) as call:
            return (await call.take())[0]

    async with (
        shared as (cluster, member, _),
        limited_client(cluster, "vault", at=member) as vault,
        limited_client(cluster, at=member) as shop,
    ):
        [_, _, _, record, *_] = await vault.query(v1.StoreListV1("vault/", "", 1))
        question, node = v1.StoreWatchV1("vault/", record[:16], True), cluster.nodes[member]
        before = node.last_applied
        await cluster.until(lambda: node.last_applied > before, "a tick")
        before = node.last_applied
        assert limited.SECRET in repr(await first_answers(vault, question))
        assert await first_answers(shop, question) == []
        assert node.last_applied == before


async def test_class_without_a_rule_is_refused(shared, monkeypatch):
    async with shared as (cluster, member, _), limited_client(cluster, at=member) as client:
        # Each is a subclass of one that keeps its rule.
        for kind in v2.StoreLockV2, v2.StoreGetV2, v2.AddV2:
            monkeypatch.delitem(RULES, kind)
        calls = [call for part in examples("shop/") if type(part) not in RULES for call in calls_with(part)]
        assert (len(calls), await refusals_of(cluster, client, calls)) == (4, {DENIAL})


@pytest.mark.soak
@pytest.mark.parametrize("seed", seeds(1, 10))
def test_random_and_crafted_requests(seed, monkeypatch):
    """The other namespace and its sessions stay as they are, and no answer tells of them (A7)."""
    monkeypatch.setattr(limited, "REQUESTS", extent(300, limited.REQUESTS))
    counts = limited.run_seed(seed)
    assert min(counts[each] for each in ("served", "PermissionDenied", "SessionExpired", "Rejected")) > 10, counts


@pytest.mark.soak
@pytest.mark.parametrize(
    ("kinds", "finding"),
    [
        ((v1.StoreGetV1, v2.StoreGetV2), "tells of the vault"),
        pytest.param((v1.PushV1, v2.PushV2), "jobs outside", marks=pytest.mark.soak),
    ],
)
def test_random_requests_find_a_missing_rule(monkeypatch, kinds, finding):
    for kind in kinds:
        monkeypatch.setitem(RULES, kind, {})
    with pytest.raises(AssertionError, match=finding):
        limited.run_seed(0)
