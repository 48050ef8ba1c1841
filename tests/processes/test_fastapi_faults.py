"""The FastAPI example in three workers, on three members, through a killed worker, a killed leader and an outage.

A longer outage:
``SOAK=1 pytest tests/processes/test_fastapi_faults.py -s --outage-seconds 60 -o faulthandler_timeout=0``.
"""

import itertools
import os
import re
import signal
import time
from concurrent.futures import ThreadPoolExecutor

import pytest

from tests.processes.programs import ROOT
from tests.processes.terminals import open_terminals, until

pytestmark = pytest.mark.usefixtures("warm_starts")

PERIOD = 2
COMMAND = "tests.processes.patient_uvicorn tests.processes.watched_service:app --workers 3 --no-access-log"
COMMAND += f" --app-dir '{ROOT / 'examples'}'"


class Service:
    def __init__(self, terminals):
        self._store, self._numbers = terminals.store, itertools.count()
        self.server, self._http = terminals.start_web_server(COMMAND, REPORT_EVERY=f"{PERIOD}s")
        self.accepted, self.unknown = set(), set()

    def push(self, count, to="ada"):
        for _ in range(count):
            until(lambda: self._try_push(to, str(next(self._numbers))))

    def _try_push(self, to, text):
        """The example fails fast, so a slow election counts as an outage."""
        response = self._http.post("/mail", json={"to": to, "text": text})
        assert response.status_code in (202, 503)
        if response.status_code == 202:
            self.accepted.add(text)
        elif response.json() != {"written": "no"}:
            self.unknown.add(text)
        return response.status_code == 202

    def sent(self):
        return re.findall(r"sent '(\d+)'", self.server.output)

    def reports(self):
        """Process, "begins" or "ends", and time; in the order of time."""
        found = re.findall(r"(\d+) report (begins|ends) at ([\d.]+)\n", self.server.output)
        return sorted(((int(process), what, float(at)) for process, what, at in found), key=lambda each: each[2])

    def wait_for_all_workers(self, flags, *, is_current):
        def have_all_agreed():
            # Several at once, or the same worker could accept them all.
            for answer in pool.map(self._http.get, ["/flags"] * 6):
                if answer.json() == {"flags": flags, "is_current": is_current}:
                    agreed.add(answer.headers["worker"])
            return len(agreed) >= 3

        agreed = set()
        with ThreadPoolExecutor(6) as pool:
            until(have_all_agreed, pause=0.3)

    def check_that_it_works(self, step):
        """One flag replaces the others in all workers, and there is a new report."""
        self._store.delete_prefix("flags/")
        self._store.put(f"flags/{step}", True)
        self.wait_for_all_workers({step: True}, is_current=True)
        self.server.wait_for_another("made a report")


def leader_of(terminals):
    """The member that was elected last.  Each line of its log begins with the time."""
    members = terminals.members.items()
    return max((line, name) for name, member in members for line in re.findall(".*is now leader", member.output))[1]


@pytest.mark.soak
def test_flags_reports_and_jobs_survive(tmp_path, pytestconfig):
    with open_terminals(tmp_path, members=3) as terminals:
        service = Service(terminals)
        service.check_that_it_works("start")

        # The worker dies with a job, and with the lock of the report.
        victim = service.reports()[-1][0]
        until(lambda: service.push(1, to=str(victim)) or "is stuck" in service.server.output)
        service.server.wait_for_another("report begins")
        killed_at = time.monotonic()
        os.kill(victim, signal.SIGKILL)
        service.check_that_it_works("killed worker")

        service.push(20)
        terminals.members[leader := leader_of(terminals)].end(signal.SIGKILL)
        service.push(20)
        service.check_that_it_works("killed leader")

        service.push(20)
        terminals.members[second := leader_of(terminals)].end(signal.SIGKILL)
        outage_ends = time.monotonic() + pytestconfig.option.outage_seconds
        service.wait_for_all_workers({"killed leader": True}, is_current=False)
        time.sleep(max(outage_ends - time.monotonic(), 0))
        terminals.serve(leader)
        terminals.serve(second)
        terminals.members[second].wait_for("is serving on")
        service.check_that_it_works("outage")

        service.push(20)
        until(lambda: not terminals.store.list_jobs("mail").items)
        assert service.server.end(signal.SIGTERM) == 0

    sent, reports = service.sent(), service.reports()
    starts = [at for _, what, at in reports if what == "begins"]
    shortest = min(later - earlier for earlier, later in itertools.pairwise(starts))
    print(f"{len(service.accepted)} jobs, {len(sent)} mails, {len(starts)} reports, {shortest:.3f} s apart or more")  # noqa: T201
    assert set(sent) - service.unknown == service.accepted
    assert "Traceback" not in service.server.output

    running = set()
    for process, what, at in reports:
        if at > killed_at:
            running.discard(victim)
        assert what == "ends" or not running
        running = {process} if what == "begins" else set()
    # A stall can delay one start within its period, which shortens the next gap.  It cannot make room for another run.
    for (first, earlier), (last, later) in itertools.combinations(enumerate(starts), 2):
        assert later - earlier > (last - first - 1) * PERIOD
