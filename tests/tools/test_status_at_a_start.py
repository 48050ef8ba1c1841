"""``trio-raft status`` waits a moment for a lone server's election, and for no other."""

import json

import attrs
import pytest

from tests.scenarios.test_paused_writes import First
from trio_raft.__main__ import main
from trio_raft._cli.cluster import commands


class Scripted:
    """Stands in for the node and the clock.  The node has one status until ``leads_at``, and then the other."""

    def __init__(self, statuses, leads_at):
        self.before, self.after = (json.loads(json.dumps(attrs.asdict(each))) for each in statuses)
        self.leads_at = leads_at
        self.now = 0.0

    def monotonic(self):
        return self.now

    def sleep(self, seconds):
        self.now += seconds

    def ask(self, *_arguments, **_options):
        return self.before if self.now < self.leads_at else self.after


@pytest.mark.parametrize(
    ("size", "leads_at", "exit_status", "seconds"),
    [(1, 0, 0, 0), (1, 0.25, 0, 0.25), (1, 5, 4, 0.5), (3, 0.25, 4, 0)],
)
async def test_the_wait(raft_cluster, monkeypatch, tmp_path, size, leads_at, exit_status, seconds):
    async with raft_cluster(First, size=size) as cluster:
        before = await cluster.nodes["n1"].status()
        leader = await cluster.wait_leader()
        await leader.barrier()
        script = Scripted([before, await leader.status()], leads_at)
    monkeypatch.setattr(commands, "time", script)
    monkeypatch.setattr(commands, "ask", script.ask)
    assert main(["status", "-d", str(tmp_path)]) == exit_status
    assert script.now == pytest.approx(seconds, abs=0.051)
