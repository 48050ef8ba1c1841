"""While a switch is on its way, ``check`` refuses nothing in the old version."""

import pytest

import trio_raft
from tests.support.late_leader import lead_after_the_first_commit
from trio_raft._rules.state import Role
from trio_raft._server import services

pytestmark = pytest.mark.real_clock


class Points(trio_raft.Replicated):
    points: int = 0

    @trio_raft.command
    def earn(self, points: int) -> int:
        self.points += points
        return self.entry.version


class Checked(Points):
    state_version = 2

    def check(self, command):
        if self.state_version < 2:
            raise trio_raft.Rejected("too early")
        if not command.points:
            raise trio_raft.Rejected("too few")


class Migrating(Checked):
    def switch_version(self, entry):
        self.points *= 10


@pytest.mark.parametrize(("machine", "is_new"), [(Checked, True), (Migrating, True), (Migrating, False)])
async def test_check_sees_the_new_version_for_the_first_commands(one_node, monkeypatch, machine, is_new):
    if not is_new:
        async with one_node(Points()) as node:
            await node.propose(Points.earn(1))
    monkeypatch.setitem(services._ROLES, Role.LEADER, lead_after_the_first_commit)
    async with one_node(machine()) as node:
        await node.wait_applied(node._server.leadership.no_op_index)
        ticket = node.submit_nowait(Points.earn(1))
        with pytest.raises(trio_raft.Rejected, match="too few"):
            await node.propose(Points.earn(0))
        assert await ticket.wait() == 2


@pytest.mark.parametrize("machine", [Checked, Migrating])
async def test_check_of_a_new_cluster_sees_its_version(raft_cluster, machine):
    async with raft_cluster(machine) as cluster:
        assert await cluster.client().propose(Points.earn(1)) == 2
