"""``trio-raft worker --processes``: a job that is cut off writes nothing more, and the parent reports it."""

import signal
import sys

import pytest

from tests.processes.terminals import open_terminals
from tests.processes.test_worker_processes import OVERDUE_ON_REQUEST, STYLES, alive, programs_of
from tests.processes.worker_fixtures import READY, name, start, store, terminals, wait_until_failed, wait_until_gone
from tests.support.extent import extent
from trio_raft.store import Push

__all__ = ["name", "start", "store", "terminals"]

pytestmark = [
    pytest.mark.usefixtures("warm_starts"),
    pytest.mark.skipif(sys.platform != "linux", reason="it finds the processes in /proc"),
]

MODULE = """
import asyncio, multiprocessing, os, subprocess, time, trio
from trio_raft.sync import LeaseLost, Put, connect_store

store = connect_store()

def say(text):
    os.write(1, f"{text}\\n".encode())

def hang():
    say(f"program {os.getpid()}")
    time.sleep(1000)

def work(job):
    '''However its program ends, it stores what that has printed.'''
    output = ""
    if job.value == "spawns":
        program = multiprocessing.get_context("spawn").Process(target=hang)
        program.start()
        program.join()
    else:
        script = f"echo program $$ >&2; echo half; {job.value.format(job.id)}; echo whole"
        output = subprocess.run(script, shell=True, stdout=subprocess.PIPE, text=True).stdout
    try:
        store.commit([Put(f"{__name__}/{job.id}", output)], finish=job)
    except LeaseLost as error:
        say(f"refused: {error}")

in_threads = work

async def in_asyncio(job):
    await asyncio.to_thread(work, job)

async def in_trio(job):
    await trio.to_thread.run_sync(work, job)
"""
HANGS = "sleep 1000"
WAITS = "until [ -e {} ]; do sleep 0.02; done"
WHOLE = "half\nwhole\n"


def results(store, name):
    return [change.value for change in next(store.watch(f"{name}/")).changes]


def states(store, jobs):
    return [job and (job.state, job.attempts) for job in map(store.get_job, jobs)]


@pytest.mark.soak
@pytest.mark.parametrize("style", extent(["asyncio"], STYLES))
def test_a_job_beyond_the_grace_period_stores_nothing(store, start, name, style):
    flags = f"--run-in {style} --queue {name}b --processes 1 --concurrency 2 --attempts 1 --ttl 1h --grace 0"
    jobs = [store.push(name, HANGS), store.push(name, "spawns"), store.push(f"{name}b", "setsid sleep 1000")]
    worker = start(MODULE, flags, f"{{}}:in_{style}")
    worker.wait_for("program", count=3)
    assert worker.end(signal.SIGTERM) == 0
    assert states(store, jobs) == [("waiting", 0)] * 3
    assert results(store, name) == []
    assert alive(programs_of(worker)) == []


@pytest.mark.parametrize("style", extent(["threads"], STYLES))
def test_a_job_beyond_its_limit_stores_nothing_while_it_waits_for_a_neighbour(terminals, store, start, name, style):
    flags = f"--run-in {style} --processes 1 --concurrency 2 --time-limit 1h --attempts 1 --ttl 1h --grace 1h"
    overdue, innocent = store.push(name, WAITS), store.push(name, WAITS)
    worker = start(MODULE + OVERDUE_ON_REQUEST, flags, f"{{}}:in_{style}")
    worker.wait_for("program", count=2)
    (terminals.directory / f"{overdue}.overdue").touch()
    worker.wait_for("has exceeded its time limit")
    (terminals.directory / overdue).touch()
    worker.wait_for("refused: the job has exceeded its time limit")
    assert states(store, [overdue]) == [("running", 0)]
    (terminals.directory / innocent).touch()
    assert "time limit" in wait_until_failed(store, overdue).error
    assert results(store, name) == [WHOLE]


@pytest.mark.parametrize(("style", "sleep"), [("asyncio", "asyncio.sleep"), ("trio", "trio.sleep")])
def test_an_async_job_is_cancelled_at_its_limit(store, start, name, style, sleep):
    source = f"import {style}\nasync def work(job):\n try: await {sleep}(1000)\n finally: print('cleaned up')"
    worker = start(source, "--processes 1 --time-limit 100ms --attempts 1 --ttl 1h")
    assert "time limit" in wait_until_failed(store, store.push(name, 1)).error
    assert "cleaned up" in worker.output


@pytest.mark.parametrize("style", ["asyncio", "trio"])
def test_an_async_job_cleans_up_after_the_grace_period_but_stores_nothing(store, start, name, style):
    source = f"""
from concurrent.futures import ThreadPoolExecutor

async def work(job):
    try:
        say("began")
        await {style}.sleep(1000)
    finally:
        try:
            ThreadPoolExecutor().submit(store.commit, [], finish=job).result()
        except LeaseLost:
            say("cleaned up")
"""
    job = store.push(name, 1)
    worker = start(MODULE + source, f"--run-in {style} --processes 1 --attempts 1 --ttl 1h --grace 0")
    worker.wait_for("began")
    assert worker.end(signal.SIGTERM) == 0
    assert "cleaned up" in worker.output
    assert "has failed" not in worker.output
    assert states(store, [job]) == [("waiting", 0)]


@pytest.mark.soak
def test_the_parent_reports_with_tls_in_a_namespace_and_gives_up_in_an_outage(tmp_path):
    (tmp_path / "tasks.py").write_text(MODULE)
    command = "trio-raft worker tasks:work --queue books --namespace shop --processes 1 --ttl 1h --grace 0"
    with open_terminals(tmp_path, tls=True) as terminals:
        job_id = terminals.store.push("shop/books", HANGS)
        worker = terminals.start(command)
        worker.wait_for("program")
        assert worker.end(signal.SIGTERM) == 0
        assert states(terminals.store, [job_id]) == [("waiting", 0)]

        worker = terminals.start(command)
        worker.wait_for("program")
        terminals.members["n1"].end(signal.SIGKILL)
        assert worker.end(signal.SIGTERM) == 0
        assert "they were not given back" in worker.output
        assert alive(programs_of(worker)) == []


@pytest.mark.soak
def test_a_signal_handler_of_a_plain_module_may_use_the_store(store, start, name):
    handler = "import signal\nsignal.signal(signal.SIGHUP, lambda *_: say(store.get(__name__).value))"
    store.put(name, "the new setting")
    worker = start(MODULE + handler, "--processes 1 --time-limit 1h")
    worker.wait_for(READY)
    worker.process.send_signal(signal.SIGHUP)
    worker.wait_for("the new setting")
    wait_until_gone(store, store.push(name, "true"))


@pytest.mark.soak
def test_deploys_that_outlast_the_grace_period_harm_no_job(terminals, store, start, name):
    """Each cuts off two long jobs, and short ones at any point.  One used attempt would fail a job."""
    deploys = 5
    share = 100
    flags = "--processes 2 --concurrency 4 --attempts 1 --ttl 1h --grace 100ms"

    def deploy(turn):
        style = STYLES[turn % len(STYLES)]
        return start(MODULE, f"--run-in {style} {flags}", f"{{}}:in_{style}")

    for turn in range(deploys):
        gate = f"{name}.{turn}"
        short = [f"sleep 0.{number % 30:02}" for number in range(share - 2)]
        store.commit([Push(name, script) for script in [f"echo waits {turn} >&2; {WAITS.format(gate)}"] * 2 + short])
        worker = deploy(turn)
        worker.wait_for(f"waits {turn}", count=2)
        worker.wait_for("program", count=share // 2)
        assert worker.end(signal.SIGTERM) == 0
        assert "unfinished calls" in worker.output
        assert worker.processes() == []
        (terminals.directory / gate).touch()

    worker = deploy(deploys)
    worker.wait_for(READY)
    while left := store.list_jobs(name).items:
        wait_until_gone(store, left[0].id)
    assert worker.end(signal.SIGTERM) == 0
    assert store.list_jobs(f"{name}/failed").items == []
    assert results(store, name) == [WHOLE] * deploys * share
    assert worker.processes() == []
