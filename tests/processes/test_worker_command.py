"""``trio-raft worker`` as a real process, against ``trio-raft serve``."""

import json
import re
import signal

import pytest

from tests.processes.programs import TIMEOUT_SECONDS
from tests.processes.terminals import until
from tests.processes.worker_fixtures import READY, name, start, store, terminals, wait_until_failed, wait_until_gone
from tests.support.extent import extent
from tests.support.ports import held_ports
from trio_raft.store import Push

__all__ = ["name", "start", "store", "terminals"]

pytestmark = pytest.mark.usefixtures("warm_starts")

STYLES = {
    "threads": ("from time import sleep", "def", ""),
    "asyncio": ("from asyncio import sleep", "async def", "await"),
    "trio": ("from trio import sleep", "async def", "await"),
}
MODULE = """
from __future__ import annotations
import dataclasses, multiprocessing, os, sys, threading, time
from trio_raft.sync import Job
{0}

@dataclasses.dataclass
class Order:
    what: str

def pool():
    with multiprocessing.get_context("fork").Pool(2) as pool:
        pool.apply_async(time.sleep, [1000])
    for _ in range(10):
        child = multiprocessing.get_context("fork").Process(target=time.sleep, args=[1000])
        child.start()
        child.terminate()
        child.join()
        assert child.exitcode == -15

{1} work(job: Job[Order]):
    print("began " + job.value.what)  # Unbuffered, the arguments of two threads could mix.
    match job.value.what:
        case "exit":
            sys.exit(0)
        case "interrupt":
            raise BaseExceptionGroup("", [KeyboardInterrupt()])
        case "forge":
            raise ValueError("x" * 5000 + "\\nforged\\x1b[2J")
        case "pool":
            pool()
        case "wait":
            while not os.path.exists(job.id):
                {2} sleep(0.02)
"""
STUBBORN = {
    "threads": """
import concurrent.futures, time
def work(job):
    concurrent.futures.ThreadPoolExecutor().submit(time.sleep, 1000).result()
""",
    "asyncio": """
import time
async def work(job):
    time.sleep(1000)
""",
    "trio": """
import time, trio
async def work(job):
    await trio.to_thread.run_sync(time.sleep, 1000)
""",
}


@pytest.mark.parametrize("style", STYLES)
def test_no_job_stops_the_worker_but_a_signal_does_in_order(terminals, store, start, name, style):
    worker = start(MODULE.format(*STYLES[style]), "--attempts 1 --grace 1min")
    worker.wait_for(READY)
    bad = {what: store.push(name, {"what": what}) for what in ("exit", "interrupt", "forge")}
    wait_until_gone(store, store.push(name, {"what": "pool"}))
    jobs = {what: store.get_job(job_id) for what, job_id in bad.items()}
    assert {(job.state, job.attempts) for job in jobs.values()} == {("failed", 1)}
    assert "SystemExit" in jobs["exit"].error
    assert f"({style}, concurrency 1)" in worker.output
    assert r"\nforged\x1b[2J" in worker.output
    assert "stopping" not in worker.output

    running = store.push(name, {"what": "wait"})
    worker.wait_for("began wait")
    worker.process.send_signal(signal.SIGINT if style == "trio" else signal.SIGTERM)
    worker.wait_for("the worker is stopping: SIG")
    (terminals.directory / running).touch()
    assert worker.end() == 0
    assert store.get_job(running) is None


@pytest.mark.parametrize("style", STYLES)
def test_a_job_beyond_the_grace_period_returns_without_an_attempt(store, start, name, style):
    worker, job_id = start(MODULE.format(*STYLES[style]), "--grace 0"), store.push(name, {"what": "wait"})
    worker.wait_for("began wait")
    assert worker.end(signal.SIGINT) == 0
    until(lambda: store.get_job(job_id).state != "running")
    assert (store.get_job(job_id).state, store.get_job(job_id).attempts) == ("waiting", 0)


def test_a_second_signal_ends_it_at_once(store, start, name):
    worker = start(MODULE.format(*STYLES["asyncio"]), "--grace 1h")
    store.push(name, {"what": "wait"})
    worker.wait_for("began wait")
    worker.process.send_signal(signal.SIGTERM)
    worker.wait_for("is stopping")
    assert worker.end(signal.SIGTERM) == 143


def test_a_signal_ends_a_slow_import(start):
    worker = start("import time\nprint('importing')\nwhile True: time.sleep(0.05)")
    worker.wait_for("importing")
    assert worker.end(signal.SIGTERM) == 0


def test_an_exit_in_a_jobs_own_asyncio_task_fails_the_attempt(store, start, name):
    source = "import asyncio, sys\nasync def leave(): sys.exit(0)\nasync def work(job): await asyncio.gather(leave())"
    worker, job_id = start(source, "--attempts 2 --backoff 0"), store.push(name, 1)
    until(lambda: store.get_job(job_id).state == "failed")
    assert "SystemExit" in store.get_job(job_id).error
    assert worker.end(signal.SIGTERM) == 0


def test_it_exits_when_too_many_calls_never_end(terminals, store):
    """Python's exit would wait for these threads, Trio for its task, and asyncio's loop is blocked.  Side by side."""
    workers = []
    for style, source in STUBBORN.items():
        (terminals.directory / f"stubborn_{style}.py").write_text(source)
        store.commit([Push(style, number) for number in range(16)])
        flags = f"--queue {style} --concurrency 8 --time-limit 200ms --grace 0"
        workers.append(terminals.start(f"trio-raft worker stubborn_{style}:work {flags}"))
    for worker in workers:
        assert worker.end() == 1
        assert "the worker is stopping: too many of its calls never ended" in worker.output


@pytest.mark.soak
def test_it_starts_in_an_outage_and_the_module_reaches_the_same_cluster(terminals, name):
    """With TLS, flags that contradict the variables, and a path that lacks the current directory."""
    source = """
import os, trio_raft.sync
os.chdir("/")
store = trio_raft.sync.connect_store()
def work(job):
    store.commit([trio_raft.sync.Put("sent", job.value)], finish=job)
"""
    (terminals.directory / f"{name}.py").write_text(source)
    with held_ports() as [port]:
        assert terminals.start(f"trio-raft certificates tls n1=127.0.0.1:{port} client").end() == 0
        flags = f"--address 127.0.0.1:{port} --cluster-id shop --tls tls/client --timeout {TIMEOUT_SECONDS}"
        command = f"trio-raft worker {name}:work --queue mail --log-format json {flags}"
        worker = terminals.start(command, PYTHONSAFEPATH="1", TRIO_RAFT_CLUSTER_ID="other")
        worker.wait_for(READY)
        serve = f"trio-raft serve -d shop --node-id n1 --cluster-id shop --tls tls/n1 --members n1=127.0.0.1:{port}"
        terminals.start(serve, TRIO_RAFT_ADDRESS="")
        watch = terminals.start(f"trio-raft watch sent {flags}")
        assert terminals.start(f"trio-raft queue push mail ann {flags}").end() == 0
        watch.wait_for("ann")
        assert worker.end(signal.SIGTERM) == 0
    assert {(*json.loads(line),) for line in worker.output.splitlines()} == {("time", "level", "logger", "message")}


@pytest.mark.parametrize(
    ("source", "flags", "style"),
    [
        ("async def work(job): import trio, asyncio", "", "asyncio"),
        ("async def work(job): import trio, asyncio", "--run-in trio", "trio"),
        ("class W:\n async def __call__(self, job): import trio\nwork = W()", "", "trio"),
        ("import functools, trio\nasync def f(a, job): ...\nwork = functools.partial(f, 1)", "", "trio"),
        ("import trio\ndef work(job: 'Job[Unknown]'): ...", "--value-type builtins:int", "threads"),
    ],
)
def test_the_function_and_its_module_choose_the_style(store, start, name, source, flags, style):
    worker = start(source, flags)
    worker.wait_for(READY)
    wait_until_gone(store, store.push(name, 1))
    assert f"({style}, " in worker.output
    assert worker.end(signal.SIGTERM) == 0


ODD = """
import asyncio, dataclasses, trio

@dataclasses.dataclass(frozen=True)
class Frozen(Exception):
    why: str = "cold"

class Mute(BaseException):
    def __repr__(self):
        raise SystemExit
    __str__ = __repr__

class Rows(Exception):
    exceptions = ["row 3"]

class Noted(Exception):
    __notes__ = property(lambda self: 1 / 0)

class Empty(Exception):
    def __len__(self):
        return 0

class CancelledError(Exception): ...
class Group(BaseExceptionGroup): ...

ERRORS = [
    Frozen(), Mute(), Rows(), Noted(), Empty(), CancelledError(), asyncio.CancelledError(), GeneratorExit(),
    StopIteration(), Group("", [Rows()]), BaseExceptionGroup("", [Frozen(), Mute()]),
    BaseExceptionGroup("", [asyncio.CancelledError()]),
]

{} work(job):
    if job.value < len(ERRORS):
        raise ERRORS[job.value]
"""


@pytest.mark.parametrize(
    ("style", "flags"),
    [(style, "") for style in STYLES] + [(style, "--processes 1") for style in extent(["asyncio"], STYLES)],
)
def test_an_odd_exception_fails_only_its_attempt_and_is_logged(store, start, name, style, flags):
    worker = start(ODD.format(STYLES[style][1]), f"--attempts 1 --run-in {style} {flags}")
    worker.wait_for(READY)
    *bad, sound = (store.push(name, number) for number in range(13))
    wait_until_gone(store, sound)
    for job_id in bad:
        assert wait_until_failed(store, job_id).attempts == 1
        assert worker.output.count(f"attempt 1 at the job {job_id} has failed") == 1
    assert worker.output.count(READY) == 1
    assert "Logging error" not in worker.output
    assert worker.end(signal.SIGTERM) == 0


BREAKS_THE_STORE = """
import asyncio, time, trio
from trio_raft.store._client.worker_session import WorkerSession

async def report(*_):
    raise MemoryError("a bug of the library")

WorkerSession.report = report

def in_threads(job): ...
async def in_trio(job): ...
async def in_asyncio(job):
    asyncio.get_running_loop().run_in_executor(None, time.sleep, 1000)
"""


def test_it_exits_with_the_cause_when_its_store_has_ended(terminals, store, name):
    """Also if Python's exit would wait for a job's thread.  Side by side."""
    (terminals.directory / f"{name}.py").write_text(BREAKS_THE_STORE)
    command = "trio-raft worker {0}:in_{1} --run-in {1} --queue {0}{1}"
    workers = [terminals.start(command.format(name, style)) for style in STYLES]
    store.commit([Push(name + style, 1) for style in STYLES])
    for worker in workers:
        assert worker.end() == 1
        assert re.search("the worker has failed.*MemoryError: a bug of the library", worker.output)


@pytest.mark.parametrize("style", STYLES)
def test_each_queue_is_served_once_with_its_own_concurrency(terminals, store, start, name, style):
    comma = f"{name}a,{name}b"
    worker = start(MODULE.format(*STYLES[style]), f"--queue {comma} --queue {name} --grace 1min")
    jobs = [store.push(queue, {"what": "wait"}) for queue in (name, comma, name, comma)]
    worker.wait_for("began wait", count=2)
    worker.process.send_signal(signal.SIGTERM)
    worker.wait_for("is stopping")
    for job_id in jobs[:2]:
        (terminals.directory / job_id).touch()
    assert worker.end() == 0
    assert [job and job.attempts for job in map(store.get_job, jobs)] == [None, None, 0, 0]
    assert worker.output.count(READY) == worker.output.count("began wait") == 2
    assert worker.output.count(f"'{comma}' is one queue with a comma in its name") == 1


GOOD = "def work(job): ..."
WRAPPED = "import functools\nasync def f(job): ...\nwork = functools.wraps(f)(lambda job: f(job))"


@pytest.mark.gate_cases(6)
@pytest.mark.parametrize(
    ("source", "function", "flags", "error"),
    [
        *((GOOD, "{}:work", f"--time-limit={text}", "--time-limit") for text in ("-1", "nan", "1e300", "1M")),
        (GOOD, "{}:work", "--concurrency 0", "--concurrency must be"),
        *((GOOD, "{}:work", f"--processes={text}", "--processes: must be a whole number") for text in (0, -1, "two")),
        (GOOD, "{}:work", "--attempts 0", "attempts"),
        (GOOD, "{}:work", "--ttl 1ms", "ttl"),
        (GOOD, "{}:work", "--queue ''", "queue must not be empty"),
        (GOOD, "app/tasks.py:send", "", r"did you mean app\.tasks:send\?"),
        (GOOD, "tasks.send", "", r"did you mean tasks:send\?"),
        (GOOD, "tasks.py", "", "as in tasks:send"),
        (GOOD, "nowhere.tasks:send", "", "cannot import nowhere.tasks: no module nowhere is in /"),
        (GOOD, "{}:wrok", "", r"\.py\) has no 'wrok'; did you mean work\?"),
        ("\nimport nowhere", "{}:work", "", r"tasks\d+\.py, line 2: ModuleNotFoundError: No module named 'nowhere'"),
        ("\n\ndef work(:", "{}:work", "", r"tasks\d+\.py, line 3: SyntaxError"),
        ("import sys\nsys.exit(0)", "{}:work", "", r"tasks\d+\.py, line 2: SystemExit: 0"),
        ("import json\njson.loads('')", "{}:work", "", r"decoder\.py, line \d+, from .*tasks\d+\.py, line 2: "),
        ("raise OSError('a\\nb\\x1b')", "{}:work", "", r"line 1: OSError: a\\nb\\x1b"),
        ("def work(job): yield", "{}:work", "", ":work: the function is a generator"),
        ("def work(): ...", "{}:work", "", "must take one argument"),
        ("work = 1", "{}:work", "", "must be callable"),
        ("def work(job: 'Job[Unknown]'): ...", "{}:work", "", "Pass --value-type"),
        ("async def work(job): ...", "{}:work", "--run-in threads", "cannot run in threads"),
        (WRAPPED, "{}:work", "", "Choose with --run-in"),
    ],
)
def test_bad_input_is_named_without_a_cluster(start, held_address, source, function, flags, error):
    worker = start(source, flags, function, TRIO_RAFT_ADDRESS=held_address)
    assert worker.end() == 2
    assert re.search(f"error: .*{error}", worker.output.splitlines()[-1])
    assert "Traceback" not in worker.output
