"""``trio-raft worker --processes``: what ends, what is replaced, and what becomes of the jobs."""

import os
import re
import signal
import sys
from contextlib import suppress
from pathlib import Path

import pytest

from tests.processes.terminals import until
from tests.processes.worker_fixtures import READY, name, start, store, terminals, wait_until_failed, wait_until_gone
from tests.support.extent import extent
from trio_raft.store import Push

__all__ = ["name", "start", "store", "terminals"]

pytestmark = [
    pytest.mark.usefixtures("warm_starts"),
    pytest.mark.skipif(sys.platform != "linux", reason="elsewhere a program can leave its process group"),
]

STYLES = ("threads", "asyncio", "trio")
MODULE = """
import asyncio, ctypes, os, signal, subprocess, threading, time, trio

thawed = threading.Event()

def say(*words):
    os.write(1, " ".join(map(str, words)).encode() + b"\\n")

def start_program():
    '''It leaves the process group, and its parent ends.'''
    script = "sleep 1000 >/dev/null & echo $!"
    return subprocess.run(script, shell=True, start_new_session=True, stdout=subprocess.PIPE, text=True).stdout.strip()

def work(job):
    say("began", job.value, "in", os.getpid())
    match job.value:
        case "converts":
            for earlier in open(job.id) if os.path.exists(job.id) else []:
                if os.path.exists(f"/proc/{earlier.strip()}"):
                    say("overlap")
            while True:  # It starts the program again, too.
                program = subprocess.Popen(["sleep", "1000"])
                with open(job.id, "a") as file:
                    print(program.pid, file=file)
                say("program", program.pid)
                program.wait()
        case "waits":
            subprocess.run(f"echo program $$; until [ -e {job.id} ]; do sleep 0.02; done", shell=True, check=True)
        case "runs":
            subprocess.run("echo program $$; exec sleep 1000", shell=True)  # It returns if that is killed.
        case "spins":
            say("program", start_program())
            ctypes.PyDLL(None).sleep(1000)  # It keeps the GIL.
        case "kills":
            say("program", start_program())
            os.kill(os.getpid(), signal.SIGKILL)
        case "freezes":
            ctypes.PyDLL(None).usleep(2_300_000)
            thawed.set()
        case "outlasts the freeze":
            thawed.wait()
            time.sleep(0.1)
        case "lasts until its process dies" if job.attempt == 1:
            time.sleep(1000)

in_threads = work

async def in_asyncio(job):
    await asyncio.to_thread(work, job)

async def in_trio(job):
    await trio.to_thread.run_sync(work, job)
"""


@pytest.fixture
def start_in(start):
    return lambda style, flags: start(MODULE, f"--run-in {style} {flags}", f"{{}}:in_{style}")


def children_of(worker):
    return [int(pid) for pid in re.findall(rf"{READY}.*process (\d+)\)", worker.output)]


def programs_of(worker):
    return [int(pid) for pid in re.findall(r"^program (\d+)", worker.output, re.MULTILINE)]


def alive(pids):
    """Zombies count too."""
    return [pid for pid in pids if Path(f"/proc/{pid}").exists()]


def status_of(pid, field):
    """None if it is gone."""
    with suppress(OSError):
        return re.search(rf"^{field}:\s+(\S+)", Path(f"/proc/{pid}/status").read_text(), re.MULTILINE)[1]


def have_ended(pids):
    """For orphans, which the system reaps when it likes."""
    return all(status_of(pid, "State") in (None, "Z") for pid in pids)


def assert_all_have_ended(worker):
    assert alive(children_of(worker) + programs_of(worker)) == []


@pytest.mark.soak
@pytest.mark.usefixtures("cold_starts")
def test_each_child_has_its_own_group_and_the_parent_imports_nothing(store, start, name):
    worker = start(MODULE + "say('imported by', os.getpid())", "--processes 2")
    worker.wait_for(READY, count=2)
    children = children_of(worker)
    assert sorted(children) == sorted(map(int, re.findall(r"imported by (\d+)", worker.output)))
    assert children == [*map(os.getpgid, children)]
    wait_until_gone(store, store.push(name, 1))
    os.killpg(worker.process.pid, signal.SIGINT)  # As a terminal does.
    assert worker.end() == 0
    assert worker.output.count("the worker is stopping: SIGINT") == worker.output.count("the worker has stopped") == 1
    assert not re.search("Traceback|WARNING|ERROR", worker.output)
    assert_all_have_ended(worker)


@pytest.mark.parametrize("style", extent(["threads", "asyncio"], STYLES))
def test_a_job_beyond_its_limit_uses_an_attempt_when_its_programs_are_dead(store, start_in, name, style):
    """The lease is longer than the test.  The other child is ready for the retry."""
    worker = start_in(style, "--processes 2 --time-limit 300ms --attempts 2 --backoff 0 --ttl 1h --grace 1h")
    worker.wait_for(READY, count=2)
    job = wait_until_failed(store, store.push(name, "converts"))
    assert (job.attempts, job.error) == (2, "TimeoutError: the job has exceeded its time limit of 0.3 s")
    worker.wait_for(READY, count=extent(3, 4))
    assert "overlap" not in worker.output
    assert worker.end(signal.SIGTERM) == 0
    assert_all_have_ended(worker)


OVERDUE_ON_REQUEST = """
from trio_raft._cli.worker.processes.limit import Calls

def count_time(calls, count_time=Calls.count_time):
    for call in calls.running.copy():
        if os.path.exists(call.job.id + ".overdue"):
            call.seconds_left = min(call.seconds_left, 1e-9)
    count_time(calls)

Calls.count_time = count_time
"""


@pytest.fixture
def start_overdue_job_and_neighbour(terminals, store, start, name):
    """A function that returns the worker and the ids of both jobs.  The time limit comes when both have a program."""

    def start_both(style, grace):
        flags = f"--run-in {style} --processes 1 --concurrency 2 --time-limit 1h --attempts 1 --ttl 1h --grace {grace}"
        worker = start(MODULE + OVERDUE_ON_REQUEST, flags, f"{{}}:in_{style}")
        overdue = store.push(name, "converts")
        innocent = store.push(name, "waits")
        until(lambda: len(programs_of(worker)) == 2)
        (terminals.directory / f"{overdue}.overdue").touch()
        worker.wait_for(f"the job {overdue} has exceeded its time limit")
        return worker, overdue, innocent

    return start_both


def test_a_neighbour_finishes_with_its_program_and_the_retry_waits_for_that(
    terminals, store, start_overdue_job_and_neighbour
):
    worker, overdue, innocent = start_overdue_job_and_neighbour("threads", grace="1h")
    assert store.get_job(overdue).state == "running"
    (terminals.directory / innocent).touch()
    wait_until_gone(store, innocent)
    assert "time limit" in wait_until_failed(store, overdue).error
    assert alive(programs_of(worker)[:2]) == []
    assert worker.output.count("began waits") == 1


@pytest.mark.parametrize("style", extent(["trio"], STYLES))
def test_a_neighbour_beyond_the_grace_period_uses_no_attempt(terminals, store, start_overdue_job_and_neighbour, style):
    worker, overdue, innocent = start_overdue_job_and_neighbour(style, grace="0")
    worker.wait_for("began waits", count=2)
    (terminals.directory / innocent).touch()
    wait_until_gone(store, innocent)
    assert "time limit" in wait_until_failed(store, overdue).error


@pytest.mark.parametrize("style", extent(["threads", "trio"], STYLES))
def test_a_job_beyond_the_grace_period_is_ended_and_given_back(store, start_in, name, style):
    """One job raises when its program is killed, and one returns.  Neither result counts."""
    worker = start_in(style, "--processes 1 --concurrency 2 --attempts 1 --ttl 1h --grace 100ms")
    jobs = [store.push(name, each) for each in ("waits", "runs")]
    worker.wait_for("program", count=2)
    assert worker.end(signal.SIGTERM) == 0
    until(lambda: all(job.state != "running" for job in map(store.get_job, jobs)))
    assert [(job.state, job.attempts) for job in map(store.get_job, jobs)] == [("waiting", 0)] * 2
    assert "cancels 2 unfinished calls after 0.1 s" in worker.output
    assert_all_have_ended(worker)


@pytest.mark.parametrize(
    ("flags", "advice"), [("--time-limit 1h", "Its time_limit is 3600 s"), ("", "If it hangs, set time_limit")]
)
def test_the_warning_about_a_long_job_knows_the_time_limit(store, start, name, flags, advice):
    impatient = "from trio_raft.store._background import long_jobs\nlong_jobs.STALL_SECONDS = 0.1\n"
    store.commit([Push(name, "runs"), Push(name, "runs")])
    worker = start(impatient + MODULE, f"--processes 1 --grace 0 {flags}")
    worker.wait_for("has worked on the job")
    assert worker.end(signal.SIGTERM) == 0
    assert advice in worker.output


@pytest.mark.soak
@pytest.mark.parametrize(
    ("kind", "limit", "line"), [("spins", "1s", "a job blocks it"), ("kills", "1h", "was killed by signal 9")]
)
def test_a_child_that_cannot_report_is_replaced_and_only_the_bad_job_fails(store, start_in, name, kind, limit, line):
    innocent = store.push(name, "lasts until its process dies")
    bad = store.push(name, kind)
    worker = start_in(
        "threads", f"--processes 1 --concurrency 2 --time-limit {limit} --attempts 1 --backoff 0 --ttl 5s"
    )
    wait_until_failed(store, bad)
    wait_until_gone(store, innocent)
    assert re.search(f"{line}.*{bad}", worker.output)
    assert worker.end(signal.SIGTERM) == 0
    assert_all_have_ended(worker)


def test_the_time_for_which_another_job_has_frozen_it_does_not_fail_a_job(store, start_in, name):
    innocent = store.push(name, "outlasts the freeze")
    store.push(name, "freezes")
    worker = start_in("threads", "--processes 1 --concurrency 2 --time-limit 2s --attempts 1")
    wait_until_gone(store, innocent)
    assert worker.output.count("began outlasts") == 1


def test_a_deleted_job_that_hangs_is_ended_at_its_limit_in_order(terminals, store, start_in, name):
    worker = start_in("threads", "--processes 1 --time-limit 2s")
    job_id = store.push(name, "converts")
    worker.wait_for("program")
    store.delete_job(job_id)
    worker.wait_for(READY, count=2)
    assert "is killed" not in worker.output
    assert "without waiting" not in worker.output
    assert alive(programs_of(worker)) == []


@pytest.mark.parametrize("how", ["SIGKILL", "a second signal", "a signal"])
def test_nothing_outlives_the_parent_although_a_job_keeps_the_gil(store, start_in, name, how):
    worker = start_in("threads", f"--processes 1 --grace {0 if how == 'a signal' else '1h'}")
    store.push(name, "spins")
    worker.wait_for("program")
    if how == "SIGKILL":
        worker.end(signal.SIGKILL)
        until(lambda: not alive(children_of(worker) + programs_of(worker)))
        return
    worker.process.send_signal(signal.SIGTERM)
    worker.wait_for("the worker is stopping")
    if how == "a second signal":
        assert worker.end(signal.SIGINT) == 130
    else:
        assert worker.end() == 0
    assert_all_have_ended(worker)


def test_a_signal_to_all_processes_counts_once(terminals, store, start, name):
    source = "import os, time\ndef work(job):\n print('began')\n while not os.path.exists(job.id): time.sleep(0.02)"
    worker, job_id = start(source, "--processes 1 --grace 1h"), store.push(name, 1)
    worker.wait_for("began")
    [child] = until(lambda: children_of(worker))
    for pid in child, int(status_of(child, "PPid")), worker.process.pid:
        os.kill(pid, signal.SIGTERM)
    worker.wait_for("is stopping", count=2)
    (terminals.directory / job_id).touch()
    assert worker.end() == 0
    assert store.get_job(job_id) is None


def test_a_killed_keeper_takes_its_child_with_it_and_both_are_replaced(store, start_in, name):
    worker = start_in("threads", "--processes 1")
    store.push(name, "runs")
    worker.wait_for("program")
    [child] = until(lambda: children_of(worker))
    os.kill(int(status_of(child, "PPid")), signal.SIGKILL)
    worker.wait_for(READY, count=2)
    assert have_ended([child, *programs_of(worker)])


POOL = """
import concurrent.futures, multiprocessing

def work(job):
    with concurrent.futures.ProcessPoolExecutor(1, multiprocessing.get_context(job.value)) as pool:
        assert pool.submit(square, 3).result() == 9

def square(number):
    return number * number
"""


def test_a_job_may_use_multiprocessing(store, start, name):
    worker = start(POOL, "--processes 1 --attempts 1")
    for method in "spawn", "fork", "forkserver":
        wait_until_gone(store, store.push(name, method))
    assert worker.end(signal.SIGTERM) == 0


def test_a_job_can_lead_its_group_and_signal_its_program(store, start, name):
    source = """
import os, subprocess
def work(job):
    os.setpgrp()
    with subprocess.Popen(["sleep", "1000"]) as program:
        program.terminate()
"""
    worker = start(source, "--processes 1 --attempts 1")
    wait_until_gone(store, store.push(name, 1))
    assert worker.end(signal.SIGTERM) == 0


def test_a_signal_ends_a_slow_import(start):
    worker = start("import time\nprint('importing')\ntime.sleep(1000)", "--processes 1")
    worker.wait_for("importing")
    assert worker.end(signal.SIGTERM) == 0
    assert "error" not in worker.output


def test_quick_deaths_are_paced(store, start, name):
    source = "import os, time\ndef work(job):\n os._exit(0)"
    worker = start(source, "--processes 1 --attempts 1")
    store.commit([Push(name, number) for number in range(3)])
    worker.wait_for("has exited with status 0", count=3)
    assert re.findall(r"replaced in (\S+) s", worker.output)[:3] == ["0.1", "0.2", "0.4"]
    assert worker.end(signal.SIGTERM) == 0


@pytest.mark.parametrize(
    ("source", "cause"),
    [
        ("raise OSError('a\\nb')", r"line 1: OSError: a\\nb"),
        ("import os\nos._exit(0)", "the process has exited with status 0"),
        ("import os\nos.kill(os.getpid(), 9)", "the process was killed by signal 9"),
        *extent([], [("import sys\nsys.exit(0)", "line 2: SystemExit: 0")]),
    ],
)
def test_a_death_at_import_is_named_once(start, name, source, cause):
    worker = start(source, "--processes 2")
    assert worker.end() == 2
    assert re.fullmatch(f"error: cannot import {name}: .*{cause}.*\n", worker.output)


def test_the_parents_signal_does_not_interrupt_the_exit_after_a_failed_import(start, name):
    source = """
import atexit, signal

@atexit.register
def get_the_signal():
    signal.raise_signal(signal.SIGTERM)

raise OSError("no settings")
"""
    worker = start(source, "--processes 1")
    assert worker.end() == 2
    assert re.fullmatch(f"error: cannot import {name}: .*no settings\n", worker.output)


def test_a_bad_deploy_stops_the_other_children_in_order(terminals, store, start_in, name):
    worker = start_in("threads", "--processes 2 --grace 1h")
    worker.wait_for(READY, count=2)
    running = store.push(name, "waits")
    worker.wait_for("program")
    (terminals.directory / f"{name}.py").write_text("import nowhere")
    store.push(name, "kills")
    worker.wait_for("error: cannot import")
    (terminals.directory / running).touch()
    assert worker.end() == 1
    assert worker.output.count("nowhere") == 1
    assert store.get_job(running) is None
    assert_all_have_ended(worker)


def test_a_replacement_that_dies_at_import_is_a_failure_and_no_wrong_argument(terminals, store, start_in, name):
    worker = start_in("threads", "--processes 1")
    worker.wait_for(READY)
    (terminals.directory / f"{name}.py").write_text("import os\nos._exit(3)")
    store.push(name, "kills")
    assert worker.end() == 1
    assert worker.output.count(f"error: cannot import {name}: the process has exited with status 3") == 1


HANDLERS = """
import os, signal, time
print("importing")
while not os.path.exists(__name__ + ".go"):
    time.sleep(0.02)
for each in signal.SIGHUP, signal.SIGUSR1, signal.SIGUSR2:
    signal.signal(each, lambda number, _: os.write(1, f"got {signal.Signals(number).name}\\n".encode()))
def work(job): ...
"""


@pytest.mark.soak
def test_other_signals_reach_the_modules_handlers_in_each_child(terminals, store, start, name):
    worker = start(HANDLERS, "--processes 2")
    worker.wait_for("importing", count=2)
    worker.process.send_signal(signal.SIGHUP)  # There is no handler yet.
    (terminals.directory / f"{name}.go").touch()
    worker.wait_for("got SIGHUP", count=2)
    for each in signal.SIGUSR1, signal.SIGUSR2:
        worker.process.send_signal(each)
        worker.wait_for(f"got {each.name}", count=2)
    wait_until_gone(store, store.push(name, 1))
    assert worker.end(signal.SIGTERM) == 0
    assert worker.output.count("importing") == 2


@pytest.mark.soak
def test_a_signal_without_a_handler_ends_everything_and_is_named(store, start_in, name):
    worker = start_in("threads", "--processes 2 --grace 1h")
    worker.wait_for(READY, count=2)
    store.push(name, "runs")
    worker.wait_for("program")
    assert worker.end(signal.SIGUSR1) == 128 + signal.SIGUSR1
    assert "has no handler for SIGUSR1" in worker.output
    assert_all_have_ended(worker)
