"""What ``mirror``, ``singleton`` and ``worker`` do over time: in outages, in deploys, and when their function fails."""

import dataclasses
import functools
import itertools
import random
from contextlib import AsyncExitStack, suppress

import attrs
import pytest
import trio

from tests.store import applications
from tests.store.driving import MEDIUM, SETTINGS, client_store, one_store, two_stores
from tests.store.promises import BrokenPromise
from tests.support.extent import extent
from trio_raft.store import Delete, InvalidArgument, Job, Push, Put, StoreMachine, use_store
from trio_raft.store._background import mirror, mirror_task
from trio_raft.store._background.singleton import Singleton
from trio_raft.store._machine import history, leases, run_rules
from trio_raft.testing import running_cluster


@dataclasses.dataclass
class Mail:
    to: str


class Runs:
    """A function that notes when it starts, and how it ends."""

    def __init__(self, seconds=0.0, error=None):
        self.seconds, self.error, self.starts, self.ends = seconds, error, [], []

    async def __call__(self, lease):
        self.lease = lease
        self.starts.append(trio.current_time())
        try:
            await trio.sleep(self.seconds)
        except trio.Cancelled:
            self.ends.append("cancelled")
            raise
        self.ends.append("done")
        if self.error is not None:
            raise self.error

    def gaps(self):
        return [round(later - earlier) for earlier, later in itertools.pairwise(self.starts)]


def lines(caplog, name):
    return [record.getMessage() for record in caplog.records if record.getMessage().startswith(f"the {name}")]


async def jobs(store, queue="mail"):
    return [(job.value, job.attempts, job.is_taken) for job in (await store.list_jobs(queue)).items]


# ---------------------------------------------------------------------------------------- all three


@pytest.mark.soak
@pytest.mark.slow
@pytest.mark.parametrize(
    ("role", "seconds"), [("client", 15), *extent([], [("member", 15), ("client", 100), ("member", 100)])]
)
async def test_all_three_resume_after_an_outage_and_log_two_lines(raft_cluster, caplog, role, seconds):
    report, lead, send = Runs(), Runs(1e6), Runs()
    async with raft_cluster(StoreMachine, SETTINGS) as cluster, client_store(cluster, "other") as other:
        await cluster.wait_leader()
        await other.commit([Put("flags/dark", False), Put("flags/old", 1)])
        async with (
            client_store(cluster, "app") if role == "client" else use_store(cluster.nodes["n1"]) as store,
            store.mirror("flags/") as flags,
            store.singleton("report", report, every=10),
            store.singleton("lead", lead),
            store.worker("mail", send, concurrency=8),
        ):
            await trio.sleep(5)
            assert flags.is_current
            cluster.partition(["app" if role == "client" else "n1"])
            await trio.sleep(3)
            assert (flags.is_current, flags) == (False, {"dark": False, "old": 1})
            await other.commit([Put("flags/dark", True), Delete("flags/old")])
            await other.push("mail", 1)
            await trio.sleep(seconds - 3)
            assert lead.ends == ["cancelled"]
            reports = len(report.starts)
            cluster.heal()
            await trio.sleep(8)
            assert (flags.is_current, flags) == (True, {"dark": True})
            assert (len(report.starts) - reports, len(lead.starts), send.ends) == (1, 2, ["done"])
            await trio.sleep(extent(12, 30))
    for name in ("mirror", "singleton 'report'", "singleton 'lead'", "worker"):
        began, ended = [line for line in lines(caplog, name) if "has missed a run" not in line]
        assert ("is interrupted" in began, "command" in began, len(began) < 600) == (True, False, True)
        assert "has resumed" in ended


async def test_each_trouble_is_logged_whichever_task_has_it(raft_cluster, caplog):
    async with one_store(raft_cluster) as store, store.worker("mail", Runs(1e6), concurrency=3):
        for number, job_id in enumerate([await store.push("mail", 1) for _ in range(2)], 1):
            await trio.sleep(10)
            await store.delete_job(job_id)
            await trio.sleep(2)
            assert ["has resumed" in line for line in lines(caplog, "worker")] == [False, True] * number


async def test_an_outage_after_a_refusal_is_logged(raft_cluster, caplog, monkeypatch):
    async with two_stores(raft_cluster) as (cluster, store, _):
        monkeypatch.setattr(leases, "MAX_LEASES", 0)
        async with store.singleton("report", Runs(), every=600):
            await trio.sleep(3)
            monkeypatch.undo()
            await trio.sleep(10)
            cluster.partition(["app"])
            await trio.sleep(9)
            cluster.heal()
            await trio.sleep(10)
    assert ["has resumed" in line for line in lines(caplog, "singleton")] == [False, True] * 2


@pytest.mark.soak
async def test_a_refusal_ends_in_the_log_also_where_the_next_attempt_waits(raft_cluster, caplog, monkeypatch):
    async with two_stores(raft_cluster) as (_, store, other):
        monkeypatch.setattr(leases, "MAX_LEASES", 0)
        async with store.singleton("report", Runs(), every=600), other.singleton("report", Runs(), every=600):
            await trio.sleep(32)
            monkeypatch.undo()
            await trio.sleep(15)
    assert ["has resumed" in line for line in lines(caplog, "singleton")] == [False, False, True, True]


async def test_a_refusal_of_some_tasks_is_one_trouble(raft_cluster, caplog, monkeypatch):
    monkeypatch.setattr(leases, "MAX_LEASES", 2)
    async with one_store(raft_cluster) as store, store.worker("mail", Runs(0.5), concurrency=3):
        for number in range(extent(12, 30)):
            await store.push("mail", number)
            await trio.sleep(1)
    [began] = lines(caplog, "worker")
    assert "StoreFull" in began


@pytest.mark.gate_cases(1)
@pytest.mark.parametrize("block", ["worker", "singleton"])
async def test_an_error_beside_a_cancel_is_logged_and_does_not_end_the_store(raft_cluster, caplog, block):
    async def fail_in_clean_up():
        try:
            await trio.sleep_forever()
        finally:
            raise ValueError("no paper")

    async def function(_):
        async with trio.open_nursery() as nursery:
            nursery.start_soon(fail_in_clean_up)
            nursery.start_soon(trio.sleep_forever)

    async with one_store(raft_cluster) as store:
        await store.push("mail", 1)
        async with getattr(store, block)("mail", function):
            await trio.sleep(1)
        await store.put("still", "open")
    assert "ValueError: no paper" in caplog.text


@pytest.mark.soak
@pytest.mark.parametrize(
    "kind",
    [
        KeyboardInterrupt,
        pytest.param(SystemExit, marks=pytest.mark.soak),
        BaseException,
        pytest.param(pytest.fail.Exception, marks=pytest.mark.soak),
    ],
)
async def test_a_base_exception_in_a_function_ends_the_store_in_order(raft_cluster, kind):
    async def send(job):
        await trio.sleep(job.value)
        if job.value == 1:
            raise kind

    async with two_stores(raft_cluster) as (cluster, other, _):
        await other.commit([Push("mail", 1), Push("mail", 3)])
        with pytest.raises(kind):
            async with client_store(cluster) as store, store.lock("a"), store.worker("mail", send, concurrency=2):
                await trio.sleep(100)
        assert (await jobs(other), await other.holders("a")) == ([(1, 0, False)], ())


@pytest.mark.soak
async def test_all_three_may_begin_in_an_outage(raft_cluster):
    report, send = Runs(), Runs()
    async with two_stores(raft_cluster) as (cluster, store, other), trio.open_nursery() as nursery:
        await other.put("flags/dark", True)
        await other.push("mail", 1)
        cluster.partition(["app"])

        async def heal():
            await trio.sleep(40)
            cluster.heal()

        nursery.start_soon(heal)
        async with store.singleton("report", report, every=60), store.worker("mail", send):
            async with store.mirror("flags/") as flags:
                assert (flags, flags.is_current) == ({"dark": True}, True)
            await trio.sleep(10)
    assert (report.ends, send.ends) == (["done"], ["done"])


@pytest.mark.soak
async def test_an_election_is_no_trouble(raft_cluster, caplog):
    lead = Runs(1e6)
    async with raft_cluster(StoreMachine, SETTINGS) as cluster, client_store(cluster) as store:
        async with store.mirror() as everything, store.singleton("lead", lead), store.worker("mail", Runs()):
            await trio.sleep(2)
            await cluster.kill((await cluster.wait_leader()).node_id)
            for _ in range(100):
                await trio.sleep(0.1)
                assert (everything.is_current, lead.ends) == (True, [])
    assert lines(caplog, "") == []


async def test_blocks_end_in_time_in_an_outage_and_raise_their_own_error(raft_cluster):
    async with two_stores(raft_cluster) as (cluster, store, _):
        await store.push("mail", 1)
        with pytest.raises(KeyError), trio.fail_after(20):
            async with store.mirror(), store.singleton("lead", Runs(1e6)), store.worker("mail", Runs(1e6)):
                await trio.sleep(1)
                cluster.partition(["app"])
                began = trio.current_time()
                raise KeyError
        assert trio.current_time() - began < 5 + 2 + 2
        cluster.heal()


async def test_closing_the_store_first_ends_them_quietly(raft_cluster, caplog):
    lead = Runs(1e6)
    async with two_stores(raft_cluster) as (cluster, other, _), AsyncExitStack() as blocks:
        async with client_store(cluster, "closed") as store:
            for block in (store.mirror(), store.singleton("lead", lead), store.worker("mail", Runs())):
                await blocks.enter_async_context(block)
            await trio.sleep(2)
        assert (lead.ends, await other.holders("lead")) == (["cancelled"], ())
        with pytest.raises(trio.ClosedResourceError):
            await blocks.enter_async_context(store.worker("mail", Runs()))
    assert lines(caplog, "") == []


@pytest.mark.gate_cases(6)
@pytest.mark.parametrize(
    ("error", "text", "call"),
    [
        (TypeError, "prefix", lambda store: store.mirror(1)),
        (InvalidArgument, "prefix", lambda store: store.mirror("x" * 2000)),
        (TypeError, "without calling it", lambda store: store.singleton("a", None)),
        (TypeError, "one argument", lambda store: store.singleton("a", lambda: None)),
        (InvalidArgument, "name", lambda store: store.singleton("", Runs())),
        (InvalidArgument, "name", lambda store: store.singleton("x" * 1020, Runs(), every=1)),
        (InvalidArgument, "period", lambda store: store.singleton("a", Runs(), every=0)),
        (TypeError, "'5s'", lambda store: store.singleton("a", Runs(), every="daily")),
        (InvalidArgument, "months", lambda store: store.singleton("a", Runs(), every="1M")),
        (InvalidArgument, "every or cron", lambda store: store.singleton("a", Runs(), every=1, cron="@daily")),
        (InvalidArgument, "cron", lambda store: store.singleton("a", Runs(), cron="0 3 30 2 *")),
        (InvalidArgument, "cron", lambda store: store.singleton("a", Runs(), cron="")),
        (InvalidArgument, "zone", lambda store: store.singleton("a", Runs(), cron="@daily", zone="Europe/Bonn")),
        (InvalidArgument, "zone", lambda store: store.singleton("a", Runs(), every="1d", zone="UTC")),
        (InvalidArgument, "time_limit", lambda store: store.singleton("a", Runs(), time_limit=0)),
        (InvalidArgument, "ttl", lambda store: store.singleton("a", Runs(), ttl=1)),
        (InvalidArgument, "queue", lambda store: store.worker("", Runs())),
        (InvalidArgument, "concurrency", lambda store: store.worker("a", Runs(), concurrency=0)),
        (InvalidArgument, "attempts", lambda store: store.worker("a", Runs(), attempts=0)),
        (InvalidArgument, "grace", lambda store: store.worker("a", Runs(), grace=float("nan"))),
    ],
)
async def test_a_wrong_argument_raises_at_once(raft_cluster, error, text, call):
    async with one_store(raft_cluster) as store:
        with pytest.raises(error, match=text):
            await call(store).__aenter__()


# ---------------------------------------------------------------------------------------- mirror


@pytest.mark.soak
async def test_a_mirror_loads_again_when_its_history_is_gone(raft_cluster, monkeypatch):
    monkeypatch.setattr(history, "HISTORY_BYTES", 16 << 10)
    monkeypatch.setattr(history, "BLOCK_BYTES", 4 << 10)
    async with two_stores(raft_cluster) as (cluster, store, other):
        await other.commit([Put("flags/kept", 1), Put("flags/deleted", 1), Put("flags/expired", 1, ttl=5)])
        async with store.mirror("flags/") as flags:
            cluster.partition(["app"])
            await other.commit([Delete("flags/deleted"), Put("flags/new", 2)])
            await trio.sleep(6)
            for number in range(50):
                await other.put("noise", number)
            cluster.heal()
            seen = []
            for _ in range(5000):
                await trio.sleep(0.001)
                seen.append((dict(flags), flags.is_current))
    states = [state for state, _ in itertools.groupby(seen)]
    assert states == [({"kept": 1, "deleted": 1, "expired": 1}, False), ({"kept": 1, "new": 2}, True)]


async def test_a_key_that_does_not_fit_raises_and_is_logged(raft_cluster, caplog):
    async with one_store(raft_cluster) as store:
        await store.commit([Put("mail/good", Mail("ann")), Put("mail/bad", {"from": "secret"})])
        async with store.mirror("mail/", value_type=Mail) as mails:
            assert mails["good"] == Mail("ann")
            with pytest.raises(InvalidArgument, match=r"'mail/bad'.*\bto\b"):
                mails["bad"]
            await store.commit([Put("mail/good", []), Put("mail/bad", Mail("bob"))])
            await trio.sleep(1)
            assert (mails["bad"], mails.is_current) == (Mail("bob"), True)
    first, second = lines(caplog, "mirror")
    assert ("'mail/bad'" in first, "secret" in first, "'mail/good'" in second) == (True, False, True)


async def test_a_mirror_stays_current_under_large_commits(raft_cluster):
    async with one_store(raft_cluster, MEDIUM) as store, store.mirror("k/") as keys:
        for number in range(extent(3, 8)):
            await store.commit([Put(f"k/{key}", number) for key in range(1000)])
            await trio.sleep(0.5)
            assert (keys.is_current, set(keys.values())) == (True, {number})


# ---------------------------------------------------------------------------------------- singleton


@pytest.mark.soak
async def test_a_period_lasts_through_deploys_and_missed_ones_get_one_run(raft_cluster):
    report = Runs(1)
    async with two_stores(raft_cluster) as (_, *stores):
        for store in stores * 4:
            async with store.singleton("report", report, every="8s"):
                await trio.sleep(2.3)
        assert report.gaps() == [8, 8]
        await trio.sleep(25)
        async with stores[0].singleton("report", report, every=8), stores[1].singleton("report", report, every=8):
            await trio.sleep(18)
    assert report.gaps()[3:] == [8, 8]


@pytest.mark.soak
async def test_a_long_run_is_followed_by_one_run(raft_cluster):
    report = Runs(35)
    async with one_store(raft_cluster) as store, store.singleton("report", report, every=10):
        await trio.sleep(1)
        report.seconds = 0
        await trio.sleep(50)
    assert report.gaps() == [35, 10]


@pytest.mark.soak
async def test_a_periodic_function_that_raises_is_logged_and_keeps_its_period(raft_cluster, caplog):
    report = Runs(error=ValueError("no paper"))
    async with one_store(raft_cluster) as store, store.singleton("report", report, every=10):
        await trio.sleep(25)
    assert report.gaps() == [10, 10]
    assert [record.exc_info[1] for record in caplog.records if record.levelname == "ERROR"] == [report.error] * 3


@pytest.mark.gate_cases(1)
@pytest.mark.parametrize(
    ("error", "pauses"), [(None, [1, 2, 4, 8, 16, 32, 60, *extent([], [60])]), (ValueError(), [1, 2, 4])]
)
async def test_a_function_that_ends_starts_again_after_growing_pauses(raft_cluster, caplog, error, pauses):
    lead = Runs(error=error)
    async with one_store(raft_cluster) as store, store.singleton("lead", lead):
        await trio.sleep(sum(pauses) + 5)
    assert lead.gaps() == pauses
    assert len(lines(caplog, "singleton")) == len(lead.starts)


@pytest.mark.soak
async def test_another_process_takes_over_from_a_function_that_raises(raft_cluster):
    broken, sound = Runs(1, ValueError()), Runs(1e6)
    async with two_stores(raft_cluster) as (_, store, other), store.singleton("lead", broken):
        await trio.sleep(0.5)
        async with other.singleton("lead", sound):
            await trio.sleep(30)
            assert (len(broken.starts), len(sound.starts), sound.ends) == (1, 1, [])


async def test_ending_the_lock_cancels_the_function(raft_cluster):
    lead = Runs(1e6)
    async with one_store(raft_cluster) as store, store.singleton("lead", lead):
        await trio.sleep(2)
        await store.end_lock("lead", token := lead.lease.token)
        await trio.sleep(2)
        assert (lead.ends, lead.lease.token > token) == (["cancelled"], True)


@pytest.mark.gate_cases(2)
@pytest.mark.parametrize(
    ("every", "seconds", "end", "took"), [(60, 3, "done", 2), (60, 9, "cancelled", 5), (None, 3, "cancelled", 0)]
)
async def test_leaving_lets_only_a_periodic_run_finish(raft_cluster, every, seconds, end, took):
    report = Runs(seconds)
    async with one_store(raft_cluster) as store:
        await store.usage()
        async with store.singleton("report", report, every=every):
            await trio.sleep(1)
            began = trio.current_time()
        assert (report.ends, round(trio.current_time() - began), await store.holders("report")) == ([end], took, ())


@pytest.mark.soak
async def test_a_function_that_ignores_its_cancel_keeps_the_lock_but_not_the_block(raft_cluster, caplog):
    async def stubborn(_):
        with trio.CancelScope(shield=True):
            await trio.sleep(30)

    async with one_store(raft_cluster) as store:
        async with store.singleton("lead", stubborn):
            await trio.sleep(1)
        await trio.sleep(20)
        assert len(await store.holders("lead")) == 1
        await trio.sleep(5)
        assert await store.holders("lead") == ()
    assert "still runs" in lines(caplog, "singleton")[0]


# ---------------------------------------------------------------------------------------- worker


@pytest.mark.soak
async def test_a_worker_runs_so_many_jobs_at_once(raft_cluster):
    send = Runs(10)
    async with one_store(raft_cluster) as store:
        for number in range(7):
            await store.push("mail", number)
        async with store.worker("mail", send, concurrency=3):
            await trio.sleep(35)
        assert (send.gaps(), await jobs(store)) == ([0, 0, 10, 0, 0, 10], [])


@pytest.mark.soak
@pytest.mark.parametrize(
    "error",
    [
        ValueError("no such user"),
        pytest.param(InvalidArgument("no such user"), marks=pytest.mark.soak),
        trio.ClosedResourceError("no such user"),
    ],
)
async def test_a_job_that_raises_is_logged_retried_and_fails(raft_cluster, caplog, error):
    send = Runs(error=error)
    async with one_store(raft_cluster) as store, store.worker("mail", send, attempts=3, backoff="2s"):
        job_id = await store.push("mail", 1)
        await trio.sleep(20)
        [failed] = (await store.list_jobs("mail/failed")).items
    assert (send.gaps(), "no such user" in failed.error) == ([2, 4], True)
    assert lines(caplog, "worker") == [
        f"the worker of 'mail': attempt {n} at the job {job_id} has failed" for n in (1, 2, 3)
    ]


async def test_a_job_that_does_not_fit_its_annotation_fails_like_any_other(raft_cluster):
    sent = []

    async def send(job: "Job[Mail]"):
        sent.append(job.value)

    async with one_store(raft_cluster) as store, store.worker("mail", send, attempts=2):
        job_id = await store.push("mail", {})
        await store.push("mail", Mail("ann"))
        await trio.sleep(10)
        [failed] = (await store.list_jobs("mail/failed")).items
    assert (sent, job_id in failed.error, "to" in failed.error.split(job_id)[1]) == ([Mail("ann")], True, True)


async def test_an_annotation_that_cannot_be_resolved_gives_no_dict_in_place_of_a_class(raft_cluster):
    async def typed(job: "Job[Unknown]"): ...  # noqa: F821

    async def plain(job: "Job", database: "Unknown" = None): ...  # noqa: F821

    async with one_store(raft_cluster) as store:
        with pytest.raises(TypeError, match=r"Unknown.*value_type"):
            store.worker("mail", typed)
        async with store.worker("mail", typed, value_type=Mail), store.worker("mail", plain):
            pass


@pytest.mark.soak
@pytest.mark.parametrize("is_cancelled", [False, True])
async def test_leaving_lets_jobs_finish_and_gives_the_others_back(raft_cluster, is_cancelled):
    async def send(job):
        await trio.sleep(job.value)

    async with one_store(raft_cluster) as store:
        for seconds in (3, 100, 0):
            await store.push("mail", seconds)
        with trio.move_on_after(1) as scope:
            async with store.worker("mail", send, concurrency=2, grace=4):
                await trio.sleep(100 if is_cancelled else 0.9)
        assert round(trio.current_time() - scope.deadline) == 4
        assert await jobs(store) == [(100, 0, False), (0, 0, False)]


async def test_a_deleted_job_is_cancelled_and_the_worker_goes_on(raft_cluster):
    send = Runs(100)
    async with one_store(raft_cluster) as store, store.worker("mail", send):
        job_id = await store.push("mail", 1)
        await store.push("mail", 2)
        await trio.sleep(2)
        await store.delete_job(job_id)
        await trio.sleep(2)
        assert (send.ends, send.lease.value) == (["cancelled"], 2)


# ---------------------------------------------------------------------------------------- under random faults


@pytest.mark.soak
@pytest.mark.slow
@pytest.mark.parametrize("seed", range(4))
def test_promises_hold_under_faults(seed):
    counts = applications.run_seed(seed)
    assert min(counts["reports"], counts["leaders"], counts["jobs"], counts["samples that are current"]) > 0


# ---------------------------------------------------------------------------------------- deliberate faults


async def keep_deleted_keys(self, items, changes, apply=mirror_task.MirrorTask._apply):
    await apply(self, items, [change for change in changes if change.kind == "put"])


async def give_up_at_first_error(self):
    with suppress(Exception):
        await self._lead()


def forget_other_holders(schedule, claim, time, last, by_period=run_rules.by_period):
    is_new = claim.lease != schedule.last.lease
    return (schedule, time, 0.0) if is_new else by_period(schedule, claim, time, last)


async def delete_a_key(cluster, application, other):
    """The mirror must drop it."""
    await other.put("flags/a", 1)
    await trio.sleep(1)
    await other.delete("flags/a")
    await trio.sleep(1)


async def write_behind_a_partition(cluster, application, other):
    """The mirror cannot know of the write, so it must stop calling itself current."""
    cluster.partition(["app"])
    await other.put("flags/a", 1)
    await trio.sleep(mirror_task.CURRENT_SECONDS + 1)
    cluster.heal()


async def deploy_as_a_period_begins(cluster, application, other):
    """The next holder of the lock must wait for the rest of the period."""
    application.deploy.cancel()
    await trio.sleep(applications.EVERY)


async def outlast_the_leases(cluster, application, other):
    """The singletons lose their locks, and must ask for them again."""
    cluster.partition(["app"])
    await trio.sleep(applications.TTL + 1)
    cluster.heal()


async def staged(situation, seed, clusters):
    """One application without random faults.  The situation arises just after its first report has started."""

    async def run_and_deploy():
        for name in itertools.count():
            with trio.CancelScope() as application.deploy:
                await application.run_application(name, store)

    async with (
        running_cluster(StoreMachine, attrs.evolve(SETTINGS, size=1, seed=seed)) as cluster,
        client_store(cluster, "app") as store,
        client_store(cluster) as other,
        trio.open_nursery() as nursery,
    ):
        clusters.append(cluster)
        application = applications.Applications(cluster, seed)
        application.has_faults = False
        application.report_seconds = [0, 0.5]  # After a longer one's grace, any start is within the tolerance.
        nursery.start_soon(run_and_deploy)
        while not application.starts["report"]:  # noqa: ASYNC110  # the application has no event for it
            await trio.sleep(0.05)
        await situation(cluster, application, other)
        await application.check_that_all_resumes(other, programs=1)
        nursery.cancel_scope.cancel()
    return application


@pytest.mark.soak
@pytest.mark.parametrize(
    ("owner", "name", "fault", "situation", "promise"),
    [
        (mirror_task.MirrorTask, "_apply", keep_deleted_keys, delete_a_key, "some revision"),
        (mirror.Mirror, "is_current", True, write_behind_a_partition, "is_current"),
        (run_rules, "by_period", forget_other_holders, deploy_as_a_period_begins, "once per period"),
        (Singleton, "run", give_up_at_first_error, outlast_the_leases, "resumes"),
    ],
)
def test_deliberate_fault_is_caught(monkeypatch, owner, name, fault, situation, promise):
    """The checks of the random runs accept the real code in a staged situation, and find the fault there."""
    seed = random.randrange(1000)
    applications.run_seed(seed, functools.partial(staged, situation))
    monkeypatch.setattr(owner, name, fault)
    with pytest.raises(BrokenPromise) as caught:
        applications.run_seed(seed, functools.partial(staged, situation))
    assert promise in caught.value.promises
