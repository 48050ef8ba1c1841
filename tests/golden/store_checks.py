"""Checks what ``busy_store.py`` has stored.  The last release runs these checks too."""

import pytest
import trio

from tests.golden.sample import SMALL_FILES, OwnLedger, Pay
from trio_raft import Config, open_node, recovery
from trio_raft.store import Conflict, HistoryGone, StoreMachine, raw, use_store
from trio_raft.store._client.schedules import list_schedules
from trio_raft.store._format import commands_v1 as v1
from trio_raft.store._format import commands_v3 as v3
from trio_raft.store._format.schedules import OUTCOMES
from trio_raft.store._machine.state import ERASED_SECTION
from trio_raft.testing._world.network import MemoryNetwork

SOURCES = ("snapshot and log", "log", "backup")
VALUES = {"plain": {"list": [1, 2.5, None, True, b"\xff", "é"]}, "ttl": "long", "leased": "here", "count": 7}
LATER_FORMATS = ("2/", "3-", "4-", "trio_raft/started/")
"""The prefixes of their keys."""


async def check_part(store, part, facts):
    items = (await store.list(part)).items
    assert {item.key: item.value for item in items} == {f"{part}/{key}": value for key, value in VALUES.items()}
    assert {item.key: item.revision for item in items} == facts["revisions"]
    assert [(each.token, each.value) for each in await store.holders(part)] == [(facts["token"], "holder")]
    with pytest.raises(Conflict):
        async with store.lock(part, wait=False):
            pass
    assert await store.queue_length(part) == 2
    await store.push(f"{part}/empty", "for the worker that waits")
    assert await store.queue_length(f"{part}/empty") == 0

    # The processes that held these are gone.
    for lease in facts["leases"]:
        await store.node.propose(v1.StoreReleaseV1(lease, 60.0, was_used=True))
    assert await store.get(f"{part}/leased") is None
    if "next" in facts:  # In format 2, a waiter must answer.
        await store.node.propose(v1.StoreRenewV1(facts["next"]))
    [holder] = await store.holders(part)
    assert (holder.value, holder.token > facts["token"]) == ("next", True)
    jobs = {}
    for _ in facts["jobs"]:
        async with store.take(part) as job:
            jobs[job.id] = job.value, job.attempt
    assert jobs == dict(zip(facts["jobs"], [("taken", 2), ("second", 1), ("third", 1)], strict=True))


def is_erased(backup):
    """Does this backup lack the overwritten values of its history, as those of 0.20.0 and later do?"""
    return ERASED_SECTION.encode() in backup.read_bytes()


async def check_format_2(store, part, facts, *, has_old_values):
    plain, key = raw.RawStore(store), f"{part}/raw"
    assert [each.key for each in (await store.list(part)).items] == [f"{part}/batched", key, f"{part}/ttl"]
    assert [(await store.get(f"{part}/{name}")).value for name in ("batched", "ttl")] == [20, 3]
    assert not await store.holders(part)

    jobs = [each for queue in (part, f"{part}/failed") for each in (await store.list_jobs(queue)).items]
    assert {each.value: each.id for each in jobs} == facts["jobs"]
    assert {each.value: each.attempts for each in jobs} == {"requeued": 0, "paused": 1, "delayed": 0, "failed": 0}
    async with store.take(f"{part}/failed", wait=False) as job:
        assert (job.value, job.error) == ("failed", "KeyError: 'failed'")
    async with store.take(part, wait=False) as job:
        assert job.value == "requeued"
    with pytest.raises(Conflict):
        async with store.take(part, wait=False):
            pass

    first = raw.Record(key, b"first", facts["created"], facts["created"], 1, 0)
    last = raw.Record(key, b"\xff", facts["created"], facts["modified"], 2, facts["lease"])
    assert (await plain.run(raw.Read(key))).records == [last]
    changes = plain.changes(key, since=facts["created"], previous=True)
    if has_old_values:
        assert (await changes).items == [(first, None), (last, first)]
    else:
        with pytest.raises(HistoryGone):
            await changes
    assert (await plain.urls())[part] == "https://a.example:2379"
    assert (await plain.lease_info(facts["lease"], keys=True)).keys == [key]
    await plain.revoke(facts["lease"])
    assert await store.get(key) is None


async def check_jobs_of_format_3(node, store, namespace, facts):
    jobs = {value: await store.get_job(job_id) for value, job_id in facts["jobs"].items()}
    assert {each.value: (each.queue, each.state, each.attempts) for each in jobs.values()} == {
        "failed": ("q/failed", "failed", 1),
        "requeued": ("q", "waiting", 0),
        "running": ("q", "running", 0),
        "isolated": ("deaths", "waiting", 1),
        "company": ("deaths", "waiting", 1),
    }
    assert (jobs["running"].holder, jobs["running"].since) == (facts["holder"], facts["since"])
    assert (jobs["failed"].holder, jobs["failed"].error) == (facts["holder"], "KeyError: 'failed'")
    assert jobs["isolated"].holder == "dead"

    def work(worker, *, room, seen=0, takes_isolated=False, done=()):
        settings = f"{namespace}/{worker}", f"{namespace}/deaths", 60.0, 1, 0.0, b"\xc0"
        return node.propose(v3.StoreWorkV3(*settings, seen, room, takes_isolated, [], [*done], []))

    async def states():
        return [(await store.get_job(facts["jobs"][value])).state for value in ("isolated", "company")]

    await work("new-1", room=2)
    assert await states() == ["waiting", "waiting"]
    await work("new-1", room=2, takes_isolated=True)
    assert await states() == ["running", "waiting"]

    # The job still remembers the delivery that has expired.
    await work("dead-1", room=-1, seen=1 << 30, done=[facts["dead delivery"]])
    assert await store.get_job(facts["jobs"]["isolated"]) is None


async def check_schedules(store, namespace):
    pages = [page async for page in list_schedules(store._calls, f"{namespace}/")]
    found = {each.schedule.name.removeprefix(f"{namespace}/"): each.schedule for page in pages for each in page}
    assert {name: (each.cron, each.period, OUTCOMES[each.last.outcome]) for name, each in found.items()} == {
        "cron": ("0 3 29 2 * UTC", 0, ""),
        "done": ("", 1e9, "done"),
        "failed": ("", 1e9, "failed"),
        "running": ("", 1e9, "running"),
    }
    assert found["failed"].last.error == b"KeyError: 'failed'"
    assert found["done"].next == found["done"].base + 1e9


async def check_format_3(whole, namespace, facts):
    async with use_store(whole.node, namespace=namespace) as store:
        assert (await store.get("key")).value == namespace
        await check_jobs_of_format_3(whole.node, store, namespace, facts)
    await check_schedules(whole, namespace)


async def check_format_4(store, namespace, facts):
    blocked, unblocked = f"{namespace}-blocked", f"{namespace}-unblocked"
    assert {blocked, unblocked} & {*await store.blocked_namespaces()} == {blocked}
    for name in (blocked, unblocked):
        assert (await store.get(f"{name}/key")).value == name
    groups = store.node.machine._state.groups.by_id
    assert facts["groups"]
    assert {lease: [*groups[lease].places] for lease in facts["groups"]} == facts["groups"]


async def check_store(name, source, root, facts):
    directory = root / "n1"
    cluster_id = "store"
    [snapshot] = directory.glob("*.snapshot")
    if source == "log":
        snapshot.unlink()
    elif source == "backup":
        directory, cluster_id = root / "restored", "restored"
        recovery.restore_snapshot(root / "backup", to=directory, node_id="n1", cluster_id=cluster_id)
        del facts["log"]
    has_old_values = source != "backup" or not is_erased(root / "backup")
    config = Config(
        node_id="n1", cluster_id=cluster_id, members={"n1": "n1:7000"}, data_directory=directory, limits=SMALL_FILES
    )
    transport = MemoryNetwork().transport("n1")
    own = OwnLedger() if name.endswith("_own") else None
    with trio.fail_after(60):
        async with open_node(config, StoreMachine(own), transport=transport) as node, use_store(node) as store:
            keys = [item.key for item in (await store.list()).items if not item.key.startswith(LATER_FORMATS)]
            assert len(keys) == len(facts) * len(VALUES)
            for part, known in facts.items():
                await check_part(store, part, known)
                if "format 2" in known:
                    await check_format_2(store, f"2/{part}", known["format 2"], has_old_values=has_old_values)
                if "format 3" in known:
                    await check_format_3(store, f"3-{part}", known["format 3"])
                if "format 4" in known:
                    await check_format_4(store, f"4-{part}", known["format 4"])
            if own:
                assert [command for command, _ in own.lines] == [repr(Pay(len(part))) for part in facts]
                assert await store.propose(Pay(1)) == Pay(1)
