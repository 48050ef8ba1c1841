"""Correct deploys under random faults put nobody in doubt: ``python -m tests.simulation.right_deploys --seeds 0:500``.

The run expects no divergence, so the simulator fails it at any alarm, fence or refused start.  Only a rewrite of
SQL may fail a replay of lost rows, because no digest can decide there.  That member must get the leader's state.
"""

import sys

import trio

from tests.simulation.hotel_runs import VERIFY_SECONDS, HotelRun, ledger_of
from tests.simulation.hotels import PROGRAMS, REWRITES, RIGHT, changes_of
from tests.store.simulated import main
from trio_raft.testing import run
from trio_raft.testing._final_check import required_members


async def simulate(seed, program):
    hotels = HotelRun(seed, changes_of(program, RIGHT))
    async with hotels.running() as cluster:
        if hotels.kind in REWRITES:
            cluster.expect_divergence()
        async with hotels.faults():
            first, *others = hotels.random.sample(cluster.ids, hotels.size)
            await cluster.deploy(hotels.new, first, orderly=hotels.is_orderly)
            for member in others:
                await trio.sleep(hotels.random.uniform(0, VERIFY_SECONDS))
                await cluster.deploy(hotels.new, member, orderly=hotels.is_orderly)
        await hotels.check_finally()
        assert not any(cluster.failures.values())
        for member in required_members(cluster):
            node = cluster.nodes[member]
            hotels.check_past(member, await ledger_of(node), node.last_applied)
        assert (await (await cluster.wait_leader()).verify()).diverged == ()
    assert (hotels.counts["Fenced"], hotels.counts["ReplicaDiverged"]) == (0, 0)
    assert not hotels.has_doubted
    return hotels.counts


def run_seed(seed, program=None):
    """Raises SimulationFailed and AssertionError.  Returns how often each thing happened."""
    return run(simulate, seed, program, seed=seed)


if __name__ == "__main__":
    sys.exit(main(run_seed, __doc__, programs=PROGRAMS))
