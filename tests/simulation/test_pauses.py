"""Pauses of the writes, in random runs and in the simulation of a user."""

import pytest
import trio

from tests.simulation import pauses
from tests.simulation.hotels import hotel
from tests.support.extent import extent
from trio_raft._server.raft.core.switch_gate import SwitchGate
from trio_raft.testing import run, running_cluster


@pytest.mark.gate_cases(2)
@pytest.mark.parametrize("seed", extent(range(4), range(20)))
def test_a_pause_holds_all_commands_under_faults(seed):
    pauses.run_seed(seed)


@pytest.mark.soak
def test_the_run_catches_a_gate_that_ignores_the_pause(monkeypatch):
    holds = property(lambda gate: gate.awaits_versions or gate.needs_switch or gate.is_in_trial)
    monkeypatch.setattr(SwitchGate, "holds_commands", holds)
    with pytest.raises(ExceptionGroup) as caught:
        pauses.run_seed(0)
    assert caught.group_contains(AssertionError, match="has entered a log in the pause")


@pytest.mark.gate_cases(1)
@pytest.mark.parametrize("kind", pauses.KINDS)
def test_a_simulation_may_change_a_command_in_a_pause(kind):
    source, *change = pauses.KINDS[kind]
    old, new = hotel(source), hotel(source, *change)

    async def simulate():
        async with running_cluster(old) as cluster:
            leader = await cluster.wait_leader()
            await leader.propose(old.book(1))
            await leader.pause_writes()
            await cluster.deploy(new)
            leader = await cluster.wait_leader()
            await leader.propose(new.book(2))
            assert await leader.query(new.ledger()) == {1: 70, 2: 75}

    run(simulate, seed=0)


def test_a_simulation_may_end_in_a_pause_while_writes_wait():
    machine = hotel(pauses.CLASS)

    async def simulate():
        async with running_cluster(machine) as cluster:
            await (await cluster.wait_leader()).pause_writes()
            cluster.run_beside(lambda node: node.propose(machine.book(1)))
            await trio.sleep(1)

    run(simulate, seed=0)
