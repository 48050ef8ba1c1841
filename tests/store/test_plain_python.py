"""What only the store for plain Python has: ``timeout``, ``close``, Ctrl-C and forks."""

import contextlib
import signal
import subprocess
import sys
import threading
import time
from concurrent.futures import ThreadPoolExecutor

import pytest
import trio

from tests.store.styles import PATIENCE, ROLES, place_for
from tests.support.warm_starts import warmly
from trio_raft import sync
from trio_raft._bridge.thread import Alarm
from trio_raft.store import Change, Conflict

pytestmark = [pytest.mark.usefixtures("awaited_releases"), pytest.mark.real_clock]


@pytest.fixture(scope="module")
def address(tmp_path_factory):
    with place_for("client", tmp_path_factory.mktemp("server")) as address:
        yield address


@pytest.fixture(scope="module", params=ROLES)
def store(request, address, tmp_path_factory):
    is_member = request.param == "member"
    with sync.open_store(tmp_path_factory.mktemp("member")) if is_member else sync.connect_store(address) as store:
        yield store


def test_a_timeout_is_a_number(store):
    with pytest.raises(TypeError, match="timeout must be a number of seconds"):
        store.get("k", timeout="3")


def test_a_timeout_of_a_wait_does_not_blame_the_cluster(store):
    watch = store.watch("busy", after=store.put("busy", 0), timeout=0.05)
    with store.lock("busy"):
        for block in (store.lock("busy", timeout=0.05), store.take("busy", timeout=0.05)):
            with pytest.raises(TimeoutError, match="the wait timed out"), block:
                pass
    with pytest.raises(TimeoutError, match="the wait timed out"):
        next(watch)


def test_a_timeout_of_zero_gets_what_is_there(store):
    watch = store.watch("there", after=store.put("there", 0), timeout=0)
    store.add("there")
    store.push("there", "job")
    with store.lease(timeout=0), store.lock("there", timeout=0), store.take("there", timeout=0) as job:
        assert (job.value, job.attempt, next(watch).changes) == ("job", 1, [Change("put", "there", 1)])
        for block in (store.lock("there", timeout=0), store.take("there", timeout=0)):
            with pytest.raises(TimeoutError, match="the wait timed out"), block:
                pass
        with pytest.raises(TimeoutError, match="the wait timed out"):
            next(watch)
        with pytest.raises(Conflict), store.lock("there", limit=2, timeout=0):
            pass
    store.push("there", "next")
    assert (store.holders("there"), store.queue_length("there")) == ((), 1)


@contextlib.contextmanager
def ctrl_c_just_after(write):
    """The block waits.  What it waits for arrives, but Ctrl-C comes before it has that."""

    def interrupt(*_):
        with ThreadPoolExecutor() as pool:
            pool.submit(write).result()
        time.sleep(0.05)
        raise KeyboardInterrupt

    def press_when_blocked():
        earlier = None
        while not has_ended.wait(0.05):
            frame = sys._current_frames()[main]
            if frame is earlier and frame.f_code is Alarm.wait.__code__:
                signal.pthread_kill(main, signal.SIGINT)
                return
            earlier = frame

    previous = signal.signal(signal.SIGINT, interrupt)
    main = threading.get_ident()
    has_ended = threading.Event()
    pressing = threading.Thread(target=press_when_blocked)
    pressing.start()
    try:
        with pytest.raises(KeyboardInterrupt):
            yield
    finally:
        has_ended.set()
        pressing.join()
        signal.signal(signal.SIGINT, previous)


@pytest.mark.skipif(sys.platform == "win32", reason="needs pthread_kill")
def test_ctrl_c_skips_no_change(store):
    watch = store.watch("interrupted", after=store.put("interrupted", 0), timeout=PATIENCE)
    with ctrl_c_just_after(lambda: store.add("interrupted")):
        next(watch)
    store.add("interrupted")
    for each in (store.watch("interrupted", after=watch.revision), watch):
        assert next(each).changes == [Change("put", "interrupted", 1)]


@pytest.mark.skipif(sys.platform == "win32", reason="needs pthread_kill")
def test_ctrl_c_returns_a_job_that_the_caller_never_got(store):
    with ctrl_c_just_after(lambda: store.push("interrupted", "job")), store.take("interrupted", ttl=2 * PATIENCE):
        pass
    with store.take("interrupted", timeout=PATIENCE) as job:
        assert job.attempt == 1


def test_closing_ends_the_calls_of_other_threads(tmp_path):
    with place_for("client", tmp_path) as address, ThreadPoolExecutor() as pool, sync.connect_store(address) as store:
        watch = store.watch("closing", after=store.put("closing", 0))
        waits = [pool.submit(next, watch), pool.submit(store.take("closing").__enter__)]
        while not store.usage().leases:  # Before that, the outcome of the request would be unknown.
            assert not waits[1].done()
        store.close()
        assert [type(wait.exception(PATIENCE)) for wait in waits] == [trio.ClosedResourceError] * 2
    store.close()
    with pytest.raises(trio.ClosedResourceError):
        store.get("closing")


FORKING = """
import os, signal, sys, trio_raft.sync
with trio_raft.sync.connect_store(sys.argv[1]) as store, store.lock("forked") as lock:
    if not os.fork():
        signal.alarm(20)
        store.add("forked")
        try:
            lock.check()
        except trio_raft.store.LeaseLost:
            sys.exit(not lock.lost.is_set())
        sys.exit("the child takes the lock for its own")
    assert os.wait()[1] == 0
    assert store.add("forked", holding=lock) == 2
"""


@pytest.mark.slow
@pytest.mark.skipif(sys.platform == "win32", reason="needs fork")
def test_a_forked_child_has_its_own_client_and_leaves_the_lock_alone(address, tmp_path):
    script = tmp_path / "forking.py"
    script.write_text(FORKING)
    with warmly():
        subprocess.run([sys.executable, script, address], check=True, timeout=PATIENCE)
