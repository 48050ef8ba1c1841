"""A worker's outcome comes after the store's earlier writes (X9), and never reaches a job of a restored store (O5).

Each scene runs again with a deliberate fault, which it must notice.
"""

import attrs
import pytest
import trio
import trio.testing

from tests.store import test_restores
from tests.store.driving import MEDIUM, client_store
from tests.store.test_outages import store_of_three
from trio_raft.store._client.calls import Calls
from trio_raft.store._client.deliveries import Delivery
from trio_raft.store._client.worker_session import WorkerSession

open_site = test_restores.open_site

pytestmark = pytest.mark.slow


async def wait_until_finished(store, job_id):
    with trio.fail_after(60):
        while await store.get_job(job_id) is not None:  # noqa: ASYNC110
            await trio.sleep(0.05)


# ---------------------------------------------------------------------------------------- earlier writes


async def keys_at_acknowledgement(raft_cluster, size, count):
    """The function returns while other tasks still write.  Returns how many of their keys precede its job's end."""

    async def function(job):
        for number in range(count):
            nursery.start_soon(store.put, f"part/{number}", bytes(size))
        await trio.testing.wait_all_tasks_blocked()

    settings = attrs.evolve(MEDIUM, limits=attrs.evolve(MEDIUM.limits, pending_bytes=20_000))
    async with store_of_three(raft_cluster, "client", settings) as (cluster, store, _), client_store(cluster) as other:
        for member in cluster.ids:
            cluster.network.set_bandwidth("app", member, 80_000)
        keys_before = (await other.usage()).keys
        async with trio.open_nursery() as nursery, store.worker("mail", function):
            await wait_until_finished(other, await other.push("mail", 1))
            return (await other.usage()).keys - keys_before


async def value_after_cancelled_write(raft_cluster):
    """A failover delays a write that the function has given up.  Another program writes when the job is finished."""

    async def function(job):
        cluster.network.clog("app", leader, 8)
        cluster.network.cut(leader, "app")  # Or the leader drops the closed connection before the write arrives.
        with trio.move_on_after(0.1):
            await store.put("document", "of the job")

    async with store_of_three(raft_cluster, "client") as (cluster, store, (leader, _)), client_store(cluster) as other:
        async with store.worker("mail", function, ttl=60):
            await trio.sleep(2)
            await wait_until_finished(other, await other.push("mail", 1))
            await other.put("document", "after the job")
            await trio.sleep(10)
        return (await other.get("document")).value


@pytest.mark.parametrize(("size", "count"), [pytest.param(2000, 100, marks=pytest.mark.soak), (100_000, 4)])
async def test_an_acknowledgement_comes_after_earlier_writes(raft_cluster, size, count):
    """Many small ones, and large ones (X9)."""
    assert await keys_at_acknowledgement(raft_cluster, size, count) == count


async def test_a_cancelled_write_does_not_follow_the_acknowledgement(raft_cluster):
    """It reaches the leader only after the worker has gone on through another member (X9)."""
    assert await value_after_cancelled_write(raft_cluster) == "after the job"


async def test_fault_of_not_waiting_for_writes_is_caught(raft_cluster, monkeypatch):
    monkeypatch.setattr(Calls, "writes_are_settled", True)
    assert await keys_at_acknowledgement(raft_cluster, 100_000, 4) < 4


async def test_fault_of_ignoring_cancelled_writes_is_caught(raft_cluster, monkeypatch):
    monkeypatch.setattr(Calls, "writes_are_settled", property(lambda calls: calls.writes.are_idle))
    assert await value_after_cancelled_write(raft_cluster) == "of the job"


# ---------------------------------------------------------------------------------------- a restore


@attrs.frozen
class AfterRestore:
    """Values of jobs.  Those that arrive together begin in any order, so the first three lists are sorted."""

    lost: list
    cancelled: list
    started: list
    remaining: list
    """In the restored store."""


async def restore_under_a_worker(open_site):
    """The backup has the running job "kept", and the worker as a waiter.  Then the worker gets two more jobs.

    One of them returns in the outage.  The restored store gives its number to a job that never ends.
    """
    jobs, cancelled, may_return = [], [], trio.Event()

    async def function(job):
        jobs.append(job)
        try:
            if job.value != "returns":
                await trio.sleep_forever()
            await may_return.wait()
        except trio.Cancelled:
            cancelled.append(job.value)
            raise

    async with open_site() as site:
        await site.found("n1")
        async with site.connect() as store, store.worker("mail", function, concurrency=5, ttl=600, grace=0):
            await store.push("mail", "kept")
            await trio.sleep(2)
            backup = await site.backup()
            for value in ("returns", "forgotten"):
                await store.push("mail", value)
            await trio.sleep(1)
            await site.stop()
            site.network.refuse("n1", source="app")
            may_return.set()
            await site.restore(backup, "store-2")
            async with site.connect(host="other") as other:
                await other.push("mail", "new")
                site.network.stop_refusing("n1", source="app")
                await trio.sleep(15)
                return AfterRestore(
                    lost=sorted(job.value for job in jobs if job.lost.is_set()),
                    cancelled=sorted(cancelled),
                    started=sorted(job.value for job in jobs),
                    remaining=[job.value for job in (await other.list_jobs("mail")).items],
                )


async def test_a_worker_gives_up_its_jobs_after_a_restore(autojump_clock, open_site):
    """Also the job that the backup knows as its own.  The outcome that it still has finishes no other job (O5)."""
    assert await restore_under_a_worker(open_site) == AfterRestore(
        lost=["forgotten", "kept", "returns"],
        cancelled=["forgotten", "kept"],
        started=["forgotten", "kept", "new", "returns"],
        remaining=["kept", "new"],
    )


async def test_fault_of_keeping_jobs_is_caught(autojump_clock, open_site, monkeypatch):
    monkeypatch.setattr(Delivery, "lose", lambda delivery: None)
    found = await restore_under_a_worker(open_site)
    assert (found.lost, found.cancelled) == (["returns"], [])


async def test_fault_of_not_beginning_anew_is_caught(autojump_clock, open_site, monkeypatch):
    stop = WorkerSession.stop

    def stop_as_the_same_worker(session):
        session._begin = lambda: None
        stop(session)

    monkeypatch.setattr(WorkerSession, "stop", stop_as_the_same_worker)
    assert "new" not in (await restore_under_a_worker(open_site)).remaining
