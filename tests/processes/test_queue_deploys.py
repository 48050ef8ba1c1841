"""Three ``trio-raft serve`` and eight workers, all real processes, through deploys, an outage and a failover.

A longer test: ``SOAK=1 pytest tests/processes/test_queue_deploys.py -s --queue-jobs 10000 --downstream-seconds 30``.
"""

import re
import signal
import subprocess
import sys
from collections import Counter
from itertools import count

import pytest
import trio

from tests.processes.programs import OWN_SESSION, POLL_SECONDS, ROOT, TIMEOUT_SECONDS, environment
from tests.processes.queue_worker import QUEUE
from tests.support.ports import held_ports
from trio_raft.store import Push, connect_store

pytestmark = pytest.mark.usefixtures("warm_starts")

SERVERS = ("n1", "n2", "n3")
WORKERS = tuple(f"{('trio', 'asyncio', 'plain')[number % 3]}-{number}" for number in range(8))
SIGNALS = (signal.SIGTERM, signal.SIGKILL)
FIRST_PAUSE_SECONDS, LATER_PAUSE_SECONDS = 0.5, 3
"""Between restarts.  Without the longer one, starting Python would take most of a busy machine."""


class Processes:
    """The servers and workers.  Each life of one has a file with its output."""

    def __init__(self, directory, ports):
        self.directory, self.addresses = directory, [f"127.0.0.1:{port}" for port in ports]
        self.running, self.outputs, self.stops = {}, {}, Counter()
        self._lives = count()

    def command_of_application(self, name):
        return ["tests.processes.queue_worker", name.partition("-")[0], self.directory, *self.addresses]

    async def start(self, name):
        if name in SERVERS:
            command = ["trio_raft", "serve", f"--node-id={name}", f"--data-directory={self.directory / name}"]
            command += [f"--members={node}={address}" for node, address in zip(SERVERS, self.addresses, strict=True)]
        else:
            command = self.command_of_application(name)
        self.outputs[name] = self.directory / f"{name}.{next(self._lives)}.log"
        with self.outputs[name].open("wb") as output:
            self.running[name] = await trio.lowlevel.open_process(
                [sys.executable, "-m", *command],
                stdin=subprocess.DEVNULL,
                stdout=output,
                stderr=output,
                cwd=ROOT,
                env=environment(),
                **OWN_SESSION,
            )

    async def wait_ready(self, name):
        with trio.fail_after(TIMEOUT_SECONDS):
            while ("is serving" if name in SERVERS else "ready") not in self.outputs[name].read_text():
                self.check_running(name)
                await trio.sleep(POLL_SECONDS)

    def check_running(self, name):
        assert self.running[name].poll() is None, self.outputs[name].read_text()

    async def restart(self, name, number):
        await self.wait_ready(name)
        self.check_running(name)
        self.running[name].send_signal(number)
        with trio.fail_after(TIMEOUT_SECONDS):
            status = await self.running[name].wait()
        assert status == (0 if number == signal.SIGTERM else -number), self.outputs[name].read_text()
        self.stops[f"{number.name} of {'a leader' if name in SERVERS else name.partition('-')[0]}"] += 1
        await self.start(name)

    def leader(self):
        found = re.findall(r"the leader of term (\d+) is (\w+)", "\n".join(self.lines()))
        return max((int(term), name) for term, name in found)[1]

    def lines(self):
        return Counter(line for file in self.directory.glob("*.log") for line in file.read_text().splitlines())

    async def kill_all(self):
        with trio.CancelScope(shield=True):
            for process in self.running.values():
                process.kill()
                await process.wait()


async def finished(store):
    total = await store.get("total")
    return total.value if total else 0


async def wait_finished(store, wanted):
    """The timeout is for each step forward."""
    done = 0
    while done < wanted:
        before, deadline = done, trio.current_time() + TIMEOUT_SECONDS
        while (done := await finished(store)) == before:
            assert (await store.list_jobs(f"{QUEUE}/failed")).items == []
            assert trio.current_time() < deadline, f"stuck at {done}: {await store.list_jobs(QUEUE, limit=10)}"
            await trio.sleep(5 * POLL_SECONDS)


async def deploy(processes, store, jobs):
    """Each worker at least once, and on until few jobs are left.  A worker gets both signals in turn."""
    for turn in count():
        rounds, place = divmod(turn, len(WORKERS))
        if rounds and await finished(store) >= 0.9 * jobs:
            return
        await processes.restart(WORKERS[place], SIGNALS[(rounds + place) % 2])
        await trio.sleep(LATER_PAUSE_SECONDS if rounds else FIRST_PAUSE_SECONDS)


async def push(store, numbers):
    for start in range(0, len(numbers), 1000):
        await store.commit(Push(QUEUE, number) for number in numbers[start : start + 1000])


async def disturb(processes, store, jobs, outage_seconds):
    await push(store, range(jobs // 2))
    await wait_finished(store, jobs // 4)
    (processes.directory / "outage").touch()
    # Only now, or the workers could finish all jobs before the outage.
    await push(store, range(jobs // 2, jobs))
    with trio.fail_after(TIMEOUT_SECONDS):
        while not processes.lines()["refused"]:  # noqa: ASYNC110  # The workers write to files.
            await trio.sleep(POLL_SECONDS)
    await trio.sleep(outage_seconds)
    (processes.directory / "outage").unlink()
    await wait_finished(store, jobs * 3 // 5)
    await processes.restart(processes.leader(), signal.SIGKILL)


@pytest.mark.soak
async def test_every_job_finishes_once(tmp_path, request):
    """With the default attempts and backoff, no job fails, and the writes with ``finish`` happen once."""
    jobs = request.config.option.queue_jobs
    outage_seconds = request.config.option.downstream_seconds
    with held_ports(3) as ports:
        processes = Processes(tmp_path, ports)
        try:
            for name in (*SERVERS, *WORKERS):
                await processes.start(name)
            for name in (*SERVERS, *WORKERS):
                await processes.wait_ready(name)
            async with connect_store(processes.addresses) as store:
                async with trio.open_nursery() as nursery:
                    nursery.start_soon(deploy, processes, store, jobs)
                    nursery.start_soon(disturb, processes, store, jobs, outage_seconds)
                await wait_finished(store, jobs)

                assert (await store.list_queues()).items == []
                sent = await anext(store.watch("sent/"))
                assert {each.key: each.value for each in sent.changes} == {f"sent/{n}": 1 for n in range(jobs)}
                assert await finished(store) == jobs
            for name in processes.running:
                processes.check_running(name)
        finally:
            await processes.kill_all()
    lines = processes.lines()
    deliveries = {line: number for line, number in lines.items() if line.startswith(("attempt ", "refused"))}
    print(*(f"\n{number:8}  {what}" for what, number in sorted((deliveries | processes.stops).items())))  # noqa: T201  # for -s
    assert [line for line in lines if "Traceback" in line] == []
    assert len(processes.stops) == 3 * len(SIGNALS) + 1
