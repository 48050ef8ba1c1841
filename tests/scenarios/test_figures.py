"""Figures 7 and 8 of the paper, replayed by whole nodes that start from prepared logs."""

import pytest

from tests.support.scenario import Scenario, prepared_commands, running_scenario
from trio_raft import Node
from trio_raft._types.messages import AppendEntries, AppendEntriesReply, Message

FIGURE_7 = {
    "n1": [1, 1, 1, 4, 4, 5, 5, 6, 6, 6],
    "n2": [1, 1, 1, 4, 4, 5, 5, 6, 6],
    "n3": [1, 1, 1, 4],
    "n4": [1, 1, 1, 4, 4, 5, 5, 6, 6, 6, 6],
    "n5": [1, 1, 1, 4, 4, 5, 5, 6, 6, 6, 7, 7],
    "n6": [1, 1, 1, 4, 4, 4, 4],
    "n7": [1, 1, 1, 2, 2, 2, 3, 3, 3, 3, 3],
}
"""The leader of term 8, then the followers (a) to (f)."""


async def test_figure_7(autojump_clock: object) -> None:
    """The leader makes every follower's log of Figure 7 equal to its own (paper 5.3)."""
    async with running_scenario(7, start=False) as cluster:
        cluster.prepare(FIGURE_7, current_terms=dict.fromkeys(FIGURE_7, 7))
        cluster.favoured = "n1"
        # (c) and (d) have more up-to-date logs and would not vote for this leader, so they start later.
        await cluster.start("n1", "n2", "n3", "n6", "n7")
        leader = await cluster.elected()
        assert (leader.node_id, leader.term) == ("n1", 8)
        await cluster.start("n4", "n5")
        await cluster.converged()
        assert leader.term == 8
        for name in cluster.ids:
            assert [data for _, data in cluster.stored(name)] == prepared_commands(FIGURE_7["n1"])
            assert cluster.commands(name) == prepared_commands(FIGURE_7["n1"])


async def test_figure_7_rejections(autojump_clock: object) -> None:
    """Repairing a follower of Figure 7 takes at most one rejection per conflicting term, plus one (R8)."""
    async with running_scenario(7, start=False) as cluster:
        cluster.prepare(FIGURE_7, current_terms=dict.fromkeys(FIGURE_7, 7))
        refusals = dict.fromkeys(cluster.ids, 0)

        def count(sender: str, receiver: str, message: Message) -> None:
            if isinstance(message, AppendEntriesReply) and not message.success:
                refusals[sender] += 1

        cluster.checker.watchers.append(count)
        cluster.favoured = "n1"
        await cluster.start("n1", "n2", "n3", "n6", "n7")
        await cluster.elected()
        await cluster.start("n4", "n5")
        await cluster.converged()
        # A shorter log costs one rejection, which returns its length.  (e) also conflicts in term 4.  (f) conflicts in
        # terms 2 and 3, and one rejection skips both.  (c) and (d) have the leader's last entry.
        assert refusals == {"n1": 0, "n2": 1, "n3": 1, "n4": 0, "n5": 0, "n6": 2, "n7": 1}


@pytest.mark.soak
@pytest.mark.slow
async def test_figure_7_any_leader(autojump_clock: object) -> None:
    """Whichever server of Figure 7 wins, its log is as up-to-date as a majority's, and all get that log (E3)."""
    winners = set()
    for seed in range(8):
        async with running_scenario(7, seed=seed, start=False) as cluster:
            cluster.prepare(FIGURE_7, current_terms=dict.fromkeys(FIGURE_7, 7))
            await cluster.start()
            leader = await cluster.elected()
            winners.add(leader.node_id)
            await cluster.converged()
            for name in cluster.ids:
                assert cluster.commands(name) == prepared_commands(FIGURE_7[leader.node_id])
    assert winners <= {"n1", "n2", "n4", "n5"}
    assert len(winners) > 1


FIGURE_8 = {"n1": [1, 2], "n2": [1], "n3": [1], "n4": [1], "n5": [1, 3]}
"""The logs before (c): n1 has an entry of term 2 at index 2, n5 one of term 3."""


async def _figure_8_c(cluster: Scenario) -> Node:
    """Stage (c): n1 leads term 4 and has replicated its entry of term 2 to n2 and n3, but no entry of term 4."""

    def stop_after_index_2(sender: str, receiver: str, message: Message) -> None:
        if isinstance(message, AppendEntries) and sender == "n1":
            cluster.network.cut("n1", "n4")
        if isinstance(message, AppendEntriesReply) and message.match_index == 2:
            cluster.network.cut("n1", sender)

    cluster.prepare(FIGURE_8, current_terms=dict.fromkeys(FIGURE_8, 3))
    cluster.checker.watchers.append(stop_after_index_2)
    cluster.favoured = "n1"
    await cluster.start("n1", "n2", "n3", "n4")
    n1 = cluster.nodes["n1"]
    await cluster.until(lambda: [peer.match_index for peer in n1.statistics().peers.values()] == [2, 2, 0, 0])
    cluster.checker.watchers.remove(stop_after_index_2)
    assert (n1.role, n1.term, n1.statistics().last_index) == ("leader", 4, 3)
    assert [cluster.on_disk(name).last_index for name in cluster.ids] == [3, 2, 2, 1, 2]
    return n1


async def test_figure_8_entry_is_overwritten(autojump_clock: object) -> None:
    """An entry of an earlier term on a majority is not committed, and the next leader may overwrite it (R2)."""
    async with running_scenario(5, start=False) as cluster:
        n1 = await _figure_8_c(cluster)
        assert n1.commit_index == 0
        # (d): n1 crashes, and its messages in flight are lost.  n5 wins and replicates its entry of term 3 to all.
        for name in cluster.others(n1):
            cluster.network.reset("n1", name)
        await cluster.kill("n1")
        cluster.heal()
        await cluster.kill("n2", "n3", "n4")
        await cluster.start("n2", "n4", "n5")
        assert (await cluster.elected()).node_id == "n5"
        await cluster.start("n1", "n3")
        await cluster.converged()
        assert {tuple(cluster.commands(name)) for name in cluster.ids} == {tuple(prepared_commands([1, 3]))}


async def test_figure_8_entry_is_committed(autojump_clock: object) -> None:
    """An entry of the current term commits the earlier one too, and n5 can no longer win (R2)."""
    async with running_scenario(5, start=False) as cluster:
        n1 = await _figure_8_c(cluster)
        # Stage (e) of the figure.
        cluster.heal()
        await cluster.until(lambda: n1.commit_index == 3)
        await cluster.kill("n1")
        cluster.favoured = "n5"
        await cluster.start("n5")
        leader = await cluster.elected()
        assert leader.node_id != "n5"
        await cluster.start("n1")
        await cluster.converged()
        assert {tuple(cluster.commands(name)) for name in cluster.ids} == {tuple(prepared_commands([1, 2]))}
