"""What a cluster of one says while it waits for the nodes in ``members``.  ``tests.simulation.growing`` adds faults."""

import pytest
import trio

import trio_raft
from tests.support.scenario import SavedJournal, running_scenario
from trio_raft.events import BootstrapWaiting
from trio_raft.monitoring._readiness import readiness


async def run_alone(cluster):
    await cluster.start("n1", members=["n1"])
    node = await cluster.elected("n1")
    await cluster.write(node, b"alone")
    return node


async def test_status_log_and_error_name_the_awaited_nodes(autojump_clock):
    """(O6)"""
    async with running_scenario(3, start=False) as cluster:
        await run_alone(cluster)
        await cluster.kill("n1")
        await cluster.start("n1", "n2", members=cluster.ids)
        with pytest.raises(trio_raft.NoLeader, match=r"n2: it runs, and joins once all run; n3: .*refused"):
            await cluster.nodes["n1"].propose(b"early")
        status = await cluster.nodes["n1"].status()
        found = {(each.code, each.member): each.text for each in status.problems}
        assert status.health == "unavailable"
        assert found["first_start", "n1"] == "it ran alone, or was restored"
        assert "refused" in found["member_awaited", "n3"]
        assert (await readiness(cluster.nodes["n1"], status))[0]  # Kubernetes starts the others only then.
        assert "waits for n2, n3 to join it" in str(cluster.seen("n1", BootstrapWaiting)[-1])
        await cluster.start("n3")
        await cluster.until(lambda: cluster.configuration.voters == cluster.ids)
        await cluster.converged()


async def test_a_node_without_data_fails_the_manual_s_check(autojump_clock):
    """Operators start the other nodes only if n1 says this."""
    async with running_scenario(3, start=False) as cluster:
        await cluster.start("n1")
        await trio.sleep(3)
        problems = str((await cluster.nodes["n1"].status()).problems)
        assert ("first_start" in problems, "was restored" in problems) == (True, False)
        await cluster.start()


async def test_a_cluster_of_one_grows_during_a_pause(autojump_clock):
    async with running_scenario(3, machine=SavedJournal, start=False) as cluster:
        await (await run_alone(cluster)).pause_writes()
        await cluster.kill("n1")
        await cluster.start(members=cluster.ids)
        await cluster.until(lambda: cluster.configuration.voters == cluster.ids)
        await cluster.nodes["n2"].resume_writes()
        await cluster.write(cluster.nodes["n3"], b"together")
        await cluster.converged()
