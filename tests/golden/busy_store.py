"""Make the directory and a backup of a store that is in full use, with the imported version of trio_raft.

    PYTHONPATH=RELEASE:. python tests/golden/busy_store.py tests/golden/stores/NAME.tar.xz

The backup has the part "snapshot".  The directory also has the part "log", in the entries after that snapshot.
If NAME ends in "_own", the store has the machine ``OwnLedger`` beside it.
Add an archive for each release.  Never make an existing one again: users have data like it.
"""

import json
import shutil
import sys
import tarfile
import tempfile
from contextlib import AsyncExitStack, suppress
from pathlib import Path

import trio

import trio_raft
from tests.golden.sample import SMALL_FILES, OwnLedger, Pay, held_address, without_owner
from trio_raft.store import LeaseLost, open_store, raw, use_store
from trio_raft.store._client.schedules import list_schedules
from trio_raft.store._format.commands_v3 import StoreWorkV3
from trio_raft.store._format.schedules import OUTCOMES

LONG = 1e9
"""Seconds; the longest ttl."""


async def wait_in_line(block):
    async with block:
        raise AssertionError("a waiter was served")


async def write_part(store, part, held, nursery):
    """Returns what a reader cannot know: revisions, tokens and ids."""
    lease = await held.enter_async_context(store.lease(LONG))
    lock = await held.enter_async_context(store.lock(part, ttl=LONG, value="holder"))
    jobs = [await store.push(part, value) for value in ("taken", "second", "third")]
    job = await held.enter_async_context(store.take(part, ttl=LONG, backoff=0))
    for block in (
        store.lock(part, ttl=LONG, value="next"),
        store.lock(part, ttl=LONG, value="last"),
        store.take(f"{part}/empty", ttl=LONG),
    ):
        before = store.node.last_applied
        nursery.start_soon(wait_in_line, block)
        await store.node.wait_for(lambda node, before=before: node.last_applied > before)
    await store.put(f"{part}/plain", {"list": [1, 2.5, None, True, b"\xff", "é"]})
    await store.put(f"{part}/ttl", "long", ttl=LONG)
    await store.put(f"{part}/leased", "here", lease=lease)
    await store.add(f"{part}/count", 7, holding=lock)
    if hasattr(store.node.machine, "own"):
        await store.propose(Pay(len(part)), holding=lock)
    leases = store.node.machine._state.leases.by_id.values()
    return {
        "next": next(each.id for each in leases if (each.name, each.value) == (part, b"\xa4next")),
        "format 2": await write_format_2(store, f"2/{part}"),
        "format 3": await write_format_3(store, f"3-{part}", held),
        "format 4": await write_format_4(store, f"4-{part}"),
        "revisions": {item.key: item.revision for item in (await store.list(part)).items},
        "token": lock.token,
        "jobs": jobs,
        "leases": [each.lease_id for each in (lease, lock, job)],
    }


async def write_format_2(store, part):
    """What format 1 cannot store."""
    before = store.node.last_applied
    async with trio.open_nursery() as nursery:
        for _ in range(20):
            nursery.start_soon(store.add, f"{part}/batched")
    assert store.node.last_applied - before < 20
    await store.add(f"{part}/ttl", 3, ttl=LONG)
    await store.put(f"{part}/deleted/key", None)
    await store.delete_prefix(f"{part}/deleted/")
    await store.delete_job(await store.push(part, "deleted"))

    jobs = {}
    for value, retries in {"requeued": {"attempts": 1}, "failed": {"attempts": 1}, "paused": {"backoff": LONG}}.items():
        jobs[value] = await store.push(part, value)
        with suppress(KeyError):
            async with store.take(part, **retries):
                raise KeyError(value)
    await store.requeue_job(jobs["requeued"])
    jobs["delayed"] = await store.push(part, "delayed", delay=LONG)
    with suppress(LeaseLost):
        async with store.lock(part, ttl=LONG) as lock:
            await store.end_lock(part, lock.token)

    plain, key = raw.RawStore(store), f"{part}/raw"
    lease, revoked = await plain.grant(int(LONG)), await plain.grant(int(LONG))
    await plain.run(raw.Write(f"{part}/revoked", b"", revoked))
    await plain.revoke(revoked)
    await plain.run(raw.Write(key, b"first"))
    await plain.run(raw.Transaction([raw.Compare(key, "version", "==", 1)], [raw.Write(key, b"\xff", lease)]))
    await plain.renew(lease)
    await plain.announce(part, "https://a.example:2379")
    [record] = (await plain.run(raw.Read(key))).records
    return {"jobs": jobs, "lease": lease, "created": record.created, "modified": record.modified}


async def write_format_3(whole, namespace, held):
    """What format 2 cannot store.  It is all in a namespace."""
    store = await held.enter_async_context(use_store(whole.node, namespace=namespace))

    async def work(job):
        if job.value != "running":
            raise KeyError(job.value)
        await trio.sleep_forever()

    async def wait_for_state(value, state):
        while (await store.get_job(jobs[value])).state != state:  # noqa: ASYNC110
            await trio.sleep(0.05)

    await store.put("key", namespace)
    jobs = {value: await store.push("q", value) for value in ("failed", "requeued", "running")}
    await held.enter_async_context(store.worker("q", work, ttl=LONG, attempts=1, grace=0))
    await wait_for_state("running", "running")
    await store.requeue_job(jobs["requeued"])

    # A process dies with two jobs.
    jobs |= {value: await store.push("deaths", value) for value in ("isolated", "company")}
    dead = StoreWorkV3(f"{namespace}/dead-1", f"{namespace}/deaths", 5.0, 1, 0.0, b"\xa4dead", 0, 2, True, [], [], [])
    first_delivery = (await whole.node.propose(dead))[3]
    await wait_for_state("company", "waiting")

    async def run(lock):
        began.append(name)
        if name == "failed":
            raise KeyError(name)
        if name == "running":
            await trio.sleep_forever()

    async def outcomes():
        pages = [page async for page in list_schedules(whole._calls, f"{namespace}/")]
        return [OUTCOMES[each.schedule.last.outcome] for page in pages for each in page]

    began = []
    async with store.singleton("cron", run, cron="0 3 29 2 *", zone="UTC"):
        for name in ("done", "failed", "running"):
            await held.enter_async_context(store.singleton(name, run, every=LONG, ttl=LONG, grace=0))
            while name not in began or name not in await outcomes():  # noqa: ASYNC110
                await trio.sleep(0.05)
    assert began == ["done", "failed", "running"]
    running = await store.get_job(jobs["running"])
    return {"jobs": jobs, "dead delivery": first_delivery, "holder": running.holder, "since": running.since}


async def write_format_4(whole, namespace):
    """What format 3 cannot store.  Besides, the singletons of ``write_format_3`` are in a lock group."""
    for name in (f"{namespace}-blocked", f"{namespace}-unblocked"):
        async with use_store(whole.node, namespace=name) as store:
            await store.put("key", name)
        await whole.block_namespace(name)
    await whole.unblock_namespace(f"{namespace}-unblocked")
    state = whole.node.machine._state
    assert state.format == 4
    return {"groups": {lease: [*group.places] for lease, group in state.groups.by_id.items()}}


async def fill(root, running, own):
    members = {"n1": held_address()}
    config = trio_raft.Config(
        node_id="n1", cluster_id="store", members=members, data_directory=running, limits=SMALL_FILES
    )
    async with open_store(config, machine=own) as store, trio.open_nursery() as nursery, AsyncExitStack() as held:
        facts = {"snapshot": await write_part(store, "snapshot", held, nursery)}
        command = [sys.executable, "-P", "-m", "trio_raft", "backup", "-d", running, root / "backup"]
        await trio.run_process(command)
        facts["log"] = await write_part(store, "log", held, nursery)
        (root / "facts.json").write_text(json.dumps(facts))
        # As after a crash: a store that closes releases everything.
        shutil.copytree(running, root / "n1", ignore=shutil.ignore_patterns("trio-raft.control*"))
        nursery.cancel_scope.cancel()


if __name__ == "__main__":
    with tempfile.TemporaryDirectory() as directory:
        own = OwnLedger() if sys.argv[1].endswith("_own.tar.xz") else None
        trio.run(fill, Path(directory), Path(directory, "running"), own)
        with tarfile.open(sys.argv[1], "x:xz") as archive:
            for name in ("n1", "backup", "facts.json"):
                archive.add(Path(directory, name), name, filter=without_owner)
