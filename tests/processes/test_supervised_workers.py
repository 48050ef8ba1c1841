"""``trio-raft worker`` under a supervisor, with jobs that kill it or hang, a deploy, a killed leader and an outage.

Run it with ``SOAK=1 pytest tests/processes/test_supervised_workers.py -s -o faulthandler_timeout=0``.
"""

import re
import signal
import time
from collections import Counter
from contextlib import suppress

import pytest

from tests.processes.terminals import open_terminals, until
from trio_raft.store import NoLeader, Push

pytestmark = pytest.mark.usefixtures("warm_starts")

JOBS = 10_000
BAD_OF_EACH_KIND = 10
JOB_SECONDS = 0.05
OUTAGE_SECONDS = 30
"""Longer than the ttl and the time limit."""
FLAGS = "--ttl 10s --time-limit 5s --backoff 1s"
STYLES = ("threads", "asyncio", "trio") * 2


class Supervisor:
    """Starts each worker again when it has ended.  It looks whenever the test waits."""

    def __init__(self, terminals):
        self._terminals, self.exits = terminals, Counter()
        self._workers = [*map(self._start, STYLES)]

    def _start(self, style):
        function = f"tests.processes.bad_jobs:in_{style} --run-in {style}"
        return self._terminals.start(f"trio-raft worker {function} --queue mail --concurrency 8 --grace 1s {FLAGS}")

    def until(self, condition):
        def look():
            for place, worker in enumerate(self._workers):
                if (status := worker.process.poll()) is not None:
                    reason = {0: "stopping: SIGTERM", 1: "too many of its calls never ended", -signal.SIGKILL: ""}
                    assert status in reason, worker.output
                    assert reason[status] in worker.output
                    self.exits[status] += 1
                    self._workers[place] = self._start(STYLES[place])
            return condition()

        return until(look, pause=0.1)

    def restart(self, place):
        """Returns the exit status.  A job may kill the worker first."""
        self.until(lambda: "is working on" in self._workers[place].output)
        worker = self._workers[place]
        worker.process.send_signal(signal.SIGTERM)
        self.until(lambda: self._workers[place] is not worker)
        return worker.process.returncode


def deploy(_terminals, supervisor):
    for place in range(len(STYLES)):
        while supervisor.restart(place) != 0:
            pass


def kill_the_leader(terminals, _supervisor):
    logs = "".join(member.output for member in terminals.members.values())
    _, leader = max((int(term), name) for term, name in re.findall(r"the leader of term (\d+) is (\w+)", logs))
    terminals.members[leader].end(signal.SIGKILL)
    terminals.serve(leader)


def lose_the_quorum(terminals, supervisor):
    for name in ("n1", "n2"):
        terminals.members[name].end(signal.SIGKILL)
    ends = time.monotonic() + OUTAGE_SECONDS
    supervisor.until(lambda: time.monotonic() >= ends)
    for name in ("n1", "n2"):
        terminals.serve(name)


def progress(store):
    """Finished jobs, and failed ones.  None without a leader."""
    with suppress(NoLeader):
        total = store.get("total")
        return total.value if total else 0, store.queue_length("mail/failed")


@pytest.mark.soak
def test_exactly_the_bad_jobs_fail_and_the_others_finish_once(tmp_path):
    spacing = JOBS // (2 * BAD_OF_EACH_KIND)
    bad = {number: ("kills", "hangs")[turn % 2] for turn, number in enumerate(range(spacing // 2, JOBS, spacing))}
    faults = deploy, kill_the_leader, lose_the_quorum
    with open_terminals(tmp_path, members=3) as terminals:
        store, supervisor = terminals.store, Supervisor(terminals)
        for turn, fault in enumerate(faults):
            # Each fault gets its share of the jobs, and strikes while they run.
            share = range(turn * JOBS // len(faults), (turn + 1) * JOBS // len(faults))
            before, _ = supervisor.until(lambda: progress(store))
            for first in range(0, len(share), 1000):
                store.commit([Push("mail", [bad.get(n, "sound"), n, JOB_SECONDS]) for n in share[first : first + 1000]])
            supervisor.until(lambda: (progress(store) or (0, 0))[0] >= before + len(share) // 10)  # noqa: B023
            fault(terminals, supervisor)
        seen = supervisor.until(lambda: progress(store))
        while sum(seen) < JOBS:  # The timeout is for each step forward.
            seen = supervisor.until(lambda: (now := progress(store)) != seen and now)  # noqa: B023

        failed = store.list_jobs("mail/failed").items
        assert {job.value[1]: job.value[0] for job in failed} == bad
        assert [queue.name for queue in store.list_queues().items] == ["mail/failed"]
        sent = next(store.watch("sent/"))
        assert {each.key: each.value for each in sent.changes} == {f"sent/{n}": 1 for n in range(JOBS) if n not in bad}
        assert progress(store) == (JOBS - len(bad), len(bad))
        assert supervisor.exits[-signal.SIGKILL] >= BAD_OF_EACH_KIND
    errors = Counter(f"{job.value[0]}: {job.error}" for job in failed)
    print(f"\n{seen[0]} finished; failed: {dict(errors)}; exit statuses: {dict(supervisor.exits)}")  # noqa: T201  # for -s
