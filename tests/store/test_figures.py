"""The store in the status, the metrics and the log."""

import contextlib

import pytest
import trio

from tests.monitoring.support import samples_of, web_of
from tests.store.driving import MEDIUM, SETTINGS, Driver, client_store, commit, commit_v2, put
from tests.support.extent import extent
from tests.support.status import problem, until_status
from trio_raft import Figure, StateMachine
from trio_raft.store import Push, StoreFull, StoreMachine
from trio_raft.store._format import commands_v1 as v1
from trio_raft.store._format import commands_v2 as v2
from trio_raft.store._format import commands_v3 as v3
from trio_raft.store._machine.leases import MAX_LEASES

pytestmark = pytest.mark.slow


async def values(node):
    return {each.name.removeprefix("store_"): each.value for each in (await node.status()).figures}


def figure(driver, name):
    return next((each for each in driver.machine.status_figures(driver.time) if each.name == f"store_{name}"), None)


@pytest.mark.soak
async def test_store_fills_and_gets_room(raft_cluster, caplog):
    async with raft_cluster(StoreMachine, SETTINGS, size=extent(1, 3)) as cluster, client_store(cluster) as store:
        web, leader = await web_of(cluster), await cluster.wait_leader()
        await store.set_quota(20_000)
        for number in range(24):
            await store.put(f"secret/{number}", "x" * 500)
        status = await until_status(leader, "healthy", ("nearly_full", ""))
        assert problem(status, "nearly_full").text == "store size is at 85% of the limit (17KiB of 20KiB)"
        await trio.sleep(2)
        with contextlib.suppress(StoreFull):
            for number in range(24, 100):
                await store.put(f"secret/{number}", "x" * 650)
        assert 200 < 20_000 - (await store.usage()).size < 900
        await trio.sleep(70)
        assert [each.levelname for each in caplog.records if "store size" in each.message] == ["WARNING", "ERROR"]

        # Also after a restart from a snapshot.
        for name in cluster.ids:
            await cluster.nodes[name].snapshot()
            await cluster.restart(name)
            await cluster.wait_leader()
        for name in cluster.ids:
            status = await until_status(cluster.nodes[name], "degraded", ("full", ""))
            assert "trio-raft quota SIZE" in problem(status, "full").remedy
            assert (await web.get(f"http://{name}/readyz")).is_success
            metrics = (await web.get(f"http://{name}/metrics")).text
            assert [value for _, value in samples_of(metrics, "trio_raft_figure_full")] == [1, 0]
            assert [value for _, value in samples_of(metrics, "trio_raft_store_size_limit_bytes")] == [20_000]
            assert "secret" not in metrics + (await web.get(f"http://{name}/status")).text

        await store.delete("secret/0")
        await until_status(await cluster.wait_leader(), "healthy", ("nearly_full", ""))
        await store.set_quota(1 << 20)
        await until_status(await cluster.wait_leader(), "healthy")


@pytest.mark.parametrize(("used", "at_once", "later"), [(10, False, False), (60, True, False), (95, True, True)])
def test_one_large_write_does_not_make_a_store_full(used, at_once, later):
    driver = Driver()
    driver.apply(v1.StoreQuotaV1(100_000))
    driver.apply(commit_v2(put("a", bytes(used * 1000))))
    with pytest.raises(StoreFull):
        driver.apply(commit_v2(put("b", bytes(95_000))))
    assert figure(driver, "size_bytes").is_full == at_once
    driver.advance(61)
    assert figure(driver, "size_bytes").is_full == later
    # The refusal is forgotten once there was room.
    driver.apply(commit_v2(v1.DeleteV1("a")))
    driver.apply(commit_v2(put("a", bytes(95_000))))
    assert not figure(driver, "size_bytes").is_full


def test_leases_have_a_limit():
    driver = Driver()
    for number in range(MAX_LEASES):
        driver.apply(v1.StoreLeaseV1(f"{number:032}", 60.0))
    assert figure(driver, "leases").is_full
    driver.apply(v1.StoreReleaseV1(f"{0:032}", 60.0, False))
    assert not figure(driver, "leases").is_full


async def test_counts_and_the_oldest_job(raft_cluster):
    async def hold(store):
        async with store.lock("lock"):
            await trio.sleep_forever()

    async with raft_cluster(StoreMachine, SETTINGS) as cluster, client_store(cluster) as store:
        leader = await cluster.wait_leader()
        await store.put("key", 1)
        failed = await store.push("failing", 1)
        with contextlib.suppress(KeyError):
            async with store.take("failing", attempts=1):
                raise KeyError
        await store.push("later", 1, delay=8)
        await trio.sleep(4)
        assert (await values(leader))["oldest_job_seconds"] == 0
        await trio.sleep(14)
        for node in cluster.nodes.values():
            [age] = [each.value for each in node.statistics().figures if each.name == "store_oldest_job_seconds"]
            assert age == pytest.approx(10, abs=2)

        async with trio.open_nursery() as nursery:
            for _ in range(3):
                nursery.start_soon(hold, store)
            await trio.sleep(1)
            await leader.snapshot()
            await cluster.restart(leader.node_id)
            await trio.sleep(3)
            expected = {"keys": 1, "leases": 3, "waiters": 2, "jobs": 2, "failed_jobs": 1}
            for node in cluster.nodes.values():
                assert expected.items() <= {each.name[6:]: each.value for each in node.statistics().figures}.items()
            nursery.cancel_scope.cancel()
        async with store.take("later"):
            await store.requeue_job(failed)
        await trio.sleep(5)
        found = await values(await cluster.wait_leader())
        assert (found["leases"], found["waiters"], found["jobs"], found["failed_jobs"]) == (0, 0, 1, 0)
        assert found["oldest_job_seconds"] == pytest.approx(5, abs=1)


def test_jobs_of_format_1_have_no_false_age():
    driver = Driver()
    driver.apply(commit(v1.PushV1("q", b"\1")))
    assert figure(driver, "oldest_job_seconds") is None
    driver.apply(commit_v2(v2.PushV2("q", b"\1", 1000.0)))
    assert figure(driver, "oldest_job_seconds").value == 0
    driver.advance(20)
    assert figure(driver, "oldest_job_seconds").value == 20


async def test_queues_add_no_metrics(raft_cluster):
    async with raft_cluster(StoreMachine, MEDIUM, size=1) as cluster, client_store(cluster) as store:
        web = await web_of(cluster)
        await store.push("first", 1)
        before = (await web.get("http://n1/metrics")).text
        await store.commit(Push(f"secret {number}", 1) for number in range(1000))
        await trio.sleep(1)
        after = (await web.get("http://n1/metrics")).text
        assert (after.count("\n"), "secret" in after) == (before.count("\n"), False)
        assert samples_of(after, "trio_raft_store_jobs")[0][1] == 1001


@pytest.mark.gate_cases(1)
@pytest.mark.parametrize("in_thread", [False, True])
async def test_own_machine_adds_its_figures(raft_cluster, in_thread):
    class Own(StateMachine[int, None]):
        runs_in_thread = in_thread

        def apply(self, entry):
            pass

        def status_figures(self, time):
            yield Figure("seats", 7)
            raise KeyError

    async with raft_cluster(lambda: StoreMachine(Own()), SETTINGS, size=1) as cluster, client_store(cluster) as store:
        await store.put("key", 1)
        await until_status(cluster.nodes["n1"], "healthy", ("figures_failed", "n1"))
        assert {"keys": 1, "seats": 7}.items() <= (await values(cluster.nodes["n1"])).items()


@pytest.mark.soak
async def test_schedules_that_fail_and_are_overdue(raft_cluster, caplog):
    class Own(StateMachine[int, None]):
        """As many figures as fit beside the store's in 0.4.0."""

        def apply(self, entry):
            pass

        def status_figures(self, time):
            return [Figure(f"own_{number}", 1) for number in range(25)]

    async def fail(_lock):
        raise ValueError("secret")

    async def counts():
        found = await values(leader)
        return [found.get(name) for name in ("schedules", "overdue_schedules", "failed_schedules")]

    async with raft_cluster(lambda: StoreMachine(Own()), SETTINGS, size=1) as cluster, client_store(cluster) as store:
        web, leader = await web_of(cluster), await cluster.wait_leader()
        await store.put("key", 1)
        assert await counts() == [None] * 3
        async with store.singleton("secret", fail, every=10):
            await trio.sleep(5)
        await trio.sleep(60)
        assert await counts() == [1, 0, 1]
        await trio.sleep(10)
        notice = problem(await until_status(leader, "healthy", ("schedule_overdue", "")), "schedule_overdue")
        assert (notice.text, "trio-raft schedule list" in notice.remedy) == ("1 schedule is overdue", True)
        await trio.sleep(70)
        assert [each.levelname for each in caplog.records if notice.text in each.message] == ["WARNING"]
        [name] = cluster.ids
        metrics = (await web.get(f"http://{name}/metrics")).text
        assert [value for _, value in samples_of(metrics, "trio_raft_store_overdue_schedules")] == [1]
        assert "secret" not in metrics + (await web.get(f"http://{name}/status")).text
        await store._calls.propose(v3.StoreRepairScheduleV3("secret", remove=True))
        await until_status(leader, "healthy")
