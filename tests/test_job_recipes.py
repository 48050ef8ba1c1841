"""The recipes for jobs, also when a job fails for good, its process dies, or the store is away."""

import importlib.util
import os
import time
from contextlib import ExitStack, suppress
from functools import partial
from unittest.mock import Mock, patch

import pytest
import sentry_sdk

from tests.support.manual import DOCS
from trio_raft.sync import LeaseLost, NoLeader, OutcomeUnknown

pytestmark = pytest.mark.real_clock


@pytest.fixture
def recipe(raft_store):
    with ExitStack() as stack:

        def load(name):
            # Not ``runpy``: Python 3.15 warns when it formats a traceback through a module that has no spec.
            spec = importlib.util.spec_from_file_location(name, DOCS.parent / "examples/recipes/jobs" / f"{name}.py")
            module = importlib.util.module_from_spec(spec)
            spec.loader.exec_module(module)
            stack.enter_context(module.store)
            return module

        yield load


def work(store, queue, function, duration=0, **options):
    with store.worker(queue, function, **options):
        store.advance(duration)


def die_with_a_job(store, queue, **options):
    """The store sees what it would see after a kill: the lease ends."""
    with suppress(LeaseLost), store.take(queue, **options) as job:
        store.end_lease(job)
    store.advance(0)


def values(store, queue):
    return [job.value for job in store.list_jobs(queue).items]


def fail(job):
    raise OSError("no disk")


# ---------------------------------------------------------------------------------------- once


def test_once_refuses_a_second_job_until_the_first_has_finished(raft_store, recipe):
    once = recipe("once")
    assert [once.push_once(user) for user in ("ada", "ada", "bob")] == [True, False, True]
    with raft_store.take("export") as job:
        assert not once.push_once("ada")
        once.export(job)
    assert once.push_once("ada")
    assert values(raft_store, "export") == ["bob", "ada"]


@pytest.mark.parametrize("end", [partial(work, function=fail), die_with_a_job], ids=["exception", "death"])
def test_once_keeps_its_key_for_a_retry_and_frees_it_after_the_last(raft_store, recipe, caplog, end):
    once = recipe("once")
    once.push_once("ada")
    with raft_store.worker("export/failed", once.give_up):
        end(raft_store, "export", attempts=2)
        assert not once.push_once("ada")
        raft_store.advance("1m")
        end(raft_store, "export", attempts=2)
        raft_store.advance(0)
    assert once.push_once("ada")
    assert "'ada' has failed for good" in caplog.text


def test_once_frees_the_key_of_a_deleted_job(raft_store, recipe):
    once = recipe("once")
    once.push_once("ada")
    raft_store.delete_job(raft_store.list_jobs("export").items[0].id)
    raft_store.advance("25h")
    assert once.push_once("ada")


def test_once_leaves_no_key_in_an_outage(raft_store, recipe):
    once = recipe("once")
    with raft_store.outage(), pytest.raises(NoLeader):
        once.push_once("ada")
    assert once.push_once("ada")


# ---------------------------------------------------------------------------------------- results


def test_a_waiter_gets_the_result_of_a_retry(raft_store, recipe):
    results = recipe("results")
    job_id = raft_store.push("average", [1, 2])
    die_with_a_job(raft_store, "average")
    with raft_store.worker("average", results.average):
        with patch.dict(results.wait_for.__globals__, time=Mock(monotonic=lambda: 0, sleep=raft_store.advance)):
            assert results.wait_for(job_id, 60) == 1.5


def test_a_late_waiter_gets_the_result_until_it_expires(raft_store, recipe):
    results = recipe("results")
    job_id = raft_store.push("average", [0])
    work(raft_store, "average", results.average, "59m")
    assert results.wait_for(job_id, 0) == 0
    raft_store.advance("2m")
    with pytest.raises(LookupError):
        results.wait_for(job_id, 60)
    assert raft_store.list().items == []


def test_a_waiter_learns_of_a_failure_and_of_a_death(raft_store, recipe):
    results = recipe("results")
    failed = raft_store.push("average", [])
    work(raft_store, "average", results.average, attempts=1)
    died = raft_store.push("average", [1])
    die_with_a_job(raft_store, "average", attempts=1)
    with pytest.raises(RuntimeError, match="ZeroDivisionError"):
        results.wait_for(failed, 60)
    with pytest.raises(RuntimeError, match="has failed"):
        results.wait_for(died, 60)


def test_a_wait_ends_without_a_worker_and_in_an_outage(raft_store, recipe):
    results = recipe("results")
    job_id = raft_store.push("average", [1])
    with pytest.raises(TimeoutError, match="waiting"):
        results.wait_for(job_id, 0)
    with raft_store.outage(), pytest.raises((NoLeader, TimeoutError)):
        results.wait_for(job_id, 60)
    work(raft_store, "average", results.average)
    assert results.wait_for(job_id, 0) == 1


# ---------------------------------------------------------------------------------------- no retry


def test_a_hopeless_job_fails_at_once_and_can_be_requeued(raft_store, recipe, caplog):
    no_retry = recipe("no_retry")
    raft_store.push("mail", "ada")
    raft_store.push("mail", "bob@example.com")
    work(raft_store, "mail", no_retry.send, "1h")
    assert [record.exc_info[0] for record in caplog.records] == [no_retry.BadAddressError]
    (failed,) = raft_store.list_jobs("mail/failed").items
    raft_store.requeue_job(failed.id)
    assert values(raft_store, "mail") == ["ada"]


def test_another_error_is_tried_again(raft_store, recipe):
    no_retry = recipe("no_retry")
    raft_store.push("mail", "ada@example.com")
    with patch.dict(no_retry.send.__globals__, deliver=(deliver := Mock(side_effect=[ConnectionError, None]))):
        work(raft_store, "mail", no_retry.send, "1m")
    assert (deliver.call_count, raft_store.usage().jobs) == (2, 0)


# ---------------------------------------------------------------------------------------- large payloads


@pytest.fixture
def large(recipe, tmp_path, monkeypatch):
    monkeypatch.setenv("PAYLOADS", str(tmp_path))
    return recipe("large")


def test_a_payload_lasts_until_its_job_is_finished(raft_store, large, capsys):
    large.push_large(bytes(5_000_000))
    with pytest.raises(LeaseLost), raft_store.take("import") as job:
        raft_store.end_lease(job)
        large.load(job)
    work(raft_store, "import", large.load, "1m")
    assert capsys.readouterr().out == 2 * "imported 5000000 bytes\n"
    assert (raft_store.usage().jobs, [*large.FOLDER.iterdir()]) == (0, [])


def test_the_sweep_removes_only_old_payloads(raft_store, large):
    with patch.object(large.store, "push", side_effect=OutcomeUnknown("a test")), pytest.raises(OutcomeUnknown):
        large.push_large(b"old")
    (orphan,) = large.FOLDER.iterdir()
    os.utime(orphan, (0, time.time() - large.KEEP_SECONDS - 1))
    large.push_large(b"new")
    with raft_store.singleton("sweep", large.sweep, every="1d"):
        raft_store.advance("25h")
    assert [file.read_bytes() for file in large.FOLDER.iterdir()] == [b"new"]


# ---------------------------------------------------------------------------------------- Sentry


@pytest.fixture
def events(monkeypatch):
    """What the real SDK would send."""
    events = []

    class InMemory(sentry_sdk.Transport):
        def capture_envelope(self, envelope):
            if event := envelope.get_event():
                events.append(event)

    monkeypatch.setenv("SENTRY_DSN", "http://key@127.0.0.1/1")
    # Sentry's other integrations would patch threads and libraries for all later tests.
    only_logging = {"default_integrations": False, "auto_enabling_integrations": False}
    monkeypatch.setattr(sentry_sdk, "init", partial(sentry_sdk.init, transport=InMemory, **only_logging))
    yield events
    sentry_sdk.get_client().close()
    sentry_sdk.get_global_scope().set_client(None)


def test_sentry_gets_each_attempt_and_one_fatal_event(raft_store, events, recipe):
    errors = recipe("errors")
    address = "@".join(["ada", "example.com"])  # Events quote the source.
    job_id = raft_store.push("mail", address)
    with raft_store.worker("mail/failed", errors.report):
        work(raft_store, "mail", errors.send, "1m", attempts=2)
    first, _, last = events
    assert [event["level"] for event in events] == ["error", "error", "fatal"]
    assert first["exception"]["values"][0]["stacktrace"]["frames"][-1]["function"] == "send"
    assert job_id in first["logentry"]["formatted"]
    assert (last["extra"]["job"], last["extra"]["error"]) == (job_id, "ConnectionError: no mail server in attempt 2")
    assert not any(frame.get("vars") for frame in first["exception"]["values"][0]["stacktrace"]["frames"])
    assert address not in repr(events)
    assert not any(event.get("breadcrumbs", {}).get("values") for event in events)
    assert values(raft_store, "mail/reported") == [address]


def test_sentry_learns_of_a_job_that_died(raft_store, events, recipe):
    errors = recipe("errors")
    raft_store.push("mail", "ada")
    die_with_a_job(raft_store, "mail", attempts=1)
    work(raft_store, "mail/failed", errors.report)
    assert [event["level"] for event in events] == ["fatal"]


@pytest.mark.real_clock
@pytest.mark.slow
def test_sentry_learns_of_a_job_that_hangs(raft_store, events, recipe):
    recipe("errors")
    raft_store.push("mail", "ada")
    work(raft_store, "mail", lambda job: job.lost.wait(), "2m", attempts=1, time_limit="1m")
    assert ["time limit" in event["logentry"]["formatted"] for event in events] == [True]
