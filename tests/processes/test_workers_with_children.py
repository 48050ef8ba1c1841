"""Two ``trio-raft worker --processes 2``, with jobs that hang, spin or kill, a deploy and a killed leader."""

import signal
import sys
from collections import Counter

import pytest

from tests.processes.terminals import open_terminals, until
from tests.processes.test_supervised_workers import kill_the_leader, progress
from tests.processes.worker_fixtures import READY
from trio_raft.store import Push

pytestmark = [
    pytest.mark.usefixtures("warm_starts"),
    pytest.mark.skipif(sys.platform != "linux", reason="it finds the processes in /proc"),
]

JOBS = 2000
BAD_OF_EACH_KIND = 10
KINDS = ("converts", "spins", "kills")
JOB_SECONDS = 0.02
FLAGS = "--queue mail --processes 2 --grace 1s --time-limit 2s --ttl 5s --backoff 100ms --attempts 2"


class Fleet:
    """Nothing starts a worker again, except a deploy."""

    def __init__(self, terminals, concurrency, styles):
        self._terminals = terminals
        self._concurrency = concurrency
        self._styles = iter(styles)
        self._started = []
        self.workers = [self._start(), self._start()]

    def _start(self):
        style = next(self._styles)
        function = f"tests.processes.bad_jobs:in_{style} --run-in {style}"
        command = f"trio-raft worker {function} --concurrency {self._concurrency} {FLAGS}"
        self._started.append(self._terminals.start(command))
        return self._started[-1]

    def processes(self):
        """Also those of the workers that have ended."""
        return [process for worker in self._started for process in worker.processes()]

    def deploy(self):
        for place, old in enumerate(self.workers):
            assert old.end(signal.SIGTERM) == 0
            self.workers[place] = self._start()
            self.workers[place].wait_for(READY)


@pytest.mark.soak
@pytest.mark.parametrize("concurrency", [1, 4])
def test_exactly_the_bad_jobs_fail_and_no_process_is_left(tmp_path, concurrency):
    spacing = JOBS // (len(KINDS) * BAD_OF_EACH_KIND)
    bad = {spacing // 2 + turn * spacing: kind for turn, kind in enumerate(KINDS * BAD_OF_EACH_KIND)}
    with open_terminals(tmp_path, members=3) as terminals:
        store = terminals.store
        fleet = Fleet(terminals, concurrency, ["asyncio", "threads", "trio", "asyncio"])

        def wait_until_ended(jobs):
            seen = until(lambda: progress(store))
            while sum(seen) < jobs:  # The timeout is for each step forward.
                seen = until(lambda: (now := progress(store)) != seen and now, pause=0.1)  # noqa: B023

        faults = fleet.deploy, lambda: kill_the_leader(terminals, None)
        for turn, fault in enumerate(faults):
            # Each fault gets half of the jobs, and strikes while they run.
            share = range(turn * JOBS // 2, (turn + 1) * JOBS // 2)
            store.commit([Push("mail", [bad.get(number, "sound"), number, JOB_SECONDS]) for number in share])
            wait_until_ended(share.start + len(share) * 2 // 3)
            fault()
        wait_until_ended(JOBS)

        failed = store.list_jobs("mail/failed").items
        assert {job.value[1]: job.value[0] for job in failed} == bad
        assert [queue.name for queue in store.list_queues().items] == ["mail/failed"]
        sent = next(store.watch("sent/"))
        assert {each.key: each.value for each in sent.changes} == {f"sent/{n}": 1 for n in range(JOBS) if n not in bad}
        assert len(fleet.processes()) > len(fleet.workers)
        assert [worker.end(signal.SIGTERM) for worker in fleet.workers] == [0, 0]
        assert fleet.processes() == []
    errors = Counter(f"{job.value[0]}: {job.error}" for job in failed)
    print(f"\n{JOBS - len(bad)} finished; failed: {dict(errors)}")  # noqa: T201  # for -s
