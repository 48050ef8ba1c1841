"""A running application follows ``snapshot restore`` and ``recover``, and nothing else.

The simulator has one cluster for a whole run.  So these are plain nodes with real files, on its network and clock.
"""

import itertools
import shutil
from contextlib import asynccontextmanager, suppress

import pytest
import trio

from tests.support.scenario import limits_with
from trio_raft import Config, HandshakeRefused, NoLeader, OutcomeUnknown, open_client, open_node, recovery
from trio_raft._recovery import rebuild
from trio_raft._rules.bootstrap import Bootstrap
from trio_raft._server import startup
from trio_raft._types import lost_indexes
from trio_raft._types.rights import Rights
from trio_raft.store import Conflict, HistoryGone, LeaseLost, StoreMachine, use_store
from trio_raft.store.raw import Compare, RawStore, Read, Record, Transaction, Write
from trio_raft.testing._world.environment import EPOCH
from trio_raft.testing._world.environment import test_environment as make_environment
from trio_raft.testing._world.network import MemoryNetwork

pytestmark = pytest.mark.slow

ADDRESSES = {name: f"{name}:1" for name in ("n1", "n2", "n3")}
LIMITS = limits_with(max_command_bytes="64KiB", max_frame_body="1100KiB", segment_bytes="2MiB")


class Site:
    """Three machines and their operator.  Each cluster has a directory for each member."""

    def __init__(self, directory, nursery):
        self.directory, self.network, self.nodes = directory, MemoryNetwork(), {}
        self._nursery, self._stops, self._seeds = nursery, {}, itertools.count()

    async def start(self, cluster_id, *names, founders=()):
        async def run(name, task_status):
            place = {"members": {each: ADDRESSES[each] for each in founders}}
            config = Config(
                node_id=name,
                cluster_id=cluster_id,
                data_directory=self.directory / cluster_id / name,
                max_clients=10,
                limits=LIMITS,
                **place if founders else {"address": ADDRESSES[name], "join": list(ADDRESSES.values())},
            )
            stop, stopped = self._stops[name] = trio.Event(), trio.Event()
            async with open_node(config, StoreMachine(), **self._world(name)) as self.nodes[name]:
                task_status.started()
                await stop.wait()
            stopped.set()

        (self.directory / cluster_id).mkdir(exist_ok=True)
        for name in names:
            await self._nursery.start(run, name)

    async def found(self, *names):
        await self.start("store", *names, founders=names)

    async def grow(self, cluster_id, *names):
        await self.start(cluster_id, *names)
        for name in names:
            await self.nodes["n1"].add_member(name, ADDRESSES[name])

    async def stop(self, *names):
        stops = [self._stops.pop(name) for name in names or list(self._stops)]
        for stop, _ in stops:
            stop.set()
        for _, stopped in stops:
            await stopped.wait()

    async def backup(self, cluster_id="store", name="n1"):
        await self.nodes[name].barrier()
        await self.nodes[name].snapshot()
        newest = max((self.directory / cluster_id / name).glob("*.snapshot"))
        return shutil.copy(newest, self.directory / f"backup{next(self._seeds)}")

    async def restore(self, backup, cluster_id):
        await trio.sleep(5)  # An operator is slower than the elections (O2).
        recovery.restore_snapshot(backup, **self._target(cluster_id))
        await self.start(cluster_id, "n1")

    async def recover(self, survivor, cluster_id):
        recovery.recover([self.directory / survivor], **self._target(cluster_id), accept_data_loss=True)
        await self.start(cluster_id, "n1")

    def _target(self, cluster_id):
        (self.directory / cluster_id).mkdir(exist_ok=True)
        return {"to": self.directory / cluster_id / "n1", "node_id": "n1", "cluster_id": cluster_id}

    def _world(self, host):
        return {"transport": self.network.transport(host), "environment": make_environment(next(self._seeds))}

    @asynccontextmanager
    async def connect(self, cluster_id="store", host="app", machine=StoreMachine):
        async with (
            open_client(ADDRESSES, cluster_id, machine, **self._world(host)) as client,
            use_store(client) as store,
        ):
            yield store


@pytest.fixture
def open_site(tmp_path, monkeypatch):
    monkeypatch.setattr(rebuild, "unix_time", lambda: int(EPOCH + trio.current_time()))
    monkeypatch.setattr(lost_indexes, "PLACEHOLDERS", 100)

    @asynccontextmanager
    async def opened():
        with trio.fail_after(300):
            async with trio.open_nursery() as nursery:
                yield (site := Site(tmp_path, nursery))
                await site.stop()

    return opened


def logged(caplog, words):
    return [record.levelname for record in caplog.records if words in record.getMessage()]


@pytest.mark.parametrize("how", ["restore", pytest.param("recover", marks=pytest.mark.soak)])
async def test_application_resumes(autojump_clock, open_site, caplog, how):
    """On one member, and on those that join it (O5)."""
    reports, mails = [], []

    async def report(lock):
        reports.append((trio.current_time(), lock.token))

    async def send(job):
        mails.append(job.value)

    async with open_site() as site:
        await site.found("n1", "n2", "n3")
        async with (
            site.connect() as store,
            store.mirror("flags/") as flags,
            store.singleton("report", report, every=5),
        ):
            await store.put("flags/kept", 1)
            await store.put("flags/deleted", 2)
            await store.push("mail", "saved")
            await trio.sleep(1)
            backup = await site.backup()
            await site.stop("n3")
            async with store.worker("mail", send):
                await store.put("flags/lost", 3)
                await store.delete("flags/deleted")
                await trio.sleep(2)
                assert (dict(flags), mails) == ({"kept": 1, "lost": 3}, ["saved"])
                await site.stop()
                await site.start("store-2", "n2")
                await trio.sleep(20)
                assert not flags.is_current
                before = len(reports)
                await (site.restore(backup, "store-2") if how == "restore" else site.recover("store/n3", "store-2"))
                await trio.sleep(8)
                assert (dict(flags), flags.is_current) == ({"kept": 1, "deleted": 2}, True)
                assert mails == ["saved", "saved"]
                assert reports[before][1] > reports[before - 1][1]
                await site.nodes["n1"].add_member("n2", ADDRESSES["n2"])
                await site.grow("store-2", "n3")
                await site.stop("n1")
                await store.put("flags/new", 4)
                await store.push("mail", "new")
                await trio.sleep(2)
                assert (flags["new"], mails[2:]) == (4, ["new"])
    assert all(later - earlier >= 5 for (earlier, _), (later, _) in itertools.pairwise(reports))
    assert logged(caplog, "now uses 'store-2'") == ["WARNING"]
    assert not logged(caplog, "restart this program")


@pytest.mark.soak
@pytest.mark.parametrize("rule", [{"every": 60}, {"cron": "* * * * *"}])
async def test_a_singleton_remembers_a_run_that_the_backup_lacks(autojump_clock, open_site, rule):
    async def report(lock):
        dues.append(lock.due)
        has_run.release()

    dues = []
    has_run = trio.Semaphore(0)
    async with open_site() as site:
        await site.found("n1")
        async with site.connect() as store, store.singleton("report", report, **rule):
            await has_run.acquire()
            await trio.sleep(1)
            backup = await site.backup()
            await has_run.acquire()
            await trio.sleep(1)
            await site.stop()
            await site.restore(backup, "store-2")
            await has_run.acquire()
    assert [round((later - earlier).total_seconds()) for earlier, later in itertools.pairwise(dues)] == [60, 60]


@pytest.mark.soak
async def test_several_restores(autojump_clock, open_site):
    """Of a cluster without its founder, of a restored one, and of one backup twice; with each former id (O5)."""

    async def replace_founder(cluster_id):
        await site.grow(cluster_id, "n2", "n3")
        await site.stop("n1")
        await site.nodes["n2"].barrier()
        await site.nodes["n2"].remove_member("n1")

    async with open_site() as site:
        await site.found("n1")
        async with site.connect() as store:
            await store.put("a", 1)
            await replace_founder("store")
            first = await site.backup(name="n2")
            await site.stop()
            await site.restore(first, "store-2")
            await store.put("a", 2)
            await replace_founder("store-2")
            second = await site.backup("store-2", "n2")
            await site.stop()
            await site.restore(second, "store-3")
            for cluster_id in ("store", "store-2", "store-3"):
                async with site.connect(cluster_id, "late") as late:
                    assert (await late.get("a")).value == 2
            async with site.connect("store-3", "late") as late:
                assert (await store.get("a")).value == (await late.get("a")).value == 2
                await site.stop()
                await site.restore(first, "store-4")
                assert (await store.get("a")).value == (await late.get("a")).value == 1
            async with site.connect("other", "late") as late:
                with pytest.raises(NoLeader, match="another cluster, not to 'other'"):
                    await late.get("a")


async def test_leftover_members(autojump_clock, open_site):
    """One without a quorum keeps no client, and two with a quorum get none back, nor into the new cluster (O5)."""
    async with open_site() as site:
        await site.found("n1", "n2", "n3")
        async with site.connect() as store:
            await store.put("a", "saved")
            backup = await site.backup()
            await store.put("a", "lost")
            await site.stop("n1", "n2")
            await trio.sleep(5)
            await site.restore(backup, "store-2")
            assert (await store.get("a")).value == "saved"
            await site.start("store", "n2", founders=ADDRESSES)
            await site.nodes["n2"].barrier()
            await trio.sleep(5)
            await store.put("a", "new")
            await site.stop("n1")
            with pytest.raises(NoLeader, match=r"it is left over [^;]* \(at n2, n3\)"):
                await store.get("a")
            await site.start("store-2", "n1")
            assert (await store.get("a")).value == "new"


@pytest.mark.soak
@pytest.mark.parametrize("how", ["same id", "other id", "restored namesake", "old backup"])
async def test_unrelated_cluster(autojump_clock, open_site, caplog, monkeypatch, how):
    """The client refuses it, and logs the next step once, although the mirror has only logged the outage (O5)."""
    async with open_site() as site:
        await site.found("n1")
        async with site.connect() as store, store.mirror() as keys:
            await store.put("a", 1)
            if how == "old backup":
                await site.grow("store", "n2")
                with monkeypatch.context() as patch:
                    patch.setattr(Bootstrap, "lineage", None)
                    backup = await site.backup()
            await trio.sleep(1)
            await site.stop()
            await trio.sleep(15)
            shutil.rmtree(site.directory / "store")
            if how == "restored namesake":
                await site.found("n1")
                backup = await site.backup()
                await site.stop()
            if how.endswith("id"):
                await site.start("store" if how == "same id" else "other", "n1", founders=["n1"])
            else:
                await site.restore(backup, "store-2")
            await trio.sleep(5)
            with pytest.raises((NoLeader, HandshakeRefused), match="another cluster"):
                await store.put("a", 2)
            assert (dict(keys), keys.is_current) == ({"a": 1}, False)
            assert logged(caplog, "restart this program") == ["ERROR"]
        async with site.connect("other" if how == "other id" else "store") as restarted:
            await restarted.put("a", 3)


async def test_own_machine_stays_with_its_cluster(autojump_clock, open_site):
    """(C1)"""

    class Own(StoreMachine):
        _raft_clients_follow_restores = False

    async with open_site() as site:
        await site.found("n1")
        async with site.connect(machine=Own) as store:
            await store.put("a", 1)
            backup = await site.backup()
            await site.stop()
            await site.restore(backup, "store-2")
            with pytest.raises(NoLeader, match="another cluster, not to 'store'"):
                await store.get("a")


@pytest.mark.soak
@pytest.mark.parametrize("saved", ["nothing", "the session", "the write"])
async def test_write_in_flight(autojump_clock, open_site, saved):
    """The old cluster has applied it, but its answer was lost.  The new one has it at most once (O5)."""
    outcomes = []

    async def push():
        try:
            outcomes.append(await store.push("jobs", "in flight"))
        except OutcomeUnknown:
            outcomes.append(None)

    async with open_site() as site:
        await site.found("n1")
        backups = {"nothing": await site.backup()}
        async with site.connect() as store:
            await store.put("a", 1)
            backups["the session"] = await site.backup()
            async with trio.open_nursery() as nursery:
                site.network.cut("n1", "app")
                nursery.start_soon(push)
                await trio.sleep(0.5)
                backups["the write"] = await site.backup()
                await site.stop()
                site.network.reset("n1", "app")
                site.network.heal()
                await trio.sleep(30)
                assert not outcomes
                await site.restore(backups[saved], "store-2")
            assert await store.queue_length("jobs") == (saved != "nothing")
            if saved == "nothing":
                assert outcomes == [None]
            else:
                async with store.take("jobs") as job:
                    assert outcomes == [job.id]
            await store.put("a", 2)


async def test_leases_and_time(autojump_clock, open_site):
    """The time since the backup counts for its leases, ttls and delays.  A holder loses its lease at once."""

    async def hold(task_status):
        with pytest.raises(LeaseLost):
            async with store.lock("later", ttl=600):
                task_status.started()
                await trio.sleep_forever()

    async with open_site() as site:
        await site.found("n1")
        async with site.connect() as store:
            began = trio.current_time()
            for seconds in (20, 80):
                await store.put(f"ttl/{seconds}", 1, ttl=seconds)
                await store.push("jobs", seconds, delay=seconds)
            async with store.lock("short", ttl=20), store.lock("long", ttl=70):
                backup = await site.backup()
            with trio.fail_after(60):
                async with trio.open_nursery() as nursery:
                    await nursery.start(hold)
                    await site.stop()
                    await trio.sleep(45)
                    await site.restore(backup, "store-2")
            assert [await store.get(f"ttl/{seconds}") is None for seconds in (20, 80)] == [True, False]
            async with store.lock("short", wait=False), store.take("jobs", wait=False) as job:
                assert job.value == 20
            with pytest.raises(Conflict):
                async with store.lock("long", wait=False):
                    pass
            async with store.lock("long"):
                assert 70 <= trio.current_time() - began < 73
            async with store.take("jobs"):
                assert 80 <= trio.current_time() - began < 83


@pytest.mark.gate_cases(1)
@pytest.mark.parametrize("finishes", ["in the outage", "afterwards"])
async def test_worker_that_was_waiting_in_the_backup(autojump_clock, open_site, finishes):
    """Its job is lost.  Finishing that must not finish the job which the restored cluster has given its lease (O5)."""
    mails, may_finish = [], trio.Event()

    async def send(job):
        mails.append(job.value)
        await may_finish.wait()

    async with open_site() as site:
        await site.found("n1")
        async with site.connect() as store, store.worker("mail", send, ttl=600):
            await trio.sleep(2)
            backup = await site.backup()
            await store.push("mail", "lost")
            await trio.sleep(1)
            await site.stop()
            site.network.refuse("n1", source="app")
            if finishes == "in the outage":
                may_finish.set()
            await site.restore(backup, "store-2")
            async with site.connect(host="other") as other:
                await other.push("mail", "new")
            site.network.stop_refusing("n1", source="app")
            await store.get("a")
            may_finish.set()
            await trio.sleep(10)
            assert mails == ["lost", "new"]
            assert await store.queue_length("mail") == 0


@pytest.mark.soak
async def test_batch_that_finishes_a_lost_job_does_not_reach_the_restored_cluster(autojump_clock, open_site):
    """As above.  The restore cancels the worker's commit, but another write of its batch still waits (O5)."""
    mails, may_finish = [], trio.Event()

    async def send(job):
        mails.append(job.value)
        await may_finish.wait()
        await store.commit([], finish=job)

    async def put(key):
        if key != "alone":
            await may_finish.wait()
        with suppress(OutcomeUnknown):
            await store.put(key, 1)

    async with open_site() as site, trio.open_nursery() as nursery:
        await site.found("n1")
        async with site.connect() as store, store.worker("mail", send, ttl=600):
            await store.put("the backup knows this session", 1)
            await trio.sleep(2)
            backup = await site.backup()
            await store.push("mail", "lost")
            await trio.sleep(1)
            await site.stop()
            site.network.refuse("n1", source="app")
            store._calls.why_not_connected = str  # As in the moment before the client notices the outage.
            for key in ("alone", *"abcdefgh"):
                nursery.start_soon(put, key)
            await trio.sleep(0.1)
            may_finish.set()
            await site.restore(backup, "store-2")
            async with site.connect(host="other") as other:
                await other.push("mail", "new")
            site.network.stop_refusing("n1", source="app")
            await trio.sleep(10)
            assert mails == ["lost", "new"]
            assert await store.get("a") is None  # No part of the batch has arrived.


@pytest.mark.parametrize("how", ["restore", pytest.param("recover", marks=pytest.mark.soak)])
async def test_no_integer_revision_comes_again(autojump_clock, open_site, how):
    """Also after a second restore of the same backup (O2)."""
    async with open_site() as site:
        await site.found("n1")
        async with site.connect() as store:
            raw = RawStore(store)
            kept = (await raw.run(Write("k", b"kept"))).revision
            backup = await site.backup()
            await site.stop()
            shutil.copytree(site.directory / "store" / "n1", site.directory / "behind")
            await site.found("n1")
            for name in ("second", "third"):
                lost = [(await raw.run(Write("k", b"lost"))).revision for _ in range(3)]
                await site.stop()
                await trio.sleep(5)
                await (site.restore(backup, name) if how == "restore" else site.recover("behind", name))
                await raw.announce("n1", "")
                with pytest.raises(HistoryGone):
                    await raw.changes("k", since=lost[-1] + 1)
                first = (await raw.run(Write("k", b"new"))).revision
                assert lost[-1] < first < 10**14
                assert not (await raw.run(Transaction([Compare("k", "modified", "==", lost[0])]))).succeeded
                for since in (kept + 1, first):
                    assert (await raw.changes("k", since=since)).items == [
                        (Record("k", b"new", kept, first, 2, 0), None)
                    ]
                with pytest.raises(HistoryGone):
                    await raw.changes("k", since=lost[0] + 1)


@pytest.mark.soak
@pytest.mark.parametrize("how", ["restore", pytest.param("recover", marks=pytest.mark.soak)])
@pytest.mark.parametrize("has_jumped", [False, pytest.param(True, marks=pytest.mark.soak)])
async def test_integer_revisions_fit_lua_unless_they_jumped(autojump_clock, open_site, monkeypatch, how, has_jumped):
    """Also if a key expires before the first write, and through elections.  Native revisions keep their order."""

    async def write():
        await store.put("brief", 0, ttl=2)
        revisions.append((await store.put("k", 0), (await raw.run(Read("k"))).revision))

    revisions, names = [], ["store", "second", "third", "fourth"]
    async with open_site() as site:
        await site.found("n1")
        async with site.connect() as store:
            raw = RawStore(store)
            for old, new in itertools.pairwise(names):
                await write()
                backup = await site.backup(old)
                await write()
                await site.stop()
                await trio.sleep(30)
                with monkeypatch.context() as patch:
                    if has_jumped and new == "second":
                        patch.setattr(startup, "_begin_restored_cluster", lambda *_: None)  # As 0.4.0 does.
                    await (site.restore(backup, new) if how == "restore" else site.recover(f"{old}/n1", new))
                for _ in range(2):
                    await site.nodes["n1"].barrier()
                    await raw.announce("n1", "")
                    await write()
                    await site.stop()
                    await site.start(new, "n1")
    for each in zip(*revisions, strict=True):
        assert [*each] == sorted(set(each))
    assert (revisions[-1][1] > 10**14) == has_jumped


async def test_limited_client_writes_again_if_its_session_began_beyond_the_recovered_log(autojump_clock, open_site):
    async with open_site() as site:
        site.network.has_certificates = True
        site.network.certificates |= {"other": "client", "app": Rights("shop", may_write=True).uri}
        await site.found("n1")
        await site.nodes["n1"].barrier()
        await site.stop()
        shutil.copytree(site.directory / "store/n1", site.directory / "survivor")
        await site.found("n1")
        async with site.connect(host="other") as other:
            for number in range(lost_indexes.PLACEHOLDERS + 20):
                await other.put("key", number)
        async with site.connect() as shop:
            await shop.put("shop/key", 1)
            await site.stop()
            await site.recover("survivor", "store-2")
            await trio.sleep(10)
            await shop.put("shop/key", 2)
            assert (await shop.get("shop/key")).value == 2
